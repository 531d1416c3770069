package volumes

import (
	"context"
	"time"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

const (
	// meterInterval is how often a Meter asks the replicas. Most waits end before it first does.
	meterInterval = 2 * time.Second
	// meterTimeout keeps a replica that does not answer from holding up a wait.
	meterTimeout = 3 * time.Second
)

// A Meter measures the data that reaches the replicas of some volumes while a command waits for them.
//
// A volume in use copies data all the time, which must not keep every wait alive. The zero value therefore counts only
// the replicas that lack data, or that are about to serve.
type Meter struct {
	countsCopies bool // count the snapshots that any replica copies, too

	asked    time.Time
	counters map[counter]uint64 // as last read
	bytes    uint64
}

// counter identifies a number that grows while a replica gets data.
type counter struct {
	volume, kind, cell string
	isDevice           bool
}

// Read returns the bytes that the replicas have received or unpacked since the wait began.
func (m *Meter) Read(ctx context.Context, s *client.Session, status *api.Status, volumes []api.VolumeStatus) uint64 {
	if m.counters == nil {
		m.counters = map[counter]uint64{}
		m.asked = time.Now()
	}
	if time.Since(m.asked) < meterInterval {
		return m.bytes
	}

	for _, v := range volumes {
		for _, r := range v.Replicas {
			c := Client{VolumeStatus: v, ctx: ctx, app: s.App, session: s, status: status, stream: api.VolumeStreamList + v.Name}
			m.readReplica(c, r)
		}
	}

	m.asked = time.Now()
	return m.bytes
}

func (m *Meter) readReplica(c Client, r api.VolumeReplica) {
	if c.isSynchronous() && !r.Current {
		m.add(counter{c.Name, c.Replication, r.Cell, true}, r.AllocatedBytes)
	}

	isOwner := r.Cell == c.Owner
	isBehind := !r.HasData || r.Cell == c.MovingTo || (isOwner && !c.Serving)
	if !isBehind && !m.countsCopies {
		return
	}

	ctx, cancel := context.WithTimeout(c.ctx, meterTimeout)
	defer cancel()
	c.ctx = ctx

	// A replica that cannot be asked shows no progress, and the wait reports that in the end.
	_ = c.withCell(r.Cell, func(conn *volumepb.Conn) error {
		request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY, Group: c.Name, Synchronous: c.isSynchronous()}
		reply, err := conn.Call(request, func(*volumepb.Reply) error { return nil })

		// An owner keeps taking snapshots even if no replica copies them.
		if err == nil && (isBehind || !isOwner) {
			m.add(counter{c.Name, c.Replication, r.Cell, false}, reply.Progress)
		}
		return err
	})
}

// add counts the growth of a counter, which begins again when its daemon restarts.
func (m *Meter) add(c counter, value uint64) {
	if last, isKnown := m.counters[c]; isKnown && value > last {
		m.bytes += value - last
	}
	m.counters[c] = value
}
