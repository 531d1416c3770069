package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// addWitness starts a witness, and waits until the volume uses it.
func (f *syncCounter) addWitness() {
	witness, err := f.StartWitness(f.t.Context())
	f.must(err)
	f.must(witness.Configure())
	f.awaitProtection()
}

func (f *syncCounter) awaitProtection() {
	f.awaitOutput(f.owner, "Two copies, automatic failover", "status")
	f.served(f.Cells, "ok")
}

// keepCounting writes through whichever host runs the workload, until the test ends.
func (f *syncCounter) keepCounting() {
	for _, cell := range f.Cells {
		go func() {
			for ctx := f.t.Context(); ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
				cell.Count(ctx, http.MethodPost, f.port)
			}
		}()
	}
}

// awaitTakeover waits until another host has all earlier writes, and takes a new one.
func (f *syncCounter) awaitTakeover(count int) {
	f.t.Helper()
	began := time.Now()
	f.served(f.others(), "ok", "degraded")
	if got := f.count(); got < count {
		f.t.Fatalf("the counter has gone back from %d to %d", count, got)
	}

	f.countTo(f.count() + 1)
	f.t.Logf("%s has taken over after %v", f.owner.Name, time.Since(began).Round(time.Second))
}

func TestTheSpareReplacesAnOwnerWhoseDiskHangs(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deployOnFaultyDisks(t, 2, "")
	f.addWitness()
	f.keepCounting()
	for range testenv.Size(1, 10) {
		f.watchdog.Reset(syncWatchdogPeriod)
		disk, count := replicaPath(f.owner, ""), f.count()
		thaw := testenv.Freeze(t, disk)
		time.Sleep(2 * time.Second)
		thaw()
		time.Sleep(time.Second)

		thaw = testenv.Freeze(t, disk)
		f.awaitTakeover(count)
		thaw()
		f.awaitProtection()
	}
}

