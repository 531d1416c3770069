package notify

import (
	"strings"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// fakeHost is cell 1, alone in its cluster.
type fakeHost struct {
	controller.Host
	written map[string][]byte
}

func (h *fakeHost) Self() controller.Self             { return controller.Self{ID: 1} }
func (h *fakeHost) Now() clock.Instant                { return 1 }
func (h *fakeHost) Publish(name string, value []byte) { h.written[name] = value }

func (h *fakeHost) Member(wire.CellID) (m controller.Member, known bool) { return m, false }

type noAlarms struct{}

func (noAlarms) Raised() map[string]api.Alarm { return nil }
func (noAlarms) HasCleared(string) bool       { return false }

// Whatever notifyd sends, it can write only small values to the keys of notifications.
func FuzzServe(f *testing.F) {
	f.Add([]byte(`{"webhook":"00000000000000aa","delivered":{"id":"00000000000000bb","severity":"warning","text":"a"}}`))
	f.Add([]byte(`{"webhook":"00000000000000aa","delivered":{"id":"00000000000000bb","severity":"` + strings.Repeat("a", wire.ValueMax) + `"}}`))
	f.Add([]byte(`{"problem":"the policy file is unusable"}`))

	f.Fuzz(func(t *testing.T, payload []byte) {
		host := &fakeHost{written: map[string][]byte{}}
		c := New(host, noAlarms{})
		c.Reset()
		replies := 0
		if c.serve(payload, func(controller.Response) { replies++ }); replies != 1 {
			t.Errorf("got %d replies", replies)
		}

		for key, value := range host.written {
			isOurs := strings.HasPrefix(key, cellPrefix(1)) || strings.HasPrefix(key, schema.PrefixNotified)
			if !isOurs || len(key) > 64 || len(value) > wire.ValueMax {
				t.Errorf("wrote %q to %q", value, key)
			}
		}
	})
}
