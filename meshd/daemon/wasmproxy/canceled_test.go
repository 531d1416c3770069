package wasmproxy

import (
	"context"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
)

// A cancelled invocation returns at once and does not read results that the reactor writes later. The race detector
// checks the latter.
func TestACanceledInvocationLeavesTheReactorAlone(t *testing.T) {
	r := startDaemon(t)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	begun := make(chan struct{})
	r.proxy.config.Post(func() {
		close(begun)
		time.Sleep(50 * time.Millisecond) // no channel: it would order the accesses, and so hide the race
	})

	<-begun
	response := r.proxy.Invoke(ctx, invoke.AppendCall(nil, "w", &invoke.Invocation{Function: "f"}))
	if response.Errno != api.ErrorBusy || !strings.Contains(response.Text, "stopping") {
		t.Errorf("%+v", response)
	}

	time.Sleep(100 * time.Millisecond) // let the reactor run, again without synchronizing
}
