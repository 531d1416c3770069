package cli

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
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

	if r := d.run("", "trust", "show"); !strings.Contains(r.output, absent) || strings.Contains(r.output, revoked) {
		t.Errorf("trust show: %+v", r)
	}
}

func TestRevokeNeedsAChoiceForEachDependentCell(t *testing.T) {
	const stolen, honest, madeUp = "00000000000000b1", "00000000000000b2", "00000000000000b3"
	d := newFake(t)
	d.status.Cells = []api.CellInfo{{ID: stolen, Hostname: "n1", State: "alive"}, {ID: honest, Hostname: "n2", State: "alive"}}
	d.revocation.Dependents = []string{honest, madeUp}
	d.run("", "cells", "revoke", "n1").expectError(t, exit.Usage, "nothing was revoked", "\n  "+honest, "\n  "+madeUp)
	d.run("", "cells", "revoke", "n1", "--keep", "n2").expectError(t, exit.Usage, madeUp)
	d.run("", "cells", "revoke", "n1", "--keep", "n2", "--expel", honest).expectError(t, exit.Usage, "both")
	d.run("", "cells", "revoke", "n1", "--keep", "n2", "--expel", madeUp).expectError(t, 0)

	// The only copy of a volume is on a cell that would be expelled.
	d.status.Volumes = []api.VolumeStatus{{Name: "db", Replicas: []api.VolumeReplica{{Cell: honest, Member: true, Reachable: true}}}}
	d.run("", "cells", "revoke", "n1", "--expel", "others").expectError(t, exit.Failed, "db", "--force")
	d.run("", "cells", "revoke", "n1", "--keep", "n2", "--expel", "others").expectError(t, 0)
}

func TestRevokeNamesTheCellsThatHaveNotConfirmed(t *testing.T) {
	const stolen, away, other = "00000000000000b1", "00000000000000b2", "00000000000000b3"
	d := newFake(t)
	d.status.Cells = []api.CellInfo{
		{ID: ownActor, Self: true, State: "alive"}, {ID: stolen, State: "alive"}, {ID: away, State: "dead"},
	}
	d.revocation.Unconfirmed = []string{away}
	d.run("", "cells", "revoke", stolen).expectError(t, exit.Failed, away, "no other cell has confirmed")
	d.status.Cells = append(d.status.Cells, api.CellInfo{ID: other, State: "alive"})
	d.run("", "cells", "revoke", stolen).expectError(t, 0, away+" () has not confirmed")
}
