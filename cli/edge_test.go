package cli_test

import (
	"fmt"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/testenv"
)

func TestUpRefusesANewRouteWithoutAnEdge(t *testing.T) {
	testenv.Full(t)
	const command = "colloid cluster policy add edged 'listen http :80' 'listen https :443'"

	h := newHabits(t, "")
	setEdge := func(exists bool) { h.hosts.Locked(func() { h.hosts.HasNoEdge = !exists }) }
	route := func(version int) {
		h.writeProject(fmt.Sprintf("environment: {V: %d}, x-colloid: {ingress: shop.test port=80 tls=none}", version))
	}

	setEdge(false)
	route(1)
	h.expect("up --dry-run", exit.OK, "warning: no host is an edge", command)
	h.expect("up -d", exit.Failed, "nothing was written", "routes of shop-db", command)

	setEdge(true)
	h.expect("up -d", exit.OK, "shop-db updated")

	// A service that has lost its edge can still be updated.
	setEdge(false)
	route(2)
	h.expect("up -d", exit.OK, "warning: no host is an edge", "shop-db updated")
}
