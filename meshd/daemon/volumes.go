package daemon

import (
	"time"

	"colloid.net/meshd/daemon/helpers/blockclient"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"colloid.net/meshd/daemon/helpers/volumeclient"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes/snapshot"
	"colloid.net/meshd/volumes/synchronous"
)

func (d *Daemon) bindVolumes() {
	d.volumes = volumeclient.Client{Link: d.link(snapshot.HelperName), Controller: d.assembly.SnapshotVolumes, Streams: d.cell.Streams,
		Authority: d.cell.Authority(), SyncVolumes: d.assembly.SyncVolumes, Workloads: d.assembly.Orchestrator}
	d.assembly.Orchestrator.WatchSpecs(d.volumes.SpecChanged)
	helperlink.Bind(d.volumes.Link, "volumes", &d.volumes)
	d.Serve(wire.StreamVolume, d.volumes.Accept)
	d.blockd = blockclient.Client{Link: d.link(synchronous.HelperName), Controller: d.assembly.SyncVolumes}
	helperlink.Bind(d.blockd.Link, "synchronous volumes", &d.blockd)
}

// shutDown stops the daemon after telling the replicas of its volumes that this is not a failure.
func (d *Daemon) shutDown() {
	const sendTime = 50 * time.Millisecond
	timer := time.AfterFunc(time.Second, func() { d.stop(nil) })
	d.volumes.Link.Post(func() {
		if d.assembly.SnapshotVolumes.Shutdown() {
			timer.Reset(sendTime)
		} else {
			timer.Reset(0)
		}
	})
}
