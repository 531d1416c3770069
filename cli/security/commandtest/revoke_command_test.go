package commandtest

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestRevokeNeedsTheIDOfARebuiltHost(t *testing.T) {
	const old, rebuilt = "00000000000000b1", "00000000000000b2"
	d := clitest.New(t)
	d.Status.Cells = []api.CellInfo{
		{ID: old, Hostname: "n2", State: "gone", Revoked: true}, {ID: rebuilt, Hostname: "n2", State: "alive"},
	}
	d.Run("", "cells", "revoke", "n2").ExpectError(t, exit.Usage, old, rebuilt)
	d.Run("", "cells", "revoke", rebuilt).ExpectError(t, 0)
	d.Run("", "cells", "revoke", "00000000000000b3").ExpectError(t, 0, "no member")
}

func TestRevokeNamesTheOperatorKeysThatStayValid(t *testing.T) {
	const stolen = "00000000000000b1"
	d := clitest.New(t)
	d.Status.Cells = []api.CellInfo{{ID: stolen, Hostname: "n1", State: "alive"}}

	r := d.Run("", "cells", "revoke", "n1")
	if !strings.Contains(r.Output, "colloid trust rm") || !strings.Contains(r.Output, "\n  ci (deploy)\n") {
		t.Errorf("the output lacks the deploy key: %+v", r)
	}
}

func TestAdmissionsAreReported(t *testing.T) {
	const unadmitted, absent, revoked = "00000000000000b1", "00000000000000b2", "00000000000000b3"
	d := clitest.New(t)
	d.Status.Cells = []api.CellInfo{{ID: clitest.LocalCell, State: "alive"}, {ID: unadmitted, State: "alive"}}

	for _, subject := range []string{"admit." + clitest.LocalCell, "admit." + absent, "admit." + revoked, "revoke." + revoked} {
		d.Store.Heads[subject] = []*trust.Statement{{Subject: subject}}
	}

	if r := d.Run("", "trust", "show"); !strings.Contains(r.Output, absent) || strings.Contains(r.Output, revoked) {
		t.Errorf("trust show: %+v", r)
	}
}

func TestRevokeNeedsAChoiceForEachDependentCell(t *testing.T) {
	const stolen, honest, madeUp = "00000000000000b1", "00000000000000b2", "00000000000000b3"
	d := clitest.New(t)
	d.Status.Cells = []api.CellInfo{{ID: stolen, Hostname: "n1", State: "alive"}, {ID: honest, Hostname: "n2", State: "alive"}}
	d.Revocation.Dependents = []string{honest, madeUp}
	d.Run("", "cells", "revoke", "n1").ExpectError(t, exit.Usage, "nothing was revoked", "\n  "+honest, "\n  "+madeUp)
	d.Run("", "cells", "revoke", "n1", "--keep", "n2").ExpectError(t, exit.Usage, madeUp)
	d.Run("", "cells", "revoke", "n1", "--keep", "n2", "--expel", honest).ExpectError(t, exit.Usage, "both")
	d.Run("", "cells", "revoke", "n1", "--keep", "n2", "--expel", madeUp).ExpectError(t, 0)

	// The only copy of a volume is on a cell that would be expelled.
	d.Status.Volumes = []api.VolumeStatus{{Name: "db", Replicas: []api.VolumeReplica{{Cell: honest, Member: true, Reachable: true}}}}
	d.Run("", "cells", "revoke", "n1", "--expel", "others").ExpectError(t, exit.Failed, "db", "--force")
	d.Run("", "cells", "revoke", "n1", "--keep", "n2", "--expel", "others").ExpectError(t, 0)
}

func TestRevokeNamesTheCellsThatHaveNotConfirmed(t *testing.T) {
	const stolen, away, other = "00000000000000b1", "00000000000000b2", "00000000000000b3"
	d := clitest.New(t)
	d.Status.Cells = []api.CellInfo{
		{ID: clitest.LocalCell, Self: true, State: "alive"}, {ID: stolen, State: "alive"}, {ID: away, State: "dead"},
	}
	d.Revocation.Unconfirmed = []string{away}
	d.Run("", "cells", "revoke", stolen).ExpectError(t, exit.Failed, away, "no other cell has confirmed")
	d.Status.Cells = append(d.Status.Cells, api.CellInfo{ID: other, State: "alive"})
	d.Run("", "cells", "revoke", stolen).ExpectError(t, 0, away+" () has not confirmed")
}
