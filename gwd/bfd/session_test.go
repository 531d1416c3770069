package bfd

import (
	"testing"
	"time"
)

func FuzzPacket(f *testing.F) {
	f.Add(newMachine(time.Second).local.bytes())
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, ok := parsePacket(b); ok {
			m, now := newMachine(time.Second), time.Unix(1, 0)
			m.receive(now, p)
			if _, wait := m.tick(now); wait <= 0 {
				t.Errorf("the session would spin after %+v", p)
			}
		}
	})
}

func TestSilenceIsAFailureButAdminDownIsNot(t *testing.T) {
	for _, disabled := range []bool{false, true} {
		m, now := newMachine(300*time.Millisecond), time.Unix(1, 0)
		p := packet{state: initializing, multiplier: 3, mine: 1, yours: m.local.mine, receive: time.Second}
		m.receive(now, p)
		if m.tick(now.Add(899 * time.Millisecond)); m.local.state != up {
			t.Fatal("the session is not up")
		}
		if p.state = adminDown; disabled {
			m.receive(now, p)
		}
		if m.tick(now.Add(900 * time.Millisecond)); m.local.state != down || m.failed == disabled {
			t.Errorf("disabled %v: state %d, failed %v", disabled, m.local.state, m.failed)
		}
	}
}
