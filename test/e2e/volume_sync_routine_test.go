package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

func deploySyncCounter(t *testing.T, settings string) *syncCounter {
	f := startSyncCounter(t, 3)
	f.allow()
	f.run(f.Cells[0], 0, "apply", "-f", f.file(settings))
	f.served(f.Running(), "ok")
	f.countTo(1)
	return f
}

// failover_after is long, so that the result does not depend on the speed of the machine.
func TestSyncVolumeSitsOutHiccupsButNotAShutdown(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deploySyncCounter(t, "replication sync; failover_after 10m; volume data /data size=64mb")
	owner := f.owner
	processes := fmt.Sprint(owner.Running("hello"))

	f.must(owner.Cut())
	time.Sleep(7 * time.Second)
	f.must(owner.Heal())
	f.served(f.Running(), "ok")
	f.countTo(2)

	owner.Pause()
	time.Sleep(7 * time.Second)
	owner.Resume()
	f.served(f.Running(), "ok")
	f.countTo(3)

	time.Sleep(3 * time.Second) // a move would have begun by now
	if now := fmt.Sprint(owner.Running("hello")); now != processes {
		t.Fatalf("the workload was restarted: %v, then %v", processes, now)
	}

	const unsynced = "written just before the shutdown"
	f.writeMarker(unsynced)
	f.shutDownHost(owner)
	f.served(f.Running(), "degraded")
	f.expectCount(3)
	f.expectMarker(unsynced)
}

func (f *fixture) shutDownHost(cell *cluster.Cell) {
	f.stopDaemons(cell)
	f.check(cell.PowerOff())
}

// stopDaemons stops a cell's workloads and volumes in the order, and with the signals, that systemd uses, and then further daemons.
func (f *fixture) stopDaemons(cell *cluster.Cell, last ...string) {
	_, err := cell.SignalProgram("colloid", unix.SIGSTOP) // the launcher would start them again
	f.check(err)

	stop := func(name string, signal unix.Signal) {
		_, err := cell.SignalProgram(name, signal)
		f.check(err)
		f.wait(name+" to exit", func(context.Context) error {
			if left := cell.Running(name); len(left) > 0 {
				return fmt.Errorf("running: %v", left)
			}
			return nil
		})
	}

	stop("runnerd", unix.SIGUSR1)
	stop("mountd", unix.SIGUSR1)
	stop("blockd", unix.SIGTERM)
	for _, name := range last {
		stop(name, unix.SIGTERM)
	}
}

func TestSyncVolumeSurvivesBadBitsAndIsExportedOffline(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	// Nothing syncs the file. The kernel by itself would keep it for 30 s.
	f := deploySyncCounter(t, syncSettings)
	followers := f.others()
	time.Sleep(time.Second) // past the flush that precedes readiness
	content := "the first sector" + strings.Repeat(".", 1024) + "another sector"
	f.writeMarker(content)
	f.must(cluster.WaitFor(t.Context(), 20*time.Second, "the unsynced file on a follower", func(context.Context) error {
		image, err := os.ReadFile(replicaPath(followers[0], "db-0/image"))
		if !bytes.Contains(image, []byte(content)) {
			return errors.Join(err, errors.New("it is missing"))
		}
		return nil
	}))

	// Whichever follower takes over has a bad sector.
	f.countTo(2)
	f.must(shellIn(f.owner.Directory, "sync -f mountd/groups/db-0/live"))
	f.rot(followers[0], "the first sector")
	f.rot(followers[1], "another sector")
	f.must(f.owner.PowerOff())
	f.served(f.Running(), "degraded")
	f.expectMarker(content)
	f.expectCount(2)
	f.awaitOutput(f.owner, "has returned wrong data or errors in 1 sectors, which have been repaired", "volumes")

	// The follower stops before it hears that the last write is committed, so only its log has that.
	last := f.others()[0]
	export := f.Program("blockd") + " export blockd/groups/db-0 db.img"
	if err := shellIn(last.Directory, export); err == nil || !strings.Contains(err.Error(), "another blockd") {
		t.Fatalf("exporting a running replica: %v", err)
	}

	f.writeMarker("the last write")
	f.must(shellIn(f.owner.Directory, "sync -f mountd/groups/db-0/live"), last.PowerOff(), f.owner.PowerOff())
	f.must(shellIn(last.Directory, export+` && mkdir rescued && mount -o loop db.img rescued
		trap 'umount rescued' EXIT; grep -q 'the last write' rescued/data/marker`))
}

