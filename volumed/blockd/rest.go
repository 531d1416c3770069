package blockd

import (
	"time"

	"colloid.net/internal/idle"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
)

// restInterval is how often a resting volume looks after its files.
const restInterval = 10 * time.Second

// volumeRest is what a volume needs to rest; see replica.Heartbeat. The volume's mutex guards it.
type volumeRest struct {
	notBefore time.Time
	rooms     map[uint64]uint32 // the last known free space of each member's host, in MiB
}

// mayRest reports whether the volume needs no further tick. The caller holds the mutex.
func (v *volume) mayRest() bool {
	isQuiet := time.Since(v.active) > idleAfter && time.Now().After(v.rest.notBefore)
	if !isQuiet || v.replica == nil || v.failure != nil || !v.replica.Rest.IsPossible() {
		return false
	}

	want := v.want.Load()
	if want.GetTransfer() != 0 || want.GetRequestHandover() || want.GetAction() == blockpb.Action_ACTION_DELETE {
		return false
	}
	if m := v.mount; m != nil {
		return m.report.Mounted && !m.closing && !m.aborted
	}
	return !want.GetMount() || !v.last.Leading
}

// wakeUp ends the rest of the volume for a while. The caller holds the mutex.
func (v *volume) wakeUp() {
	v.rest.notBefore = time.Now().Add(2 * idleAfter) // long enough to ask for offers, and to pass them on
	signal(v.wake)
}

// noteRoom wakes a leader if the free space of a member's host has changed, or is too low to show changes.
func (v *volume) noteRoom(member uint64, mib uint32) {
	if v.rest.rooms == nil {
		v.rest.rooms = map[uint64]uint32{}
	}
	if mib == 0 || v.rest.rooms[member] != mib {
		v.rest.rooms[member] = mib
		v.wakeUp()
	}
}

// beat sends each other host one heartbeat for all resting volumes, at the instants when those would tick.
func (d *Daemon) beat() {
	timer := time.NewTimer(0)
	for {
		select {
		case <-timer.C:
		case <-d.ctx.Done():
			return
		}

		d.sendHeartbeats(d.allVolumes())
		timer.Reset(idle.Until(replica.IdleTickInterval))
	}
}

// sendHeartbeats never waits, because a volume that is busy under its mutex must not cost the others their leases.
func (d *Daemon) sendHeartbeats(volumes []*volume) {
	sent := now()
	outgoing := heartbeats{}
	for _, v := range volumes {
		if !v.isResting.Load() {
			continue
		}
		if !v.tryHandle(func() { v.addBeats(outgoing, sent) }) {
			signal(v.wake) // it ticks instead
		}
	}

	outgoing.send(replica.Heartbeat{Sent: sent})
}

// addBeats adds the beats of a resting volume, or ends its rest. The caller holds the mutex.
func (v *volume) addBeats(outgoing heartbeats, sent time.Duration) {
	if !v.replica.Rest.IsPossible() {
		v.wakeUp()
		return
	}
	if v.last.Leading {
		v.noteRoom(v.identity.Replica, v.daemon.roomMiB.Load())
	}

	for _, b := range v.replica.Rest.Beats(sent) {
		if !outgoing.add(v.links[b.Follower], b) {
			v.wakeUp()
		}
	}
}

// hear handles one beat of a heartbeat from the link's peer. The caller holds the volume's mutex.
func (l *link) hear(h *replica.Heartbeat, b replica.Beat, answers heartbeats) {
	v := l.volume
	switch {
	case h.IsAnswer:
		v.replica.Rest.BeatAccepted(b, h.Sent)
		v.noteRoom(l.peer.Replica, h.RoomMiB)
	case v.replica.Rest.AcceptBeat(b):
		answers.add(l, b) // without an answer, the leader ticks
	}
}

// heartbeats collects the beats for each other host.
type heartbeats map[*pulse][]replica.Beat

// add reports whether the link's pulse can carry the beat. See volume.send. l may be nil.
func (hs heartbeats) add(l *link, b replica.Beat) bool {
	if l == nil || !l.delivers() || !l.pulse.isConnected.Load() {
		return false
	}

	hs[l.pulse] = append(hs[l.pulse], b)
	return true
}

// send completes a heartbeat with the beats of each host, and sends it.
func (hs heartbeats) send(h replica.Heartbeat) {
	for p, beats := range hs {
		h.Beats = beats
		h.RoomMiB = p.daemon.roomMiB.Load()
		p.enqueue(make([]byte, pulseHeaderSize), &replica.Message{Heartbeat: &h})
		signal(p.wake)
	}
}

// answer sends the beats of a heartbeat that have been accepted.
func (hs heartbeats) answer(to *replica.Heartbeat) {
	hs.send(replica.Heartbeat{Sent: to.Sent, IsAnswer: true})
}
