package runnerd_test

import (
	"os"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/runnerdtest"
)

// A service is restarted without an exit code, which would fail its update. A job is left to run.
func TestFailingHealthCheckRestartsOnlyAService(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.timing.Liveness = 300 * time.Millisecond
	client := runnerdtest.Attach(t, h.open())

	startSick := func(key string, isJob bool) func() *runnerpb.Instance {
		port := testenv.UnusedAddress(t).Port()
		spec := runnerdtest.Spec(h.binary, "listen")
		spec.Job = isJob
		spec.Restart = workload.RestartOnFailure
		spec.Ports = []workload.Port{{Host: port, Container: port}}
		spec.Health = workload.Health{Kind: workload.HealthHTTP, Port: port, Path: "/", IntervalMillisecond: 100}
		id := client.Start(key, 0, spec)
		client.Await(id, ready)

		if err := os.WriteFile(h.instanceFile(id, "scratch/sick"), nil, 0o600); err != nil {
			t.Fatal(err)
		}

		return func() *runnerpb.Instance { return client.Locked(id) }
	}

	// The job fails its check first, so it would also be restarted first.
	job := startSick("job.migrate", true)
	client.Until("the job's check to fail", func() bool { return job().GetState() == unready })
	service := startSick("spread.web", false)

	var jobRestarts uint32
	var exitCode int32
	client.Until("the restart of the service", func() bool {
		jobRestarts = job().GetRestarts()
		exitCode = service().GetExitCode()
		return service().GetRestarts() > 0
	})

	if exitCode != -1 {
		t.Errorf("the service has the exit code %d, want -1", exitCode)
	}
	if jobRestarts != 0 {
		t.Errorf("the job was restarted %d times", jobRestarts)
	}
}
