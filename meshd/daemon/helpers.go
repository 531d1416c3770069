package daemon

import (
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"colloid.net/internal/idle"
	"colloid.net/ipc/launch"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"colloid.net/meshd/daemon/helpers/runnerclient"
	"colloid.net/meshd/daemon/wasmproxy"
)

// bindHelpers gives each helper's link its client. It runs once, after the cell is built.
func (d *Daemon) bindHelpers() {
	d.bindVolumes()
	d.bindBackups()
	d.runner.TrustStore = d.cell.Authority().TrustStore
	d.runner.DigestKey = func(workload string) []byte { return cell.DigestKey(d.cell, workload) }
	d.runner.MeshPort = d.reactor.LocalAddress().Port()
	d.bpfd.Link, d.bpfd.Network = d.link("bpfd"), d.assembly.Network
	d.bpfd.Link.OnIdle = d.bpfd.Confirm
	helperlink.Bind(d.bpfd.Link, "the cluster network", &d.bpfd)
	d.gwd.Link, d.gwd.VIPs, d.bpfd.VIPs = d.link("gwd"), d.assembly.VIPs, d.assembly.VIPs
	helperlink.Bind(d.gwd.Link, "VIPs", &d.gwd)
}

// link returns the link to the named helper. Call it only while the daemon is being opened.
func (d *Daemon) link(name string) *helperlink.Link {
	if d.links[name] == nil {
		d.links[name] = helperlink.New(name, loop{d}, d.log)
		d.links[name].OnRestart = func(proceed func()) { d.assembly.Restarts.Helper(proceed) }
	}
	return d.links[name]
}

// loop lets other packages run functions on the reactor goroutine.
type loop struct{ d *Daemon }

func (l loop) Post(f func())                           { l.d.inbox.post(f) }
func (l loop) Do(f func())                             { l.d.cell.Do(l.d.reactor.Now(), f) }
func (l loop) WatchEventfd(fd int, ready func()) error { return l.d.reactor.WatchEventfd(fd, ready) }
func (l loop) Unwatch(fd int)                          { l.d.reactor.Unwatch(fd) }

func (l loop) SetHelper(name string, state controller.HelperState) {
	if name == runnerclient.Name { // the orchestrator reports on runnerd, along with the instances it affects
		l.d.runner.SetUnresponsive(state.Unresponsive)
		return
	}
	state.Expected = slices.Contains(l.d.options.Helpers, name)
	l.d.cell.SetHelper(name, state)
}

// serveSupply receives helper connections from the launcher until it exits.
func (d *Daemon) serveSupply() {
	for {
		name, connection, err := d.supply.Next()
		switch {
		case errors.Is(err, launch.ErrMalformed):
			d.log.Warn("bad message from the launcher", "error", err)
			continue
		case errors.Is(err, io.EOF):
			d.log.Info("the launcher exited; stopping")
			d.stop(nil)
			return
		case err != nil:
			return // closed by us
		}

		d.connect(name, connection)
	}
}

// programEnded forwards a launcher exit notice to the cell.
func (d *Daemon) programEnded(n launch.Notice) {
	notice := cell.ProgramNotice{Program: n.Program, Exits: n.Exits, Window: time.Duration(n.WindowSeconds) * time.Second,
		Ago: time.Duration(n.AgoSeconds) * time.Second, Reason: n.Reason, Down: n.Down}
	d.inbox.post(func() { d.cell.ProgramEnded(d.reactor.Now(), notice) })
}

func (d *Daemon) connect(name string, connection *net.UnixConn) {
	if link := d.links[name]; link != nil {
		go link.Serve(connection)
		return
	}
	d.log.Warn("ignoring an unknown helper", "helper", name)
	connection.Close()
}

// watchHelpers sends heartbeats until the daemon stops.
func (d *Daemon) watchHelpers() {
	for {
		select {
		case <-d.stopped:
			return
		case <-idle.Next(helperlink.HeartbeatInterval):
			for _, link := range d.links {
				d.inbox.post(link.Heartbeat)
			}
		}
	}
}

// bindRunner connects runnerd's events to the orchestrator and to the services that use its descriptors.
func (d *Daemon) bindRunner() {
	d.wasm.Bind(wasmproxy.Config{
		Cell: d.cell, Workloads: d.assembly.Orchestrator, Runner: d.runner,
		Post: d.inbox.post, Now: d.reactor.Now, Stopped: d.stopped, Log: d.log,
	})

	d.runner.Bind(d.assembly.Orchestrator, runnerclient.Observers{
		BeginListing: d.wasm.BeginListing, Instance: d.wasm.Observe, EndListing: d.wasm.EndListing,
		BlobRequest: d.blobs.wanted, Network: d.names.network,
		Hello: d.assembly.Images.HelperHello, KeptImages: d.assembly.Images.HelperKept, ImagesInUse: d.assembly.ImagesInUse,
		Fetches: d.assembly.Images.HelperFetches,
		Disconnected: func() {
			d.blobs.helperGone()
			d.names.detached()
		},
	})
}

// Wasm returns the daemon's Wasm proxy.
func (d *Daemon) Wasm() *wasmproxy.Proxy { return &d.wasm }
