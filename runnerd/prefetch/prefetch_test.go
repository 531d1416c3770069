package prefetch

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/policy"
)

type idleHost struct {
	Host
	posted chan func()
}

func (h idleHost) Post(call func())              { h.posted <- call }
func (idleHost) Busy() bool                      { return false }
func (idleHost) Check(*workload.Spec) error      { return nil }
func (idleHost) Instances() []backend.InstanceID { return nil }

// stallingBackend never finishes the image of slot 0.
type stallingBackend struct{ backend.Backend }

func (stallingBackend) Prefetch(ctx context.Context, job *backend.Job, _ []backend.InstanceID) error {
	if job.ID.Slot == 0 {
		<-ctx.Done()
	}
	return nil
}

func TestStalledImageDoesNotHoldUpItsLane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := idleHost{posted: make(chan func(), 8)}
		q := New(host, nil)
		defer q.Close()

		q.Connected()
		spec := &workload.Spec{Runtime: workload.RuntimeOCI}
		permit := policy.Permit{Image: "web"}
		for slot := range uint16(2) {
			q.Add(audit.Source{}, &backend.Job{ID: backend.InstanceID{Slot: slot}, Spec: spec, Permit: permit, Backend: stallingBackend{}})
		}

		for len(q.answers) == 0 {
			select {
			case call := <-host.posted:
				call()
			case <-time.After(time.Minute):
				t.Fatal("the second image still waits")
			}
		}
	})
}
