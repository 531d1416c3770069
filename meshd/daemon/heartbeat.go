package daemon

import (
	"time"

	"colloid.net/ipc/runnerpb"
)

// A hung helper keeps its connection open, so meshd sends a heartbeat every helperInterval. The helper is unresponsive
// after helperMissed consecutive checks with an unacknowledged command. Counting checks instead of elapsed time avoids
// false alarms after the host is suspended.
const (
	helperInterval = 5 * time.Second
	helperMissed   = 2
)

// watchHelper sends heartbeats to runnerd until the daemon stops.
func (d *Daemon) watchHelper() {
	ticker := time.NewTicker(helperInterval)
	defer ticker.Stop()
	for {
		select {
		case <-d.stopped:
			return
		case <-ticker.C:
			d.inbox.post(func() { d.helper.look(d) })
			for _, link := range d.links {
				d.inbox.post(link.Heartbeat)
			}
		}
	}
}

// look counts a missed acknowledgment, or sends a heartbeat if none is outstanding.
func (h *helper) look(d *Daemon) {
	if h.link == nil || !h.takesHost {
		return // a helper of another version does not acknowledge
	}
	if link := h.link; !h.asked.IsZero() {
		h.drain(d, link) // the answer may be here already
		if h.link != link {
			return
		}
	}
	if h.asked.IsZero() {
		h.tellHost()
		return
	}
	if h.missed++; h.missed >= helperMissed {
		d.cell.Do(d.reactor.Now(), func() { d.assembly.Orchestrator.HelperSilent(time.Since(h.asked)) })
	}
}

// acknowledged records that the helper has processed all commands up to sequence.
func (h *helper) acknowledged(d *Daemon, sequence uint64) {
	if sequence > h.sequence {
		return // never sent; ignore it
	}
	silent := h.missed >= helperMissed
	h.missed, h.asked = 0, time.Time{}
	if sequence < h.sequence {
		h.asked = time.Now() // making progress, with more outstanding
	}
	if silent {
		d.cell.Do(d.reactor.Now(), func() { d.assembly.Orchestrator.HelperAnswers() })
	}
}

// tellHost sends runnerd the address of this cell's endpoints.
func (h *helper) tellHost() {
	if h.link != nil && h.takesHost {
		h.command(&runnerpb.Command{Body: &runnerpb.Command_Host{Host: &runnerpb.Host{Address: h.address}}})
	}
}
