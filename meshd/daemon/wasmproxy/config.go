// Package wasmproxy routes invocations to Wasm workers on this or another cell, and serves the workers' key-value
// and stream requests.
package wasmproxy

import (
	"log/slog"

	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/daemon/helpers/runnerclient"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/workloads"
	"colloid.net/meshd/workloads/runstate"
)

// Config connects a Proxy to the rest of meshd. Cell, Workloads and Runner are used only on the event loop.
type Config struct {
	Cell      *cell.Cell
	Workloads *workloads.Orchestrator
	Runner    *runnerclient.Client
	Post      func(func()) // queues a function for the event loop
	Now       func() clock.Instant
	Stopped   <-chan struct{} // closed when the event loop has stopped
	Log       *slog.Logger
}

// Bind initializes the proxy and makes it serve invocations from other cells.
func (w *Proxy) Bind(config Config) {
	w.config, w.hosts = config, config.Workloads.Hosts
	w.projectOf = func(name string) string {
		if _, spec := config.Workloads.Named(name); spec != nil {
			return spec.Project
		}
		return ""
	}

	w.byInstance, w.accounts = map[runstate.InstanceID]*worker{}, map[string]*account{}
	config.Cell.Serve(wire.StreamInvoke, w.serveForwarded)
}
