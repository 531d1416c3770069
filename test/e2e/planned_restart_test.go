package e2e

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/service"
	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
)

func TestSlowPlannedRestartKeepsAStatefulWorkloadServing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := &volumeFixture{fixture: start(t, 3)}
	f.applyCounter()
	f.countTo(1)
	f.volume(0, "snapshot")
	f.served(f.Running(), "ok")
	owner, before := f.owner, fmt.Sprint(f.owner.Running("hello"))

	// A suspended launcher does not start the daemons again.
	_, err := owner.SignalProgram("colloid", unix.SIGSTOP)
	f.must(err)
	defer owner.Resume()

	for _, name := range []string{"volumed", "meshd"} {
		_, err := owner.SignalProgram(name, service.RestartSignal)
		f.must(err)
		f.wait(name+" to exit", func(context.Context) error {
			if len(owner.Running(name)) > 0 {
				return errors.New("it is still running")
			}
			return nil
		})
	}

	time.Sleep(2 * workload.LeaseFor(workload.FailoverAfterMin))
	if len(owner.Running("meshd")) > 0 {
		t.Fatal("meshd was started too early")
	}

	f.expectCount(1)
	f.awaitOutput(f.others()[0], "is restarting", "status")

	owner.Resume()
	f.awaitOutput(owner, "committed", "volume", "snapshot", "db")
	if f.served(f.Running(), "ok"); f.owner != owner || fmt.Sprint(owner.Running("hello")) != before {
		t.Error("the workload moved or was restarted")
	}
}
