package sim

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/store/schema"
)

// allowing gives a workload a route with an allow list, or an open route for "".
func allowing(list string) func(*workload.Spec) {
	return func(spec *workload.Spec) {
		spec.Ports = []workload.Port{{Host: 8080, Container: 8080}}
		spec.Ingress = []workload.Ingress{{Host: "a.test", Port: 8080}}
		if list != "" {
			spec.Ingress[0].Rules = []workload.RouteRule{{Name: workload.RuleAllow, Value: list}}
		}
	}
}

// watchAllowList checks for some time that no edge would send requests to an instance of an image under another allow list,
// and in the end that every edge would under this one.
func (s site) watchAllowList(d time.Duration, image, want string) {
	s.t.Helper()
	spec := (&Fault{Key: "spread.web", Replicas: 1, Image: image}).spec()
	allowing("")(spec)
	servesImage := func(e api.RouteEndpoint) bool {
		return e.State != api.EndpointPending && strings.Contains(e.ID, fmt.Sprintf("-%x-", spec.InstanceDigest()))
	}

	var lists []string
	note := func(r cell.Response) {
		var config api.EdgeConfig
		if json.Unmarshal(r.Payload, &config) == nil && slices.ContainsFunc(config.Routes[0].Endpoints, servesImage) {
			lists = append(lists, config.Routes[0].Rules[workload.RuleAllow])
		}
	}

	const interval = 50 * time.Millisecond
	for range d / interval {
		lists = nil
		for _, n := range s.nodes {
			n.Command(cell.Request{Code: api.CodeEdgeSync, Payload: []byte("{}")}, note)
		}

		s.pass(interval)
		if slices.ContainsFunc(lists, func(list string) bool { return list != want }) {
			s.t.Fatalf("%s has the allow lists %q, want %q: %s", image, lists, want, s.describe())
		}
	}

	if len(lists) != len(s.nodes) {
		s.t.Fatalf("%d edges serve %s: %s", len(lists), image, s.describe())
	}
}

func TestFailedUpdateLeavesTheOldVersionGuarded(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const key, office, home = "spread.web", "192.0.2.1", "192.0.2.2"
	s := newSite(t, 3, Machine{})
	s.release(key, "/bin/a", 30*time.Second, allowing(""))

	// The guard is younger than the instance, and than the record of the last good spec.
	s.release(key, "/bin/a", 500*time.Millisecond, allowing(office))
	s.release(key, imageCrashes, 0, allowing(""))
	s.watchAllowList(30*time.Second, "/bin/a", office)

	for i := range uint16(schema.RevisionsMax + 1) {
		s.release(key, imageCrashes, 0, allowing(""), func(spec *workload.Spec) { spec.Ingress[0].HoldSeconds = i + 1 })
	}
	s.watchAllowList(30*time.Second, "/bin/a", office)

	s.release(key, imageCrashes, time.Second, allowing(home))
	s.release(key, imageCrashes, 0, allowing(""))
	s.watchAllowList(30*time.Second, "/bin/a", home)

	s.release(key, "/bin/b", 40*time.Second, allowing(""))
	s.watchAllowList(time.Second, "/bin/b", "")

	s.release(key, "/bin/b", 10*time.Second, allowing(office))
	s.release(key, "/bin/b", time.Second, allowing(""))
	s.watchAllowList(time.Second, "/bin/b", "")
}

func TestAutomaticRollbackKeepsTheNewGuard(t *testing.T) {
	t.Parallel()
	s := newSite(t, 3, Machine{})
	s.release("spread.web", "/bin/a", 30*time.Second, allowing("0.0.0.0/0"))
	s.release("spread.web", imageCrashes, time.Second, allowing("192.0.2.1"), func(spec *workload.Spec) { spec.Update.AutoRollback = true })
	s.watchAllowList(30*time.Second, "/bin/a", "192.0.2.1")
	s.expectState("spread.web", api.WorkloadHeld)
}
