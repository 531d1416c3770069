package replica

import (
	"testing"
	"time"
)

// A real clock advances during a call, so a follower could fall silent between two readings.
func TestRoomWhileTheClockAdvances(t *testing.T) {
	_, w := newCalmSite(100, 100, 100)
	c := w.leader()
	for early := range 8 {
		readings := 0
		c.replica.config.Now = func() time.Duration {
			readings++
			if readings > early {
				return c.now + promiseTime
			}
			return c.now
		}

		if _, isKnown := c.space.Room(); isKnown != (early > 0) {
			t.Errorf("the followers fall silent after %d readings, and the room is known: %t", early, isKnown)
		}
	}
}

func TestAnEventReadsTheClockOnce(t *testing.T) {
	_, w := newCalmSite(100, 100, 100)
	leader := w.leader()
	device := leader.mount.device

	for _, c := range w.wanted {
		r := c.replica
		state := &r.store.State
		beat := Beat{Leader: leader.id, Follower: c.id, Term: state.Term, Index: state.Index}

		for _, event := range []struct {
			name string
			run  func()
		}{
			{"Status", func() { r.Status() }},
			{"Room", func() { c.space.Room() }},
			{"Maintain", func() { c.space.Maintain(true) }},
			{"IsPossible", func() { r.Rest.IsPossible() }},
			{"Beats", func() { r.Rest.Beats(c.now) }},
			{"AcceptBeat", func() { r.Rest.AcceptBeat(beat) }},
			{"BeatAccepted", func() { r.Rest.BeatAccepted(beat, c.now) }},
			{"Campaign", r.Campaign},
			{"Write", func() { device.Write(extentOf("new"), quietOffset) }},
			{"Flush", func() { device.Flush() }},
			{"Tick", r.Tick},
		} {
			readings := 0
			r.config.Now = func() time.Duration {
				readings++
				return c.now
			}

			event.run()
			if readings > 1 {
				t.Errorf("%s reads the clock of cell %d %d times", event.name, c.number, readings)
			}
		}
	}
}
