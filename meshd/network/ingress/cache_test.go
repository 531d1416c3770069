package ingress

import (
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

func TestRoutesAreCachedUntilSomethingChanges(t *testing.T) {
	for name, event := range map[string]func(*testCell){
		"a key":       func(c *testCell) { c.Publish(schema.NetworkKey(1), []byte{1}) },
		"a member":    func(c *testCell) { c.ingress.ClusterChanged() },
		"a suspicion": func(c *testCell) { c.Cells[2].Suspected = true },
		"the time":    func(c *testCell) { c.Run(cacheTime) },
	} {
		c := newCell(t)
		c.Run(settleTime)
		c.ingress.allRoutes()

		c.specs["spread.web"] = routed(workload.Ingress{Host: "new.example.com"})
		if c.ingress.allRoutes()[0].Host != "example.com" {
			t.Fatal("the routes are built without a reason")
		}

		event(c)
		c.Run(publishInterval)
		if c.ingress.allRoutes()[0].Host != "new.example.com" {
			t.Errorf("%s does not renew the routes", name)
		}
	}
}
