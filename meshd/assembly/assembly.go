// Package assembly builds a cell with all of its controllers, so that meshd and the simulator run the same code.
package assembly

import (
	"net/netip"

	"colloid.net/meshd/body"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/events"
	"colloid.net/meshd/ingress"
	"colloid.net/meshd/names"
	"colloid.net/meshd/network"
	"colloid.net/meshd/observer"
	"colloid.net/meshd/orchestrator"
	"colloid.net/meshd/restart"
	"colloid.net/meshd/vip"
	"colloid.net/meshd/volume"
	"colloid.net/meshd/watch"
	"colloid.net/meshd/wire"
)

// Config holds the cell's configuration and each controller's connection to its helper.
type Config struct {
	Cell         cell.Config
	Bodies       body.Config
	Restarts     restart.Config
	Orchestrator orchestrator.Config
	Volumes      volume.Config // without Desire, volumes are not replicated
	Network      network.Config
	VIPs         vip.Config
	Outbox       observer.Outbox
}

// Assembly is a cell and its controllers. Drivers call a controller only inside Cell.Do.
type Assembly struct {
	Cell         *cell.Cell
	Bodies       *body.Store
	Restarts     *restart.Controller
	Orchestrator *orchestrator.Orchestrator
	Volumes      *volume.Controller
	Network      *network.Controller
	VIPs         *vip.Controller
	Observer     *observer.Controller
}

// New builds the cell and registers the controllers. The caller starts the cell.
func New(config Config) *Assembly {
	a := &Assembly{Cell: cell.New(config.Cell)}
	a.Bodies = body.New(a.Cell.Host(), config.Bodies)
	a.Cell.Register(a.Bodies.Registration())
	a.Cell.Keyring().Secrets = a.Bodies.Secrets
	a.Cell.Serve(wire.StreamBody, a.Bodies.Serve)
	a.Orchestrator = orchestrator.New(a.Cell.Host(), a.Bodies, config.Orchestrator)
	workloads := a.Orchestrator.Registration()
	if config.Volumes.Desire != nil {
		a.Volumes = volume.New(a.Cell.Host(), a.Orchestrator, config.Volumes)
		a.Orchestrator.SetVolumes(a.Volumes)
		a.Cell.Register(a.Volumes.Registration())
		workloads.Evacuator = a.Volumes.Evacuator(workloads.Evacuator)
		config.Restarts.Prepared = a.Volumes.PreparedForRestart
	}
	a.Restarts = restart.New(a.Cell.Host(), config.Restarts)
	a.Cell.Register(a.Restarts.Registration())
	a.Cell.Register(workloads)
	a.Network = network.New(a.Cell.Host(), cell.Paths{Cell: a.Cell}, a.Orchestrator, config.Network)
	a.VIPs = vip.New(a.Cell.Host(), a.Orchestrator, a.Network, config.VIPs)
	a.Cell.Register(ingress.New(a.Cell.Host(), a.Orchestrator, a.Network, a.Bodies).Registration())
	a.Cell.Register(a.VIPs.Registration())
	a.Cell.Register(a.Network.Registration())
	a.Observer = observer.New(a.Cell.Host(), config.Outbox)
	a.Cell.Register(a.Observer.Registration())
	a.Cell.Register(events.New(a.Cell.Host()).Registration())
	a.Cell.Register(watch.New(a.Cell.Host()).Registration())
	return a
}

// Names returns the DNS table for this cell's containers, whose default gateways are given.
func (a *Assembly) Names(gateways []netip.Addr) *names.Table {
	if table := a.Network.Names(); table != nil {
		return table
	}
	return names.NewTable(a.Orchestrator.Names(gateways))
}
