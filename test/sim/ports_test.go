package sim

import (
	"net/http"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// answerWith sets the status with which a workload's ports answer on all hosts.
func (s site) answerWith(key string, status int) {
	for _, n := range s.nodes {
		n.host.Statuses = map[string]int{key: status}
	}
}

func (s site) expectPorts(key string, want api.PortCheckState) {
	s.t.Helper()
	for _, n := range s.nodes {
		if !n.Up() {
			continue
		}
		if w := n.Workload(key); w.PortCheck == nil || w.PortCheck.State != want {
			s.t.Fatalf("n%d: want ports that are %s, got %+v", n.Index, want, w.PortCheck)
		}
	}
}

func ofShop(w *workload.Spec) { w.Runtime, w.Project = workload.RuntimeOCI, "shop" }

func published(w *workload.Spec) { w.Ports = []workload.Port{{Host: 8080, Container: 80}} }

func startPublishedShop(t *testing.T) site {
	s := newSiteWith(t, Options{Cells: 3, NetworkRange: smallRange}, Machine{})
	s.pass(15 * time.Second)
	s.release("spread.shop-app", "registry.example/app:1", 0, ofShop)
	s.release("spread.shop-proxy", "registry.example/proxy", 30*time.Second, ofShop, published)
	s.expectPorts("spread.shop-proxy", api.PortsPassed)
	return s
}

func TestReleaseFailsIfAnUnchangedProxyAnswersOnlyErrors(t *testing.T) {
	t.Parallel()
	s := startPublishedShop(t)

	s.answerWith("spread.shop-proxy", http.StatusBadGateway)
	s.release("spread.shop-app", "registry.example/app:2", time.Minute, ofShop)
	s.expectPorts("spread.shop-proxy", api.PortsPending)
	s.expectAlarms()

	s.pass(2 * time.Minute)
	s.expectPorts("spread.shop-proxy", api.PortsFailed)
	s.expectAlarms(api.AlarmRouteFailing)
	s.expectImages("spread.shop-app", "registry.example/app:2")

	s.answerWith("spread.shop-proxy", http.StatusUnauthorized)
	s.pass(30 * time.Second)
	s.expectPorts("spread.shop-proxy", api.PortsPassed)
	s.expectAlarms()
}

func TestLaterOutageDoesNotCountAgainstARelease(t *testing.T) {
	t.Parallel()
	s := startPublishedShop(t)

	s.answerWith("spread.shop-proxy", http.StatusBadGateway)
	s.pass(5 * time.Minute)
	s.expectPorts("spread.shop-proxy", api.PortsPassed)
	s.expectAlarms()
}

func TestPortCheckCanBeTurnedOff(t *testing.T) {
	t.Parallel()
	s := startPublishedShop(t)

	s.answerWith("spread.shop-proxy", http.StatusNotFound)
	unchecked := func(w *workload.Spec) { w.Update.SkipsPorts = true }
	s.release("spread.shop-proxy", "registry.example/proxy:2", 5*time.Minute, ofShop, published, unchecked)
	s.expectAlarms()
}
