package cell

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/test/sim/identitytest"
)

// nowhere is a no-op network and storage.
type nowhere struct{}

func (nowhere) Send(netip.AddrPort, []byte)      {}
func (nowhere) AppendWrite(uint64, []byte)       {}
func (nowhere) SaveSnapshot(uint64, []byte)      {}
func (nowhere) SavePeers(uint64, []wire.Contact) {}
func (nowhere) SaveCluster(uint64, Cluster)      {}
func (nowhere) SaveJoining(uint64, []byte)       {}
func (nowhere) SaveRecovered(uint64)             {}
func (nowhere) SaveIncarnation(uint64, uint32)   {}
func (nowhere) DiscardIdentity(uint64)           {}

func lonely(t testing.TB, options ...func(*Config)) *Cell {
	t.Helper()
	random := rand.New(rand.NewPCG(1, 2))
	config := Config{
		Identity: identitytest.Identity(7),
		Self:     7, Incarnation: 1, SecretHash: 9, Random: random, Network: nowhere{}, Storage: nowhere{},
		Entropy: func(p []byte) {
			for i := range p {
				p[i] = byte(random.Uint32())
			}
		},
	}

	for _, option := range options {
		option(&config)
	}

	c := New(config)
	c.Start(clock.Instant(time.Hour))
	return c
}

// A cell is eligible if it has a contact, is alive, suspect or leaving, and is not degraded, ephemeral or damped.
// Leaving and cordoned cells only keep their instances.
// Covers: F68.
func TestPlacementEligibility(t *testing.T) {
	c := lonely(t)
	base := func() *cellView {
		return &cellView{
			id: 8, hasContact: true, hasStatus: true, hasCapacity: true,
			status: schema.CellStatus{MemberState: schema.Alive, Incarnation: 1},
		}
	}

	cases := []struct {
		name   string
		change func(v *cellView)
		want   health
	}{
		{"alive", func(*cellView) {}, healthFull},
		{"suspect stays eligible", func(v *cellView) { v.status.MemberState = schema.Suspect }, healthFull},
		{"leaving", func(v *cellView) { v.status.MemberState = schema.Leaving }, healthKeep},
		{"dead", func(v *cellView) { v.status.MemberState = schema.Dead }, healthOut},
		{"gone", func(v *cellView) { v.status.MemberState = schema.Gone }, healthOut},
		{"without status", func(v *cellView) { v.hasStatus = false }, healthOut},
		{"without contact", func(v *cellView) { v.hasContact = false }, healthOut},
		{"degraded", func(v *cellView) { v.contact.Flags = schema.FlagDegraded }, healthOut},
		{"ephemeral", func(v *cellView) { v.contact.Flags = schema.FlagEphemeral }, healthOut},
		{"cordoned", func(v *cellView) { v.capacity.Cordoned = true }, healthKeep},
		{"on hold", func(v *cellView) { v.dampedUntil = c.now + 1 }, healthDamped},
		{"after the hold", func(v *cellView) { v.dampedUntil = c.now }, healthFull},
	}

	for _, test := range cases {
		view := base()
		test.change(view)
		if got := c.healthOf(view); got != test.want {
			t.Errorf("%s: %d, want %d", test.name, got, test.want)
		}
	}

	self := base()
	self.id, self.status.MemberState = 7, schema.Dead
	if c.healthOf(self) != healthFull {
		t.Error("a cell must stay eligible to itself regardless of its status")
	}

	c.lifecycle.Leave([]byte{0, 1}, func(Response) {})
	if c.healthOf(self) != healthKeep {
		t.Error("a leaving cell must not accept new instances")
	}
}

// Flap damping starts at 10 s, doubles with each failure, and resets after ten stable minutes.
// Covers: F64.
func TestFlapDampingDoubles(t *testing.T) {
	c := lonely(t)
	view := &cellView{id: 8, hasContact: true, hasStatus: true}
	c.views.cells[8], c.views.ids = view, append(c.views.ids, 8)

	absence := func(length time.Duration) time.Duration {
		view.status.MemberState = schema.Dead
		c.updateDamping()
		c.now = c.now.Add(length)
		view.status.MemberState = schema.Alive
		c.updateDamping()
		if view.dampedUntil <= c.now {
			return 0
		}

		hold := view.dampedUntil.Sub(c.now)
		c.now = view.dampedUntil
		if next := c.updateDamping(); next != clock.Never || view.dampedUntil != 0 {
			t.Fatalf("flap damping did not expire: %v", next)
		}

		return hold
	}
	if hold := absence(time.Second); hold != 0 {
		t.Errorf("a second's absence costs %v", hold)
	}

	want := []time.Duration{10, 20, 40, 80, 160, 300, 300}
	for i, seconds := range want {
		if hold := absence(time.Minute); hold != seconds*time.Second {
			t.Errorf("absence %d: hold %v, want %v", i+1, hold, seconds*time.Second)
		}
	}

	c.now = c.now.Add(flapMemory + time.Second)
	if hold := absence(time.Minute); hold != 10*time.Second {
		t.Errorf("after ten quiet minutes: hold %v", hold)
	}
}
