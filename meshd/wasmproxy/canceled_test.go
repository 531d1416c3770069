package wasmproxy

import (
	"context"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
)

// An invocation whose client's server closes while the reactor is busy ends at once, and does not look at what the
// reactor fills in for it later. The race detector is the judge of the second.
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
	time.Sleep(100 * time.Millisecond) // until the reactor has done what was posted, for the same reason
}