func TestWithoutAWitnessAnOperatorReplacesAnOwnerWhoseDiskHangs(t *testing.T) {
	testenv.AfterGate(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deployOnFaultyDisks(t, 2, "")
	f.keepCounting()
	count := f.count()
	defer testenv.Freeze(t, replicaPath(f.owner, ""))()

	f.awaitOutput(f.others()[0], "colloid volumes promote", "volumes")
	f.volume(0, "promote", "--yes")
	f.awaitTakeover(count)
}

func TestOneOfTwoHostsLeavesASlowDiskBehind(t *testing.T) {
	testenv.AfterGate(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deployOnFaultyDisks(t, 2, "")
	f.addWitness()
	f.keepCounting()

	const delay = time.Second
	slow, count, began := f.disks[f.owner], f.count(), time.Now()
	slow.DelayFlushes(delay)
	defer slow.DelayFlushes(0)
	f.awaitTakeover(count)

	f.wait("commits that do not wait for the slow disk", func(context.Context) error {
		start := time.Now()
		f.inVolume("dd if=/dev/zero of=commits bs=4k count=4 oflag=sync")
		if time.Since(start) > 2*delay {
			return errors.New("they still wait")
		}
		return nil
	})
	t.Logf("commits are fast again after %v", time.Since(began).Round(time.Second))
	f.awaitOutput(f.owner, "one copy and cannot fail over", "status")

	slow.DelayFlushes(0)
	f.awaitProtection()
}

func TestASiteLeavesAHostWhoseMeshdStaysDown(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	n := startNetworked(t, cluster.Options{Cells: 3, Named: true, Helpers: append([]string{"edged"}, syncHelpers...)}, nil)
	f := &syncCounter{volumeFixture{fixture: n.fixture}, watch(t, n.Cluster)}
	f.allow()
	for cell := range f.Cells {
		f.must(f.WriteHelperPolicy(cell, "edged", edgePolicy))
	}
	f.run(f.Cells[0], 0, "apply", "-f", f.file(syncSettings+"; ingress shop.test tls=none"))
	f.served(f.Cells, "ok")
	f.countTo(3)

	sick := f.owner
	signal := func(program string, signal unix.Signal) {
		_, err := sick.SignalProgram(program, signal)
		f.must(err)
	}
	signal("colloid", unix.SIGSTOP) // the launcher would start meshd again
	signal("meshd", unix.SIGKILL)

	f.awaitTakeover(3)
	for _, edge := range f.Except(sick) {
		n.eventually("the site on "+edge.Name, func() error {
			_, err := fetchPage(n.edgeClient(edge.Address.String(), nil), "http://shop.test/")
			return err
		})
	}

	signal("colloid", unix.SIGCONT)
	f.served(f.Cells, "ok")
	f.expectCount(4)
}

func TestVisitorsFollowTheVolumesInAnEvenSplit(t *testing.T) {
	testenv.AfterGate(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	n := startNetworked(t, cluster.Options{Cells: 2, Rented: true, Helpers: append([]string{"edged", "gwd"}, syncHelpers...)}, nil)
	p := cloud{gateways{networked: n}}.startProvider()
	f := &syncCounter{volumeFixture{fixture: n.fixture}, watch(t, n.Cluster)}
	f.allow()

	// The lowest ID wins a tie that the volumes do not decide.
	spare := slices.MinFunc(f.Cells, func(a, b *cluster.Cell) int { return strings.Compare(f.id(a), f.id(b)) })
	f.run(spare, 0, "apply", "-f", f.file(syncSettings+"; "+floatingRoute))
	f.served(f.Cells, "ok")
	f.run(spare, 0, "cells", "drain", f.id(spare))
	f.run(spare, 0, "cells", "uncordon", f.id(spare))
	f.served(f.Except(spare), "ok")
	f.addWitness()
	p.serving(p.Cells...)

	f.must(f.Partition(spare))
	p.eventually("the spare's health URL to fail", func() error {
		_, err := fetchPage(p.edgeClient(spare.Address.String(), nil), "http://any/.colloid/health")
		if !strings.Contains(fmt.Sprint(err), "503") {
			return fmt.Errorf("got %w", err)
		}
		return nil
	})

	// The spare cannot know that the owner is alive, so it may take the address once.
	time.Sleep(70 * time.Second)
	t.Log("the address went to", p.moves())
	p.serving(f.owner)
	p.during("the split", p.visit, func() { time.Sleep(20 * time.Second) })
}

func TestAStaleHostThatBootsFirstLosesNothing(t *testing.T) {
	testenv.AfterGate(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startBackups(t, 3, syncHelpers...)
	f.deploy(syncSettings)
	f.configure(f.destination, "secret", "every 1m")
	f.countTo(1)
	stale := f.others()[0]
	f.shutDownHost(stale)

	f.countTo(2)
	snapshot := strings.Fields(f.volume(0, "snapshot"))[0]
	backup := f.now()
	f.countTo(3)
	others := f.Except(stale)
	for _, cell := range others {
		f.must(cell.PowerOff())
	}

	f.must(stale.PowerOn(t.Context()))
	time.Sleep(2 * time.Minute)
	for _, cell := range others {
		f.must(cell.PowerOn(t.Context()))
	}

	f.expectServed(3)
	if !slices.ContainsFunc(f.list(), func(b api.Backup) bool { return strings.HasPrefix(b.ID, backup) }) {
		t.Errorf("backup %s is gone", backup)
	}
	f.volume(0, "restore", snapshot, "--yes")
	f.expectServed(2)
}

func TestAnOperatorWhoReachesBothHalvesIsNotMisled(t *testing.T) {
	testenv.AfterGate(t)
	t.Parallel()
	s := startSmallShop(t, 2, "root@host1 root@host2", "Two copies, manual failover")
	s.shell("colloid cells drain host1; colloid cells uncordon host1") // commands ask the first host
	owner, spare := s.pair()

	s.on(spare, "ip route add blackhole "+owner.Address.String())
	s.eventually("colloid status", "are both running")
	s.expect(1, "colloid volumes promote --yes --from "+owner.Name, "is running and serves")
	s.expect(1, "colloid --ssh root@"+spare.Name+" volumes promote --yes --from "+owner.Name, "is running and serves")
	s.shell("! colloid volumes 2>&1 | grep promote")
	s.show("colloid volumes promote shop-db --yes", "still serves the volume", "is now owned")
	s.eventually("colloid status", "(?s)only the promoted host's writes will remain.*may have writes that the volume lacks")

	s.step("the former owner lacks the space for a second replica", func() {
		s.on(owner, "fallocate -l $(($(df -B1 --output=avail / | tail -1) - (30 << 20))) /ballast")
		s.on(spare, "ip route del blackhole "+owner.Address.String())
		status := s.eventually("colloid status", "keeps an old copy of shop-db-0")

		// The ballast stands for a large database.
		s.on(owner, "mv /ballast "+shopReplica+".retired-*/")
		s.on(owner, s.advised(status, "rm -r"))
		s.pair()
	})
}

func TestAddingAHostFailsIfItDiesDuringTheCopy(t *testing.T) {
	testenv.AfterGate(t)
	t.Parallel()
	s := startSmallShop(t, 2, "root@host1", "One copy")
	s.shell("colloid exec shop-db -- dd if=/dev/urandom of=/var/lib/postgresql/ballast bs=1M count=200 conv=fsync")

	// The copy stalls, so that the host dies after its set-up, and before it has the data.
	go func() {
		s.host(2).Run(t.Context(), "until [ -d "+shopReplica+" ]; do sleep 0.1; done; systemctl kill -s STOP colloid-blockd")
		s.hosts.Shell(t.Context(), "until grep -q 'is a member' added.txt; do sleep 0.1; done")
		s.host(2).PowerOff()
	}()
	s.expect(1, "colloid cells add root@host2 > added.txt", "no longer answers")
}
