package daemon

import (
	"testing"

	"colloid.net/ipc/runnerpb"
)

// TestAWorkerThatNoListNamesIsForgotten: a runnerd that has lost count of what is gone lists what there is.
func TestAWorkerThatNoListNamesIsForgotten(t *testing.T) {
	r := startDaemon(t, "epoll")
	one, two := r.connectWorker("wasm.one", 0, 0), r.connectWorker("wasm.two", 1, 0)
	w := &r.daemon.workers
	do := func(f func()) {
		done := make(chan struct{})
		r.daemon.inbox.post(func() { f(); close(done) })
		<-done
	}
	deliver := func(event *runnerpb.Event) {
		do(func() {
			if err := r.daemon.helper.deliver(r.daemon, event); err != nil {
				t.Error(err)
			}
		})
	}
	deliver(&runnerpb.Event{Body: &runnerpb.Event_Hello{Hello: &runnerpb.Hello{Protocol: helperProtocol}}})
	do(func() { w.observe(&two.actual) })
	deliver(&runnerpb.Event{Body: &runnerpb.Event_Listing{Listing: &runnerpb.Listing{Count: 1}}})
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if w.byInstance[one.actual.ID] != nil || w.byInstance[two.actual.ID] == nil {
		t.Errorf("%d workers are known", len(w.byInstance))
	}
}
