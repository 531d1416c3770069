// Package volumed is the helper that stores, snapshots and restores the volumes of one cell.
//
// The daemon connects to meshd, checks and audits the requests on each stream, and passes them to the [volume.Driver] of the
// volume's kind: package snapshotvolume or syncvolume. Neither kind imports the other. Both take in data through package archive.
//
// meshd decides which cell owns a volume group and carries the streams between cells. volumed trusts neither meshd nor
// its peers with a path: group names are validated, and package snapshot confines everything else to the group's directory.
package volumed

import (
	"os"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/background"
	"colloid.net/internal/diskbudget"
	"colloid.net/internal/helper"
	"colloid.net/internal/ratelog"
	"colloid.net/internal/version"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/snapshotvolume"
	"colloid.net/volumed/syncvolume"
	"colloid.net/volumed/volume"
)

// Daemon implements helper.Handler.
type Daemon struct {
	host        *volume.Host
	snapshot    *snapshotvolume.Driver
	synchronous *syncvolume.Driver
	streams     atomic.Int32
	transfers   *transfers

	// The rest is guarded by Process.Do.
	sentHost *volumepb.Host
	dials    map[uint64]chan *os.File
	lastDial uint64
}

// Open loads the volumes in the helper's directory and starts to serve shims.
func Open(p *helper.Process) (_ *Daemon, err error) {
	d := &Daemon{dials: map[uint64]chan *os.File{}}
	d.host = volume.NewHost(p, d.dial)
	d.transfers = newTransfers(d.host.Context, d.host.Go, func(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
		return d.driver(q.Synchronous).Serve(conn, q, func(release func()) { release() })
	})

	d.synchronous = syncvolume.New(d.host)
	d.snapshot, err = snapshotvolume.Open(d.host)
	if err != nil {
		d.host.Close()
		return nil, err
	}

	p.Release = d.snapshot.Release
	d.host.OnChange(d.report)
	return d, nil
}

// Close stops all work. Running instances keep their lease.
func (d *Daemon) Close() {
	d.snapshot.Close()
	d.host.Close()
}

func (d *Daemon) drivers() []volume.Driver { return []volume.Driver{d.synchronous, d.snapshot} }

func (d *Daemon) driver(isSynchronous bool) volume.Driver {
	if isSynchronous {
		return d.synchronous
	}
	return d.snapshot
}

// Connected implements helper.Handler.
func (d *Daemon) Connected(s *helper.Session) {
	d.host.Session = s
	d.sentHost = nil
	for _, driver := range d.drivers() {
		driver.Connected()
	}
	d.report()
}

// Disconnected implements helper.Handler.
func (d *Daemon) Disconnected(*helper.Session, error) { d.host.Session = nil }

// Tick implements helper.Handler.
func (d *Daemon) Tick() {
	d.host.RefreshPolicy()
	d.report()
}

// Handle implements helper.Handler.
func (d *Daemon) Handle(s *helper.Session, command *volumepb.Command) error {
	if connect := command.GetConnect(); connect != nil {
		return d.connect(s, connect)
	}

	isSynchronous := command.GetHistory() != nil
	return d.driver(isSynchronous).Handle(s, command)
}

// report sends meshd everything that has changed. The first report on the host tells meshd that the list of volumes is complete.
func (d *Daemon) report() {
	if d.host.Session == nil {
		return
	}

	for _, driver := range d.drivers() {
		if !driver.Report(d.sentHost == nil) {
			return
		}
	}

	host := &volumepb.Host{Software: version.String(), Refusal: volume.Describe(d.snapshot.Refusal()),
		PolicyError: volume.Describe(d.host.PolicyErr()), RoomMib: d.advertisedRoom(),
		CleanupError: volume.Describe(d.host.Process.Cleanups.Err(background.AlarmAfter))}
	if !proto.Equal(host, d.sentHost) && d.host.Session.Send(&volumepb.Event{Body: &volumepb.Event_Host{Host: host}}) {
		d.sentHost = host
	}
}

// advertisedRoom returns the value of volumepb.Host.RoomMib.
func (d *Daemon) advertisedRoom() *uint32 {
	space, err := diskbudget.Measure(d.host.Process.Directory)
	if err != nil {
		ratelog.Warn("cannot measure the free space, so the host reports none", "error", err)
		return nil
	}
	if space.Total == 0 {
		return nil
	}

	room := space.Free - disk.Reserve(space, d.host.Policy().Reserve)
	return new(diskbudget.Advertise(room, d.sentHost.GetRoomMib()))
}
