package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// startSmallHost starts one cell, in a cgroup that keeps its workloads from exhausting the machine's memory.
func startSmallHost(t *testing.T, memoryMiB int, options cluster.Options) networked {
	t.Helper()
	testenv.Full(t)
	t.Parallel()
	if !cluster.CanLimitMemory() {
		t.Skip("needs root and the memory controller")
	}
	options.Cells, options.MemoryMiB = 1, memoryMiB
	return startNetworked(t, options, nil)
}

// scripted returns a workload whose container runs a script.
func (n networked) scripted(kindAndName, script string, lines ...string) string {
	return n.idle(kindAndName, 0, append(lines, fmt.Sprintf("command sh -c %q", script))...)
}

// awaitInstance waits until the instance of a workload on the first cell passes a check.
func (n networked) awaitInstance(name, what string, check func(api.InstanceInfo) bool) (found api.InstanceInfo) {
	n.t.Helper()
	n.eventually(name+" to "+what, func() error {
		status, err := n.Cells[0].Status(n.t.Context())
		if err != nil {
			return err
		}

		w, err := workloadOf(status, "spread."+name)
		if err != nil {
			w, _ = workloadOf(status, "job."+name)
		}

		at := slices.IndexFunc(w.Instances, check)
		if at < 0 {
			return fmt.Errorf("%+v", w)
		}

		found = w.Instances[at]
		return nil
	})

	return found
}

// awaitScript waits until a container has printed "done", and returns its instance.
func (n networked) awaitScript(name string) api.InstanceInfo {
	n.t.Helper()
	n.eventually("the script of "+name, func() error {
		output, err := n.Cells[0].Command(n.t.Context(), "logs", name)
		if err == nil && !strings.Contains(output, "done") {
			err = fmt.Errorf("output %q", output)
		}
		return err
	})

	return n.awaitInstance(name, "be ready", func(i api.InstanceInfo) bool { return i.State == "ready" })
}

// assertUndisturbed checks that an instance still runs as it did.
func (n networked) assertUndisturbed(name string, before api.InstanceInfo) {
	n.t.Helper()
	now := n.awaitInstance(name, "exist", func(api.InstanceInfo) bool { return true })
	if now.PID != before.PID || now.Restarts != 0 || now.OOMKills != 0 {
		n.t.Errorf("%s was disturbed: %+v", name, now)
	}
}

// holdMemory is a script that fills a buffer of this many MiB and keeps it, because nothing reads the pipe.
func holdMemory(mebibytes int) string {
	return fmt.Sprintf("dd if=/dev/zero bs=%dM count=1 | (head -c 1 >/dev/null; echo done; sleep 1000)", mebibytes)
}

// The greedy container consists of small processes, so the kernel's default choice would be the database.
func TestMemoryPressureKillsTheWorkloadWithoutAReservation(t *testing.T) {
	n := startSmallHost(t, 816, cluster.Options{})
	n.deploy(n.scripted("spread db", holdMemory(270), "mem 300mb"))
	db := n.awaitScript("db")
	n.deploy(n.scripted("spread greedy", "for i in 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20; do ("+holdMemory(20)+") & done; wait"))

	n.eventually("a kill", func() error {
		n.assertUndisturbed("db", db)
		events, err := n.Cells[0].Command(t.Context(), "events")
		if err == nil && !t.Failed() && !strings.Contains(events, "the host ran out of memory") {
			err = fmt.Errorf("events:\n%s", events)
		}
		return err
	})

	greedy := n.awaitInstance("greedy", "count its kills", func(i api.InstanceInfo) bool { return i.OOMKills > 0 || t.Failed() })
	if strings.Contains(greedy.Reason, "its memory limit") {
		t.Errorf("it has no limit, but the reason is %q", greedy.Reason)
	}

	n.assertUndisturbed("db", db)
	if log := n.Cells[0].LogTail(1 << 20); strings.Contains(log, "signal: killed") {
		t.Errorf("a daemon was killed:\n%s", log)
	}
}

func TestHostPolicyBoundsTheMemoryOfAllWorkloads(t *testing.T) {
	n := startSmallHost(t, 600, cluster.Options{PolicyLines: "memory 64mb"})
	n.deploy(n.scripted("spread greedy", "dd if=/dev/zero of=/dev/null bs=150M count=1", "restart never"))
	greedy := n.awaitInstance("greedy", "exit", func(i api.InstanceInfo) bool { return i.ExitCode != nil })
	if *greedy.ExitCode == 0 || !strings.Contains(greedy.Reason, "the host ran out of memory") {
		t.Errorf("exit code %d: %s", *greedy.ExitCode, greedy.Reason)
	}
}

func TestProcessLimitFitsAServerAndIsReported(t *testing.T) {
	n := startSmallHost(t, 1024, cluster.Options{})
	const forks = "i=0; while test $i -lt 600; do sleep 1000 & i=$((i+1)); done"
	n.deploy(n.scripted("spread server", forks+"; echo done; wait"), n.scripted("spread small", "("+forks+"); exec sleep 1000", "pids 20"),
		n.scripted("spread exits", forks, "pids 21", "restart never"))
	n.awaitScript("server")

	n.eventually("events", func() error {
		events, err := n.Cells[0].Command(t.Context(), "events")
		for _, want := range []string{"limit of 20 processes", "limit of 21 processes"} {
			if err == nil && !strings.Contains(events, want) {
				err = fmt.Errorf("no %q in\n%s", want, events)
			}
		}
		return err
	})

	n.await(n.Cells[0], "a warning", func(s *api.Status) bool {
		return slices.ContainsFunc(s.Alarms, func(a api.Alarm) bool { return strings.Contains(a.Text, "limit of 20 processes") })
	})
}

