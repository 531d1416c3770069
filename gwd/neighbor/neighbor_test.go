package neighbor

import (
	"net/netip"
	"testing"
	"time"
)

func FuzzFrame(f *testing.F) {
	for _, text := range []string{"10.0.0.1", "fd00::1"} {
		a := netip.MustParseAddr(text)
		for _, reply := range []bool{false, true} {
			m := Message{From: MAC{2}, Reply: reply, Sender: a, Target: a.Next()}
			if got, ok := parseFrame(m.frame()); !ok || got != m {
				f.Errorf("got %v, want %v", got, m)
			}
			f.Add(m.frame())
		}
	}

	f.Fuzz(func(t *testing.T, frame []byte) {
		if m, ok := parseFrame(frame); ok {
			c := Claim{Address: m.Target, Held: true, Send: func(reply Message) {
				if _, ok := parseFrame(reply.frame()); !ok {
					t.Errorf("the reply to %v is malformed", m)
				}
			}}
			c.Receive(time.Time{}, m)
		}
	})
}

// Covers: F117.
func TestOnlyAStrongClaimDisplacesAWeakOne(t *testing.T) {
	for _, weak := range [][2]bool{{false, false}, {false, true}, {true, false}, {true, true}} {
		var claims [2]Claim
		now, vip := time.Unix(1, 0), netip.MustParseAddr("10.0.0.100")
		var queue []Message
		for i := range claims {
			claims[i] = Claim{Address: vip, Source: vip.Next(), Weak: weak[i], Send: func(m Message) {
				m.From = MAC{2, byte(i)}
				queue = append(queue, m)
			}}
		}

		for step := range 1000 {
			now = now.Add(ProbeInterval)
			if claims[0].Tick(now); step > 20 {
				claims[1].Tick(now)
			}

			for ; len(queue) > 0; queue = queue[1:] {
				claims[1-queue[0].From[1]].Receive(now, queue[0])
			}

			if moves := weak[0] && !weak[1]; step > 60 && (claims[0].Held == moves || claims[1].Held != moves) {
				t.Fatalf("weak %v, step %d: held %v and %v", weak, step, claims[0].Held, claims[1].Held)
			}
		}
	}
}
