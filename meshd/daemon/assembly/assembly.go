// Package assembly builds a cell with all of its controllers, so that meshd and the simulator run the same code.
package assembly

import (
	"net/netip"

	"colloid.net/internal/trust"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/cell/labels"
	"colloid.net/meshd/cell/restart"
	"colloid.net/meshd/daemon/apiserver/watch"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/network"
	"colloid.net/meshd/network/dns"
	"colloid.net/meshd/network/ingress"
	"colloid.net/meshd/network/vip"
	"colloid.net/meshd/report/events"
	"colloid.net/meshd/report/health"
	"colloid.net/meshd/report/notify"
	"colloid.net/meshd/report/observer"
	"colloid.net/meshd/volumes"
	"colloid.net/meshd/volumes/backups"
	"colloid.net/meshd/volumes/snapshot"
	"colloid.net/meshd/volumes/synchronous"
	"colloid.net/meshd/workloads"
	"colloid.net/meshd/workloads/blobs"
	"colloid.net/meshd/workloads/pushed"
	"colloid.net/meshd/workloads/releases"
)

// Config holds the cell's configuration and each controller's connection to its helper.
type Config struct {
	Cell         cell.Config
	Bodies       blobs.Config
	Restarts     restart.Config
	Orchestrator workloads.Config
	Volumes      snapshot.Config
	SyncVolumes  synchronous.Config
	Network      network.Config
	VIPs         vip.Config
	Images       pushed.Config
	Outbox       observer.Outbox
	Events       events.Saved
}

// Assembly is a cell and its controllers. Drivers call a controller only inside Cell.Do.
type Assembly struct {
	Cell            *cell.Cell
	Bodies          *blobs.Store
	Restarts        *restart.Controller
	Orchestrator    *workloads.Orchestrator
	Volumes         *volumes.Controller
	SnapshotVolumes *snapshot.Driver
	SyncVolumes     *synchronous.Driver
	Network         *network.Controller
	VIPs            *vip.Controller
	Releases        *releases.Controller
	Images          *pushed.Controller
	Observer        *observer.Controller
	Events          *events.Log
}

// New builds the cell and registers the controllers. The caller starts the cell.
func New(config Config) *Assembly {
	config.Cell.LastAlive = config.Events.Until
	a := new(Assembly)
	config.Cell.Authority.Signed = func(s *trust.Statement, signer string) { a.Events.Signed(s, signer) }
	a.Cell = cell.New(config.Cell)
	a.Bodies = blobs.New(a.Cell.Host(), config.Bodies)
	a.Cell.Register(a.Bodies.Registration())
	a.Cell.Membership().Secrets = a.Bodies.Secrets
	a.Cell.Serve(wire.StreamBody, a.Bodies.Serve)
	a.Orchestrator = workloads.New(a.Cell.Host(), a.Bodies, config.Orchestrator)
	workloads := a.Orchestrator.Registration()

	a.Network = network.New(a.Cell.Host(), cell.Paths{Cell: a.Cell}, a.Orchestrator, config.Network)

	backupReports := backups.New(a.Cell.Host(), a.Bodies)
	config.SyncVolumes.BackedUpSince = backupReports.BackedUpSince
	config.SyncVolumes.Network = a.Network
	a.Volumes = volumes.New(a.Cell.Host(), a.Orchestrator)
	a.SnapshotVolumes = snapshot.New(a.Cell.Host(), a.Volumes, config.Volumes)
	a.SyncVolumes = synchronous.New(a.Cell.Host(), a.Volumes, config.SyncVolumes)
	a.Volumes.Attach(a.SnapshotVolumes, a.SyncVolumes)
	a.Cell.Register(a.Volumes.Registration())

	a.Orchestrator.SetVolumes(a.Volumes)
	workloads.Evacuator = a.Volumes.Evacuator(workloads.Evacuator)
	config.Restarts.Prepared = a.SnapshotVolumes.PreparedForRestart

	a.Restarts = restart.New(a.Cell.Host(), config.Restarts)
	a.Cell.Register(a.Restarts.Registration())
	a.Cell.Register(workloads)
	config.VIPs.CastingVotes = a.SyncVolumes.CastingVotes
	a.VIPs = vip.New(a.Cell.Host(), a.Orchestrator, a.Network, config.VIPs)
	edges := ingress.New(a.Cell.Host(), a.Orchestrator, a.Network, a.Bodies)
	a.Orchestrator.SetEdges(edges)
	a.Cell.Register(edges.Registration())
	a.Cell.Serve(wire.StreamTraffic, edges.ServeTraffic)
	a.Cell.Register(a.VIPs.Registration())
	a.Cell.Register(a.Network.Registration())
	a.Observer = observer.New(a.Cell.Host(), config.Outbox)
	a.Cell.Register(a.Observer.Registration())
	a.Cell.Register(backupReports.Registration())
	a.registerReleases(config.Images)
	a.Cell.Register(labels.New(a.Cell.Host()).Registration())
	a.Events = events.New(a.Cell.Host(), config.Events, edges.Sites)
	a.Cell.Register(a.Events.Registration())

	alarms := health.New(a.Cell.Host(), health.Config{
		Status: cell.StatusPages(a.Cell), Exempt: a.Orchestrator.ExemptRehearsals, Changed: a.Events.AlarmChanged,
	})
	a.Cell.Register(notify.New(a.Cell.Host(), alarms).Registration())
	a.Cell.Register(alarms.Registration())
	a.Cell.Register(watch.New(a.Cell.Host()).Registration())
	return a
}

// Names returns the DNS table for this cell's containers, whose default gateways are given.
func (a *Assembly) Names(gateways []netip.Addr) *dns.Table {
	if table := a.Network.Names(); table != nil {
		return table
	}
	return dns.NewTable(a.Orchestrator.Names(gateways))
}
