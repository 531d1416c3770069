package runnerd_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/runnerdtest"
)

func TestRestartPolicies(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	client := runnerdtest.Attach(t, h.open())
	for _, c := range []struct {
		policy workload.RestartPolicy
		words  []string
		state  runnerpb.InstanceState
		code   int32
	}{
		{workload.RestartNever, []string{"exit", "x", "y"}, exited, 1},
		{workload.RestartOnFailure, []string{"exit", "x"}, exited, 0},
		{workload.RestartOnFailure, []string{"exit", "x", "y"}, backoff, 1},
		{workload.RestartAlways, []string{"exit", "x"}, backoff, 0},
	} {
		spec := runnerdtest.Spec(h.binary, c.words...)
		spec.Restart = c.policy
		id := client.Start("spread.once", 0, spec)
		i := client.Await(id, c.state)
		if i.ExitCode != c.code {
			t.Errorf("policy %d: %v", c.policy, i)
		}

		if c.state == exited { // a repeated start does not start it again
			client.Start("spread.once", 0, spec)
			time.Sleep(50 * time.Millisecond)
			if again := client.Instance(id); again.State != exited || again.Restarts != 0 {
				t.Errorf("policy %d: %v", c.policy, again)
			}
		}

		client.Stop(id, 0)
		client.AwaitGone(id)
	}
}

// Covers: F76.
func TestCrashLoopBacksOff(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.timing.BackoffFirst = 10 * time.Millisecond
	h.timing.BackoffMax = 3 * time.Second
	s := h.open()
	client := runnerdtest.Attach(t, s)
	id := client.Start("spread.crash", 0, runnerdtest.Spec(h.binary, "exit", "x", "y"))
	client.Until("six restarts", func() bool { return client.Locked(id).GetRestarts() >= 6 })

	i := client.Await(id, backoff)
	if i.Restarts > 7 || i.ExitCode != 1 {
		t.Fatalf("%v", i)
	}

	// 10, 25, 62, 156, 390, 976, 2441 ms: after the sixth restart a new runnerd must not start at once.
	s.Close()
	client = runnerdtest.Attach(t, h.open())
	time.Sleep(300 * time.Millisecond)
	if again := client.Instance(id); again.GetState() != backoff || again.Restarts != i.Restarts {
		t.Fatalf("the back-off was forgotten: %v", again)
	}
}

// Covers: F76.
func TestTheDelayOfARestartGrowsToOneMinute(t *testing.T) {
	var delay time.Duration
	for _, want := range []int64{1000, 2500, 6250, 15625, 39062, 60000, 60000} {
		delay = runnerd.NextDelay(delay, runnerd.Timing{})
		if delay.Milliseconds() != want {
			t.Fatalf("the delay is %v, want %d ms", delay, want)
		}
	}
}

// Covers: F76.
func TestLongRunForgetsTheBackoff(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.timing.BackoffReset = 200 * time.Millisecond
	h.timing.BackoffFirst = 20 * time.Millisecond
	client := runnerdtest.Attach(t, h.open())

	id := client.Start("spread.long", 0, runnerdtest.Spec(h.binary, "sleep"))
	for n := range uint32(3) { // 20, 50, 125 ms without the reset
		client.Until("next run", func() bool {
			i := client.Locked(id)
			return i.GetState() == ready && i.Restarts == n
		})

		i := client.Instance(id)
		_ = procfs.Process{PID: int(i.Pid), StartTicks: i.StartTicks}.Signal(unix.SIGKILL)
		client.Until("restart", func() bool { return client.Locked(id).GetRestarts() == n+1 && client.Locked(id).Pid != 0 })
		state, err := record.Load(h.instanceFile(id, "state"))
		if delay := time.Duration(state.Int("delay")); err != nil || delay != h.timing.BackoffFirst {
			t.Fatalf("restart %d after %v, %v", n, delay, err)
		}
		if code := client.Instance(id).ExitCode; code != 137 {
			t.Fatalf("exit code %d", code)
		}
	}
}

