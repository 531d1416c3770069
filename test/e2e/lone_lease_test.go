package e2e

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

// untilLongLease is more than the time for which a replica must be alone before it gives long leases.
const untilLongLease = 13 * time.Second

func TestALoneHostServesWhileBlockdIsStopped(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	s := startJournalHosts(t, 1)
	host := s.Cells[0]
	s.run(host, 0, "apply", "--wait", "-f", s.file(fmt.Sprintf(`stateful site {
		image %s; args sh -c "cat /proc/self/timerslack_ns >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"; replication sync; volume data /data size=64mb
		health exec sh -c "date >/data/check && sync /data/check && test ! -e /data/broken" interval=500ms timeout=2s
		ingress site.test port=8080 tls=none }`, s.in("idle:1"))))
	isReady := func(status *api.Status) bool { return status.Workloads[0].Serving == 1 }
	time.Sleep(untilLongLease)

	signal := func(signal unix.Signal) {
		_, err := host.SignalProgram("blockd", signal)
		s.check(err)
	}
	signal(unix.SIGSTOP)
	defer signal(unix.SIGCONT)

	client := s.edgeClient(host.Address.String(), nil)
	for began := time.Now(); time.Since(began) < 15*time.Second; time.Sleep(500 * time.Millisecond) {
		slack, err := fetchPage(client, "http://site.test/")
		s.check(err)
		if slack != "50000\n" {
			t.Fatalf("the workload has a timer slack of %q ns", slack)
		}

		status, err := host.Status(t.Context())
		s.check(err)

		// Once meshd misses blockd, it reports that the volume is unavailable.
		if !isReady(status) && status.Workloads[0].State != api.WorkloadPaused {
			t.Fatalf("the service counts as failed after %v: %+v", time.Since(began), status.Workloads)
		}
	}

	// A check that fails while blockd answers does count.
	signal(unix.SIGCONT)
	s.await(host, "the volume", isReady)
	s.check(shellIn(host.Directory, "touch mountd/groups/site-0/live/data/broken"))
	s.await(host, "the failure", func(status *api.Status) bool { return !isReady(status) })
}

func TestAnOwnerThatWasAloneIsFenced(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deploySyncCounter(t, "replication sync; replication_factor 1; volume data /data size=64mb")
	time.Sleep(untilLongLease)
	f.run(f.owner, 0, "apply", "-f", f.file(syncSettings+"; replication_factor 3"))
	f.wait("three voters", func(ctx context.Context) error {
		status, err := f.owner.Status(ctx)
		if err != nil {
			return err
		}

		replicas := status.Volumes[0].Replicas
		if len(replicas) < 3 || slices.ContainsFunc(replicas, func(r api.VolumeReplica) bool { return !r.Voter }) {
			return fmt.Errorf("the replicas are %+v", replicas)
		}
		return nil
	})

	// This path is answered from memory.
	old, others := f.owner, f.others()
	ask := func(context.Context) error {
		_, err := fetchPage(f.HTTP(3*time.Second), fmt.Sprintf("http://%s:%d/healthz", old.Address, f.port))
		return err
	}
	f.wait("an answer", ask)

	// Without the other replicas, the lease ends before their promise of two seconds would.
	for _, cell := range others {
		cell.Pause()
		defer cell.Resume()
	}
	time.Sleep(2 * time.Second)
	if ask(t.Context()) == nil {
		t.Fatal("the owner answers without a majority")
	}
}
