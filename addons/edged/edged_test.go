package edged

import (
	"testing"

	"colloid.net/ipc/api"
)

// Under a broken policy, the open wildcard would otherwise get the requests of a new route with a guard.
func TestHostBelowAWildcardIsNotNew(t *testing.T) {
	routes := []api.Route{{Host: "*.a.test"}, {Host: "b.test"}}
	for host, want := range map[string]bool{"admin.a.test": true, "b.test": true, "a.test": false, "admin.b.test": false} {
		if servesHost(routes, host) != want {
			t.Errorf("%s: want %v", host, want)
		}
	}
}
