package wasmproxy

import (
	"testing"
)

func TestUnlistedWorkerIsDropped(t *testing.T) {
	r := startDaemon(t)
	one, two := r.connectWorker("wasm.one", 0, 0), r.connectWorker("wasm.two", 1, 0)
	w := r.proxy

	do := func(f func()) {
		done := make(chan struct{})
		r.proxy.config.Post(func() { f(); close(done) })
		<-done
	}

	do(w.BeginListing)
	do(func() { w.Observe(&two.actual) })
	do(w.EndListing)
	w.mutex.Lock()
	defer w.mutex.Unlock()

	if w.byInstance[one.actual.ID] != nil || w.byInstance[two.actual.ID] == nil {
		t.Errorf("%d workers are known", len(w.byInstance))
	}
}
