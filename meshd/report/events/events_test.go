package events

import (
	"testing"

	"colloid.net/meshd/store/schema"
)

func TestTheWordingOfAReasonDoesNotShapeItsEvent(t *testing.T) {
	for _, reason := range []string{"exited with code 7", "killed by signal 9"} {
		got := instanceFact(schema.EndpointInstance{State: schema.EndpointExited, Restarts: 1, Reason: reason})
		if got.text != "ended: "+reason {
			t.Errorf("got %q", got.text)
		}
	}
}