// Covers: F147.
func TestLogIsBounded(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.writePolicy("log_rate 100mb")
	client := runnerdtest.Attach(t, h.open())
	id := client.Start("spread.yes", 0, runnerdtest.Spec(h.binary, "yes"))
	client.Await(id, ready)
	testenv.Eventually(t, "second log file", func() bool { return size(h.instanceFile(id, "log.1")) > 0 })

	deadline := time.Now().Add(time.Second)
	for time.Now().Before(deadline) {
		if a, b := size(h.instanceFile(id, "log")), size(h.instanceFile(id, "log.1")); a > 10<<20 || b > 10<<20 {
			t.Fatalf("log files have %d and %d bytes", a, b)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// Covers: F147.
func TestLogRateDropsAndCounts(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.writePolicy("log_rate 64kb")
	client := runnerdtest.Attach(t, h.open())
	id := client.Start("spread.yes", 0, runnerdtest.Spec(h.binary, "yes"))
	client.Await(id, ready)
	testenv.Eventually(t, "drop counter", func() bool { return size(h.instanceFile(id, "dropped")) > 0 })
	testenv.Eventually(t, "mark in the log", func() bool {
		text, _ := os.ReadFile(h.instanceFile(id, "log"))
		return strings.Contains(string(text), "bytes of output dropped")
	})

	// The burst has filled three files, and 2 MiB of this one.
	if n := size(h.instanceFile(id, "log")); n > 5<<20 {
		t.Fatalf("%d bytes were kept at 64 KiB a second", n)
	}
}

func TestOutputCanBeDiscarded(t *testing.T) {
	h := newHost(t)
	client := runnerdtest.Attach(t, h.open())
	for _, discards := range []bool{false, true} {
		spec := runnerdtest.Spec(h.binary, "burst")
		spec.Restart, spec.DiscardsOutput = workload.RestartNever, discards
		id := client.Start("spread.burst", 0, spec)
		client.Await(id, exited)

		want := map[bool]int64{false: 3000000, true: 0}[discards]
		if got := size(h.instanceFile(id, "log")); got != want {
			t.Errorf("with discard_output %t, the log has %d bytes, want %d", discards, got, want)
		}
	}
}

func TestAServiceGivesUpAtItsRestartLimit(t *testing.T) {
	h := newHost(t)
	h.timing.BackoffFirst = 10 * time.Millisecond
	s := h.open()
	client := runnerdtest.Attach(t, s)

	spec := runnerdtest.Spec(h.binary, "exit", "x", "y")
	spec.Restart, spec.RestartLimit = workload.RestartOnFailure, 2
	id := client.Start("spread.task", 0, spec)
	if i := client.Await(id, exited); i.Restarts != 2 || i.ExitCode != 1 || !strings.HasPrefix(i.Reason, "gave up after 3 runs") {
		t.Fatalf("%v", i)
	}

	// A dependency returns, while a new runnerd is in charge.
	s.Close()
	client = runnerdtest.Attach(t, h.open())
	start := runnerdtest.StartOf(t, "spread.task", 0, spec)
	start.ResetBackoff = true
	client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: start}})
	client.Until("three more runs", func() bool { return client.Locked(id).GetState() == exited && client.Locked(id).Restarts == 5 })
}

func TestATaskRunsOnceUntilItIsKnownAsAService(t *testing.T) {
	h := newHost(t)
	h.timing.BackoffFirst = 10 * time.Millisecond
	client := runnerdtest.Attach(t, h.open())

	spec := runnerdtest.Spec(h.binary, "exit", "x", "y")
	spec.Restart, spec.MayBeTask = workload.RestartOnFailure, true
	start := runnerdtest.StartOf(t, "spread.task", 0, spec)
	start.RunsOnce = true
	client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: start}})

	id := runnerdtest.IDOf(start.Id)
	if i := client.Await(id, exited); i.Restarts != 0 || !strings.HasPrefix(i.Reason, "gave up") {
		t.Fatalf("%v", i)
	}

	client.Start("spread.task", 0, spec)
	client.Until("more runs", func() bool { return client.Locked(id).GetRestarts() > 2 })
}
