package shim

import (
	"os"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// PostgreSQL as PID 1 takes any child that a signal has killed for a crashed backend, and drops all its clients.
func TestExecLeavesNoOrphanToTheService(t *testing.T) {
	t.Parallel()
	b := newBox(t) // its PID 1 reaps nothing, so an orphan would stay visible
	if err := b.start(); err != nil {
		t.Fatal(err)
	}

	ps := func() string {
		b.config.Arguments = []string{"ps", "-o", "ppid,args"}
		code, output, err := Run(b.config, nil, time.Minute)
		if code != 0 || err != nil {
			t.Fatalf("ps: %d, %v: %s", code, err, output)
		}
		if strings.Contains(output, " 1 ") {
			t.Fatalf("PID 1 has got a child:\n%s", output)
		}
		return output
	}

	for _, script := range []string{
		"sleep $((700+77)) | cat",         // like a health check that times out
		"set -m; sleep $((700+77)); true", // a job of an interactive shell
	} {
		master, slave := testenv.Terminal(t)
		b.config.Arguments = []string{"sh", "-c", script}
		session, err := Start(b.config, nil, [3]*os.File{slave, slave, slave}, true)
		if err != nil {
			t.Fatal(err)
		}

		testenv.Eventually(t, "the child", func() bool { return strings.Contains(ps(), "sleep 777") })
		session.Close()
		master.Close()
		testenv.Eventually(t, "only the service, ps and its reaper", func() bool { return strings.Count(ps(), "\n") == 4 })
	}

	// A daemon outlives its command, and delays neither the exit code nor later commands.
	b.config.Arguments = []string{"sh", "-c", "(setsid sh -c 'exec sleep 888 >/dev/null 2>&1' &) | cat; exit 3"}
	if code, output, err := Run(b.config, nil, time.Minute); code != 3 || !strings.Contains(ps(), "sleep 888") {
		t.Errorf("exit code %d, %v: %s\n%s", code, err, output, ps())
	}
}

func TestContainerCannotInspectAReaper(t *testing.T) {
	t.Parallel()
	b := newBox(t)
	if err := b.start(); err != nil {
		t.Fatal(err)
	}

	b.config.Arguments = []string{"sh", "-c", `cd /proc/$PPID && grep -q reaper cmdline || exit 1
		for name in exe environ mem; do (: <$name) 2>/dev/null && echo $name; done
		readlink fd/3; true`}
	if code, output, err := Run(b.config, nil, time.Minute); code != 0 || err != nil || output != "" {
		t.Errorf("exit code %d, %v; the container reaches %q", code, err, output)
	}
}
