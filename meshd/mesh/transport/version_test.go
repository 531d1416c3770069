package transport

import (
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/overlay"
	"colloid.net/meshd/mesh/wire"
)

type clockHost struct {
	Host
	now clock.Instant
}

func (h *clockHost) Now() clock.Instant { return h.now }

// Messages use the highest common version. An observed version overrides the contact for ten seconds, without
// extension.
// Covers: F26.
func TestVersionNegotiation(t *testing.T) {
	host := &clockHost{now: clock.Instant(time.Hour)}
	c := New(host, Config{Self: 7, Versions: wire.Versions{Min: 2, Max: 4}})
	c.members = overlay.NewMembers(7)
	m := c.members.Upsert(20)

	for _, test := range []struct {
		theirs wire.Versions
		want   uint8
		ok     bool
	}{
		{wire.Versions{Min: 1, Max: 2}, 2, true}, {wire.Versions{Min: 1, Max: 3}, 3, true},
		{wire.Versions{Min: 1, Max: 9}, 4, true}, {wire.Versions{Min: 4, Max: 5}, 4, true},
		{wire.Versions{Min: 1, Max: 1}, 0, false}, {wire.Versions{Min: 5, Max: 6}, 0, false},
	} {
		m.Versions = test.theirs
		if got, ok := c.versionFor(20); ok != test.ok || ok && got != test.want {
			t.Errorf("theirs %v: %d, %t", test.theirs, got, ok)
		}
	}

	m.Versions = wire.Versions{Min: 2, Max: 4}
	begin := host.now
	for host.now = begin; host.now < begin.Add(observedVersionTTL); host.now = host.now.Add(time.Second) {
		c.heardVersion(20, 3)
		if got, _ := c.versionFor(20); got != 3 {
			t.Fatalf("%v after receiving version 3, still sending version %d", host.now.Sub(begin), got)
		}
	}

	c.heardVersion(20, 3) // the contact applies for a second between overrides
	if got, _ := c.versionFor(20); got != 4 {
		t.Errorf("after %v the contact was ignored: version %d", observedVersionTTL, got)
	}

	host.now = host.now.Add(observedVersionGap)
	c.heardVersion(20, 3)
	if got, _ := c.versionFor(20); got != 3 {
		t.Errorf("received version 3 after a pause, but sending version %d", got)
	}

	c.heardVersion(20, 4)
	if got, _ := c.versionFor(20); got != 4 {
		t.Errorf("observed version matches the contact, but version %d is used", got)
	}
}
