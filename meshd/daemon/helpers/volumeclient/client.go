// Package volumeclient connects the volume controller to volumed, and volumed's sockets to streams.
package volumeclient

import (
	"errors"
	"math"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
	"colloid.net/meshd/cell/authority"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/volumes/snapshot"
	"colloid.net/meshd/volumes/synchronous"
	"colloid.net/meshd/workloads"
)

// Client implements helperlink.Client. It belongs to meshd's event loop.
type Client struct {
	Authority  *authority.Controller
	Link       *helperlink.Link
	Controller *snapshot.Driver
	Streams    func() *stream.Mux
	// SyncVolumes decides about the snapshots of synchronous volumes.
	SyncVolumes *synchronous.Driver
	Workloads   *workloads.Orchestrator

	permitted map[*pipe]permit // the streams that may overwrite a volume only because its workloads are held
}

// permit is what the specs of a volume's workloads allowed when a stream was opened.
type permit struct {
	*workloads.RestorePermit
	volume string
}

// Connected implements helperlink.Client.
func (c *Client) Connected() {}

// Retry implements helperlink.Client. The controller repeats its commands by itself.
func (c *Client) Retry() {}

// Disconnected implements helperlink.Client.
func (c *Client) Disconnected() { c.Controller.HelperDisconnected() }

// Event implements helperlink.Client.
func (c *Client) Event(event *volumepb.Event) error {
	switch body := event.Body.(type) {
	case *volumepb.Event_Host:
		var degradations []string
		if body.Host.Refusal != "" {
			degradations = []string{"no new volumes: " + body.Host.Refusal}
		}
		c.Controller.HelperRoom(body.Host.RoomMib)
		c.Controller.HelperListed(body.Host.Refusal, body.Host.PolicyError, body.Host.CleanupError)
		c.Link.Describe(body.Host.Software, degradations)
	case *volumepb.Event_Status:
		if !workload.ValidVolumeGroup(body.Status.Group) {
			return errors.New("invalid volume name")
		}
		c.Controller.HelperStatus(localOf(body.Status))
	case *volumepb.Event_History:
		c.SyncVolumes.HistoryStatus(body.History)
	case *volumepb.Event_Dial:
		c.dial(body.Dial)
	}

	return nil
}

// dial opens a stream for volumed, whose request times out if that fails.
func (c *Client) dial(d *volumepb.Dial) {
	cell := wire.CellID(d.Cell)
	kind, name := wire.StreamVolume, "volume"
	var target string
	if d.Transfer != "" {
		// Any member can claim to have backups, so the receiving cell needs the signature too.
		t, err := api.ParseTransfer(d.Transfer)
		if err != nil || !c.Authority.MayTransfer(t.StreamName(), wire.CellID(t.Owner), cell) {
			return
		}
		kind, name, target = wire.StreamBackup, t.StreamName(), t.Target
	}

	p := newPipe(c.Link)
	s, err := c.Streams().Open(cell, kind, []byte(name), nil, p)
	if err != nil || p.over {
		return
	}

	p.release = c.SyncVolumes.Borrow(target)
	p.connect(s, &volumepb.Connect{Dial: d.Number, Restricted: true})
}

// Accept serves an incoming volume stream.
func (c *Client) Accept(s *stream.Stream) {
	if !c.Link.Connected() {
		s.Reject(stream.ReasonKind)
		return
	}

	p := newPipe(c.Link)
	prefix, group, source := api.SplitVolumeStream(s.Name())
	if prefix != api.VolumeStreamList {
		p.release = c.SyncVolumes.Borrow(group)
	}

	access := &volumepb.Connect{Restricted: prefix == api.VolumeStreamRead || !c.Authority.MayRestore(s.Peer())}
	switch prefix {
	case api.VolumeStreamRead:
		access.Readable = c.Authority.SignedTransfer(group, s.Peer())
	case api.VolumeStreamList, api.VolumeStreamCopy:
		access.Scope = &volumepb.Scope{Group: group, ReadOnly: true, PresentOnly: prefix == api.VolumeStreamCopy}
	case api.VolumeStreamOwn:
		access.Scope = &volumepb.Scope{Group: group, Source: source}
		if access.Restricted {
			c.grantPermit(p, access.Scope)
		}
	}

	p.connect(s, access)
	s.Accept(p)
}

// grantPermit lets a stream restore the snapshot that a hold names. The hold is in a signed spec, so that is the wish of
// someone who may change the workload, whoever has opened the stream.
func (c *Client) grantPermit(p *pipe, scope *volumepb.Scope) {
	granted := c.Workloads.PermitOf(scope.Group)
	if granted == nil {
		return
	}

	scope.Snapshot = granted.Snapshot[:]
	scope.Project = granted.Project
	scope.Directories = granted.Directories
	if c.permitted == nil {
		c.permitted = map[*pipe]permit{}
	}
	c.permitted[p] = permit{granted, scope.Group}

	returnVolume := p.release
	p.release = func() {
		returnVolume()
		delete(c.permitted, p)
	}
}

// SpecChanged ends the streams whose permits have ended, which cancels their requests. Otherwise a stream could be kept
// until the workloads have written again.
func (c *Client) SpecChanged(string) {
	for p, granted := range c.permitted {
		present := c.Workloads.PermitOf(granted.volume)
		if present == nil || present.Run != granted.Run || present.Snapshot != granted.Snapshot {
			p.reset()
		}
	}
}

func localOf(s *volumepb.Status) snapshot.Local {
	l := snapshot.Local{Group: s.Group, State: string(s.State), Open: s.Open, Served: s.Served, Captured: s.Captured,
		Absent: s.Absent, Staged: s.Staged, Used: s.Used, Replacing: s.Replacing, Damaged: s.Damaged,
		Pristine: s.Pristine, Closing: s.Closing, Strained: s.Strained, AtRest: s.AtRest,
		Branches: uint16(min(s.Branches, math.MaxUint16)), Problem: s.Problem, Lease: clock.Instant(s.Lease)}
	if h := s.Head; h != nil {
		l.Head = snapshot.Snapshot{Time: h.Time, Bytes: h.Bytes, Used: h.Used}
		l.Head.Epoch, l.Head.Owner, l.Head.Number = h.Epoch, wire.CellID(h.Cell), h.Number
		copy(l.Head.ID[:], h.Id)
	}

	return l
}

// Desire sends a command of the controller. Instants are CLOCK_BOOTTIME on both sides.
func (c *Client) Desire(d snapshot.Desired) {
	m := &volumepb.Desired{Group: d.Group, Role: volumepb.Role(d.Role), State: []byte(d.State), Lease: int64(d.Lease),
		Epoch: d.Epoch, Owner: uint64(d.Owner), Create: d.Create, Target: d.Target[:], Stage: d.Stage,
		Source: uint64(d.Source), Request: d.Request, Committed: d.Committed[:], Protect: c.Authority.Active()}
	for _, id := range d.Replicas {
		if id != 0 {
			m.Peers = append(m.Peers, uint64(id))
		}
	}

	if s := d.Settings; s != nil {
		m.EverySeconds, m.Keep, m.FreezeMilliseconds, m.Limits = s.EverySeconds, s.Keep, s.FreezeMilliseconds, s.Limits
		m.HistoryHours = s.HistoryHours
	}

	c.Link.Send(&volumepb.Command{Body: &volumepb.Command_Desired{Desired: m}})
}

// History sends a command of the controller of synchronous volumes, and reports whether it could.
func (c *Client) History(h *volumepb.History) bool {
	return c.Link.Send(&volumepb.Command{Body: &volumepb.Command_History{History: h}})
}
