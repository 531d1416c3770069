package cli

import (
	"strings"
	"testing"

	"colloid.net/internal/cli/exit"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

func TestRevokeNeedsTheIDOfARebuiltHost(t *testing.T) {
	const old, rebuilt = "00000000000000b1", "00000000000000b2"
	d := newFake(t)
	d.status.Cells = []api.CellInfo{
		{ID: old, Hostname: "n2", State: "gone", Revoked: true}, {ID: rebuilt, Hostname: "n2", State: "alive"},
	}
	d.run("", "cells", "revoke", "n2").expectError(t, exit.Usage, old, rebuilt)
	d.run("", "cells", "revoke", rebuilt).expectError(t, 0)
	d.run("", "cells", "revoke", "00000000000000b3").expectError(t, 0, "no member")
}

func TestAdmissionsAreReported(t *testing.T) {
	const unadmitted, absent, revoked = "00000000000000b1", "00000000000000b2", "00000000000000b3"
	d := newFake(t)
	d.status.Cells = []api.CellInfo{{ID: ownActor, State: "alive"}, {ID: unadmitted, State: "alive"}}
	d.trust.Root, d.trust.Heads = trust.Key{1}, map[string][]*trust.Statement{}
	for _, subject := range []string{"admit." + ownActor, "admit." + absent, "admit." + revoked, "revoke." + revoked} {
		d.trust.Heads[subject] = []*trust.Statement{{Subject: subject}}
	}
	if r := d.run("", "key", "rotate"); !strings.Contains(r.errors, unadmitted) || strings.Contains(r.errors, ownActor) {
		t.Errorf("key rotate: %+v", r)
	}
	if r := d.run("", "trust", "show"); !strings.Contains(r.output, absent) || strings.Contains(r.output, revoked) {
		t.Errorf("trust show: %+v", r)
	}
}
