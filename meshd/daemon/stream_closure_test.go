package daemon

import (
	"strings"
	"testing"

	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/store/schema"
)

func TestADeadHostIsNotSaidToRefuse(t *testing.T) {
	peer := new(overlay.Member)
	if got := describeClosure(stream.ReasonRefused, peer); got != "refused" {
		t.Errorf("a live host: got %q", got)
	}

	peer.MemberState = schema.Dead
	if got := describeClosure(stream.ReasonRefused, peer); !strings.Contains(got, "is down") {
		t.Errorf("a dead host: got %q", got)
	}
}