// startSmallDisk starts one cell whose runnerd has a file system of this size. It returns that directory.
func startSmallDisk(t *testing.T, mebibytes int) (n networked, directory string) {
	t.Helper()
	return startWithSmallDisk(t, 1, mebibytes)
}

// startWithSmallDisk is like startSmallDisk for the first of several cells.
func startWithSmallDisk(t *testing.T, cells, mebibytes int) (n networked, directory string) {
	t.Helper()
	testenv.Full(t)
	t.Parallel()

	n = startNetworked(t, cluster.Options{Cells: cells, Prepare: func(c *cluster.Cluster) error {
		directory = filepath.Join(c.Cells[0].Directory, "runnerd")
		if err := os.MkdirAll(directory, 0o711); err != nil {
			return err
		}
		return unix.Mount("colloid-e2e", directory, "tmpfs", unix.MS_NODEV, "mode=0711,size="+strconv.Itoa(mebibytes)+"m")
	}}, nil)

	return n, directory
}

func TestOneContainerCannotKeepTheDiskFull(t *testing.T) {
	n, directory := startSmallDisk(t, 64)
	n.deploy(n.scripted("spread modest", "dd if=/dev/zero of=/tmp/file bs=1M count=2; echo done; exec sleep 1000"))
	modest := n.awaitScript("modest")
	n.deploy(n.scripted("job greedy", "dd if=/dev/zero of=/tmp/file bs=1M; exec sleep 1000", "restart never"))
	n.awaitInstance("greedy", "be stopped", func(i api.InstanceInfo) bool { return strings.Contains(i.Reason, "disk was nearly full") })
	n.await(n.Cells[0], "the alarm about it", func(s *api.Status) bool { return s.HasAlarm(api.AlarmWorkloadFillingDisk) })
	n.eventually("free space", func() error { return os.WriteFile(filepath.Join(directory, "filler"), make([]byte, 32<<20), 0o600) })
	n.assertUndisturbed("modest", modest)

	// A disk that something else has filled needs an operator, and costs no container.
	_ = os.WriteFile(filepath.Join(directory, "filler"), make([]byte, 64<<20), 0o600)
	n.await(n.Cells[0], "an alarm", func(s *api.Status) bool {
		return slices.ContainsFunc(s.Alarms, func(a api.Alarm) bool {
			return a.Severity == "critical" && strings.Contains(a.Text, "is nearly out of space")
		})
	})

	n.assertUndisturbed("modest", modest)
}

// pushRelease pushes web:VERSION, with a layer of its own that does not compress, and returns its digest.
func (n networked) pushRelease(version, bytes int) string {
	noise := make([]byte, bytes)
	_, _ = rand.NewChaCha8([32]byte{byte(version), byte(version >> 8)}).Read(noise)
	image := imagetest.Busybox(n.t, runtime.GOARCH, v1.Config{Cmd: []string{"sleep", "100000"}},
		imagetest.File{Name: "noise", Content: string(noise)})
	return n.registry.Push(n.t, fmt.Sprint("web:", version), image).Hex
}

// The disk has space for five of the releases.
func TestUnusedImagesMakeRoomForReleases(t *testing.T) {
	n, directory := startSmallDisk(t, 56)
	stopped := n.pushRelease(100, 1<<10)
	n.run(n.Cells[0], 0, "image", "pull", n.in("web:100"))
	n.deploy(fmt.Sprintf("spread stopped { image %s; replicas 0 }", n.in("web:100")))

	for version := range 6 {
		n.pushRelease(version, 8<<20)
		n.deploy(fmt.Sprintf("spread web { image %s }", n.in(fmt.Sprint("web:", version))))
		n.await(n.Cells[0], fmt.Sprint("release ", version), func(s *api.Status) bool {
			w, _ := workloadOf(s, "spread.web")
			return w.Ready == 1 && w.Good
		})
	}

	if _, err := os.Stat(filepath.Join(directory, "images", "images", stopped)); err != nil {
		t.Errorf("the image of a stopped workload is gone: %v", err)
	}

	requests := len(n.registry.Requests())
	n.run(n.Cells[0], 0, "rollback", "web", "--yes")
	n.await(n.Cells[0], "the rollback", func(s *api.Status) bool {
		w, _ := workloadOf(s, "spread.web")
		return w.Ready == 1
	})
	if again := n.registry.Requests()[requests:]; len(again) > 0 {
		t.Errorf("the rollback needed the registry: %v", again)
	}
}

// A release needs more than the last 15 % of the disk, so its fetch lacks space although the disk does not count as tight.
func TestEarlierPushedImagesMakeRoomForReleases(t *testing.T) {
	n, _ := startWithSmallDisk(t, 2, 150)
	archive := filepath.Join(t.TempDir(), "image.tar")
	noise := make([]byte, 20<<20)

	for version := range 7 {
		_, _ = rand.NewChaCha8([32]byte{byte(version)}).Read(noise)
		name := fmt.Sprint("localhost/web:", version)
		writeLayout(t, archive, name, imagetest.Busybox(t, runtime.GOARCH, v1.Config{Cmd: []string{"sleep", "100000"}},
			imagetest.File{Name: "noise", Content: string(noise)}))

		n.run(n.Cells[1], 0, "image", "load", archive)
		file := n.file("spread web { image " + name + "; replicas all; stop_grace 1s }")
		n.run(n.Cells[1], 0, "apply", "--wait", "-f", file)
		n.await(n.Cells[1], fmt.Sprint("release ", version), func(s *api.Status) bool {
			w, _ := workloadOf(s, "spread.web")
			return w.Ready == 2 && w.Good
		})
	}
	t.Log(n.run(n.Cells[0], 0, "releases", "web"))
	n.run(n.Cells[0], 0, "rollback", "web", "--yes", "--wait")
}
