package events

import (
	"slices"
	"testing"

	"colloid.net/meshd/controller/controllertest"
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

func TestTheEventOfEachCellNamesItsWorkloads(t *testing.T) {
	host := controllertest.New(1, 2, 3)
	log := New(host, Saved{}, nil)
	host.Register(log.Registration())
	for _, key := range []string{
		schema.EndpointKey(2, "spread.web", 0), schema.EndpointKey(2, "spread.web", 1), schema.EndpointKey(2, "stateful.db", 0),
		schema.EndpointKey(3, "spread.blog", 0),
	} {
		log.facts[key] = []fact{{text: "ready"}}
	}

	host.Cells[2].State = schema.Dead
	host.Cells[3].State = schema.Dead
	log.ClusterChanged()
	log.Tick()

	var got [][]string
	for _, entry := range log.Since(0) {
		got = append(got, entry.Hosted)
	}
	if want := [][]string{nil, {"db", "web"}, {"blog"}}; !slices.EqualFunc(got, want, slices.Equal) {
		t.Errorf("got %q, want %q", got, want)
	}
}
