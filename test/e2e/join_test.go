package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func TestHostInAnotherNetworkNeedsApproval(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	f := startWith(t, cluster.Options{
		Apart: true, NoToken: true, Routers: []cluster.Router{cluster.NoRouter, cluster.PortRestricted},
	})
	seed, joiner := f.Cells[0], f.Cells[1]
	f.restartWith(joiner, "connect", seed.Endpoint())

	code := f.awaitLog(joiner, `cells approve ([a-z2-7-]+)`)[1]
	if status, err := joiner.Status(t.Context()); err != nil || len(status.Cells) != 1 {
		t.Fatalf("a pending joiner sees %+v, %v", status, err)
	}

	f.run(seed, 0, "cells", "approve", code)
	f.awaitOneCluster()
}

func TestLockTokenAndUnlock(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Security)
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 4, Apart: true, NoToken: true})
	seed, merged, holder, late := f.Cells[0], f.Cells[1], f.Cells[2], f.Cells[3]
	address := seed.Endpoint()
	f.run(merged, 0, "cluster", "lock")
	f.run(merged, 0, "connect", address, "--merge")
	if status := f.run(merged, 0, "status"); strings.Contains(status, "locked") {
		t.Fatalf("merging a locked cell locked the cluster:\n%s", status)
	}

	f.awaitLog(seed, "LAN neighbours")

	f.run(seed, 0, "cluster", "lock")
	result, err := holder.Run(t.Context(), "connect", address, "--detach")
	refused(t, "no token", result, err, 1, "cells approve")
	result, err = holder.Run(t.Context(), "connect", address+"#"+strings.TrimSpace(f.run(seed, 0, "cluster", "token", "--generate")))
	refused(t, "wrong token", result, err, 1, "not valid")
	f.run(holder, 0, "connect", address+"#"+strings.TrimSpace(f.run(merged, 0, "cluster", "token")))

	f.run(seed, 0, "cluster", "unlock", "--from", "192.0.2.0/24")
	f.run(late, 1, "connect", address, "--detach")
	f.run(holder, 0, "cluster", "unlock", "--from", late.Address.String()+"/32", "--for", "5m")
	f.run(late, 0, "connect", address)
	f.awaitOneCluster()
}

func TestJoinWindowCanBeDisabled(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 2, Apart: true, NoToken: true, CellArguments: []string{"--join-window", "0"}})
	f.restartWith(f.Cells[1], "--join", f.Cells[0].Endpoint())
	f.run(f.Cells[0], 0, "cells", "approve", f.awaitLog(f.Cells[1], `cells approve ([a-z2-7-]+)`)[1])
	f.awaitOneCluster()
}

func TestPendingJoinerAdmitsNoStranger(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 3, Apart: true, NoToken: true})
	seed, joiner, stranger := f.Cells[0], f.Cells[1], f.Cells[2]
	f.run(seed, 0, "cluster", "lock")
	if err := errors.Join(joiner.Kill(), os.RemoveAll(filepath.Join(joiner.Directory, "meshd"))); err != nil {
		t.Fatal(err)
	}

	f.restartWith(joiner, "connect", seed.Endpoint())
	f.awaitLog(joiner, `cells approve`)
	result, err := stranger.Run(t.Context(), "connect", joiner.Endpoint(), "--detach")
	refused(t, "joining a pending joiner", result, err, 1, "cells approve")
}

func TestJoinFlagReplacesRememberedAddresses(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 3})
	for _, cell := range f.Cells {
		address := cell.Address.As4()
		address[3] += 100
		if err := errors.Join(cell.Kill(), cell.SetAddress(netip.AddrFrom4(address))); err != nil {
			t.Fatal(err)
		}
	}

	for _, cell := range f.Cells {
		f.restartWith(cell, "--join", f.Cells[0].Endpoint())
	}

	f.awaitOneCluster()
}

// Two pairs form first, and one member of each names the other pair.
func TestClustersOfFreshHostsMerge(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 4, Apart: true})
	f.run(f.Cells[1], 0, "connect", f.Cells[0].Endpoint())
	f.run(f.Cells[3], 0, "connect", f.Cells[2].Endpoint())
	f.restartWith(f.Cells[0], "--join", f.Cells[3].Endpoint())
	f.restartWith(f.Cells[2], "--join", f.Cells[1].Endpoint())
	f.awaitOneCluster()
}

func TestMemberKeepsRunningWhenItsSeedIsDown(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 2})
	first, member := f.Cells[0], f.Cells[1]
	if err := first.Kill(); err != nil {
		t.Fatal(err)
	}

	f.restartWith(member, "connect", first.Endpoint())
	f.awaitLog(member, `colloid: connect `)
	f.restartWith(first)
	f.awaitOneCluster()
}

func (f *fixture) restartWith(cell *cluster.Cell, join ...string) {
	f.t.Helper()
	cell.Join = join
	if err := errors.Join(cell.Kill(), cell.Start(f.t.Context())); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) awaitLog(cell *cluster.Cell, pattern string) (match []string) {
	f.t.Helper()
	f.wait(pattern+" in the log of "+cell.Name, func(context.Context) error {
		if match = regexp.MustCompile(pattern).FindStringSubmatch(cell.LogTail(1 << 20)); match == nil {
			return errors.New("not logged")
		}
		return nil
	})
	return match
}

// awaitOneCluster waits until every cell is active and has heard every other.
func (f *fixture) awaitOneCluster() {
	f.t.Helper()
	f.wait("one cluster", func(ctx context.Context) error {
		for _, cell := range f.Cells {
			status, err := cell.Status(ctx)
			if err != nil {
				return err
			}
			silent := func(c api.CellInfo) bool { return c.State != "alive" || c.HeardSeconds < 0 }
			if status.Cell.State != "active" || len(status.Cells) != len(f.Cells) || slices.ContainsFunc(status.Cells, silent) {
				return fmt.Errorf("%s is %s and sees %+v", cell.Name, status.Cell.State, status.Cells)
			}
		}

		return nil
	})
}
