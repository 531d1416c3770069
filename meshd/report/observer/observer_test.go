package observer

import (
	"encoding/json"
	"iter"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

// fakeHost is cell 1, with cell 2 as its peer. All keys have the same value.
type fakeHost struct {
	controller.Host
	value []byte
	peer  schema.MemberState
}

func (h *fakeHost) Self() controller.Self       { return controller.Self{ID: 1} }
func (h *fakeHost) Wall() time.Time             { return time.Unix(1, 0) }
func (h *fakeHost) Value(string) ([]byte, bool) { return h.value, h.value != nil }
func (h *fakeHost) Members() iter.Seq[controller.Member] {
	return slices.Values([]controller.Member{{ID: 2, State: h.peer}})
}

func TestOnlyChangesAreObserved(t *testing.T) {
	host, roster := &fakeHost{peer: schema.Alive}, &trust.Store{Heads: map[string][]*trust.Statement{}}
	declare := func(subject string, document any) {
		value, _ := json.Marshal(document)
		roster.Heads[subject] = []*trust.Statement{{Subject: subject, Value: value}}
	}

	var saved Outbox
	expect := func(want string) {
		t.Helper()
		c := New(host, saved) // a restart must not repeat anything
		c.Reset()
		c.KeyChanged(schema.FamilyEndpoint, []byte(schema.PrefixEndpoint+"0000000000000001.web.0.spr"))
		c.KeyChanged(schema.FamilyEndpoint, []byte(schema.PrefixEndpoint+"0000000000000002.other.0.spr"))
		c.Sample(roster)
		c.Sample(roster)
		var got []string

		for _, o := range c.Outbox.Waiting[len(saved.Waiting):] {
			got = append(got, o.Subject+":"+o.Detail)
		}

		if saved = c.Outbox; strings.Join(got, "; ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}

	host.value = schema.AppendCellEndpoint(nil, schema.CellEndpoint{Address: netip.IPv6Loopback(),
		Instances: []schema.EndpointInstance{
			{State: schema.EndpointExited, ExitCode: 3, Reason: "password=hunter2"}}})
	expect("") // without a control plane

	declare(trust.SubjectRoster, trust.Control{Plane: trust.Digest{1}})
	declare(trust.PrefixOperator+trust.MemberPrefix+"0000000000000001", nil)
	declare(trust.SubjectBundle, trust.Bundle{Index: 4, Digest: trust.DigestRevisions(nil)})
	expect("web:00000000 exited with code 3; :accepted index 4")

	declare(trust.SubjectBundle, trust.Bundle{Index: 4, Time: 5000, Digest: trust.DigestRevisions(nil)})
	expect("")
	declare(trust.SubjectBundle, trust.Bundle{Index: 5})
	expect("") // the workloads of this index have not arrived

	host.value, host.peer = nil, schema.Dead
	expect("0000000000000002:dead; web:none")
	host.peer = schema.Alive
	expect("0000000000000002:alive")
}