// This is a soak because it depends on the speed of the machine: the default leaves a margin of 3 s.
func TestSyncVolumeSitsOutSevenSecondsByDefault(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const hiccup = 7 * time.Second
	f := startOnDisks(t, cluster.Options{}, "blockd", "400M", "400M", "400M")
	f.run(f.Cells[0], 0, "apply", "-f", f.file("replication sync; volume data /data size=64mb"))
	f.served(f.Running(), "ok")
	f.countTo(1)

	owner := f.owner
	processes := fmt.Sprint(owner.Running("hello"))
	expectSameProcess := func(fault string) {
		f.served(f.Running(), "ok")
		f.countTo(f.count() + 1)
		time.Sleep(5 * time.Second) // a move would have begun by now
		if now := fmt.Sprint(owner.Running("hello")); now != processes {
			t.Fatalf("%s restarted the workload: %v, then %v", fault, processes, now)
		}
	}

	f.must(owner.Cut())
	time.Sleep(hiccup)
	f.must(owner.Heal())
	expectSameProcess("a network drop")

	owner.Pause()
	time.Sleep(hiccup)
	owner.Resume()
	expectSameProcess("a pause")

	f.must(shellIn(owner.Directory, `fsfreeze -f blockd
		date | dd of=mountd/groups/db-0/live/data/marker conv=fsync & sleep 7; fsfreeze -u blockd; wait $!`))
	expectSameProcess("a frozen disk")
}

// When a frozen host resumes, its workload may run before any of Colloid's processes. Here those never resume.
func TestWorkloadThatOutrunsItsShimAnswersNoOne(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := deploySyncCounter(t, syncSettings)
	old, others := f.owner, f.others()

	// This path is answered from memory. One that touches the volume would hang by itself.
	ask := func(context.Context) error {
		response, err := f.HTTP(3 * time.Second).Get(fmt.Sprintf("http://%s:%d/healthz", old.Address, f.port))
		if err != nil {
			return err
		}
		return response.Body.Close()
	}
	f.wait("an answer", ask)

	old.Pause()
	defer old.Resume()
	f.served(others, "degraded")
	f.countTo(2)

	for pid := range old.Running("hello") {
		f.must(unix.Kill(pid, unix.SIGCONT))
	}
	if ask(t.Context()) == nil {
		t.Fatal("the former owner has answered")
	}
}

func TestWithoutWriteBackOnlyReadinessFlushes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncCounter(t, 1)
	f.allow()

	// The host's policy allows only the test's own programs, so a shell takes the place of one.
	shell := f.Program("hello")
	f.must(shellIn(f.Directory, fmt.Sprintf("mv %s %[1]s.real; cp /bin/sh %[1]s", shell)))
	entrypoint := "echo written by the entrypoint >$COLLOID_VOLUME_DATA/configuration; exec " + shell + ".real"
	f.applyText("stateful db { process %s; args -c %q; port %d; health http %[3]d /healthz; %s write_back=false }",
		shell, entrypoint, f.port, syncSettings)
	f.served(f.Running(), "ok")
	f.awaitOutput(f.owner, " ready ", "ps")

	isOnDevice := func(text string) bool { return shellIn(replicaPath(f.owner, "db-0"), "grep -q '"+text+"' log") == nil }
	if !isOnDevice("written by the entrypoint") {
		t.Error("the instance is ready, but its files are not replicated")
	}

	// The kernel may write a file back at any time, so this looks for the process that would do it.
	if flushesVolume(f.owner) {
		t.Error("the holder flushes the volume periodically")
	}
}
