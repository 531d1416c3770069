package lifecycle

import (
	"bytes"
	"net/netip"
	"strings"
	"testing"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
)

func FuzzParsePendingJoin(f *testing.F) {
	a := &pendingJoin{cluster: 1, from: 2, sequence: 3,
		contacts: []wire.Contact{{ID: 9, Address: netip.MustParseAddrPort("10.0.0.1:12421")}},
		keys: []importedKey{{name: "spread.a", value: []byte("v"), environment: []byte("e"), waiting: true},
			{name: "spread.b", value: []byte("w")}},
	}

	f.Add(appendPendingJoin(nil, a))
	f.Add(appendPendingJoin(nil, &pendingJoin{}))
	f.Fuzz(func(t *testing.T, raw []byte) {
		parsed, err := parsePendingJoin(raw)
		if err == nil && !bytes.Equal(appendPendingJoin(nil, parsed), raw) {
			t.Errorf("%x became %x", raw, appendPendingJoin(nil, parsed))
		}
	})
}

// fullStore is a host whose store has no space for new keys.
type fullStore struct {
	Host
	disk  joinDisk
	alarm string
}

type joinDisk struct {
	Storage
	saves int
}

func (d *joinDisk) SaveJoining(uint64, []byte) { d.saves++ }

func (h *fullStore) Storage() Storage                               { return &h.disk }
func (h *fullStore) NextTicket() uint64                             { return 9 }
func (h *fullStore) CanWrite() bool                                 { return true }
func (h *fullStore) StateChanged()                                  {}
func (h *fullStore) ClearAlarm(api.AlarmCode)                       {}
func (h *fullStore) RaiseAlarm(a api.Alarm)                         { h.alarm = a.Text }
func (h *fullStore) Import(name string, _, _ []byte, _ uint64) bool { return name != "spread.new" }

// Covers: F50.
func TestKeysThatDoNotFitStayOnDisk(t *testing.T) {
	h := &fullStore{}
	l := &Lifecycle{host: h, pendingJoin: &pendingJoin{keys: []importedKey{{name: "spread.old"}, {name: "spread.new"}}}}
	l.CompleteJoin()
	l.SnapshotStarted(1)
	l.SnapshotStored(1, nil)
	if l.pendingJoin == nil || len(l.pendingJoin.keys) != 1 || h.disk.saves != 0 || !strings.Contains(h.alarm, "spread.new") {
		t.Errorf("pending join %+v, %d saves, alarm %q", l.pendingJoin, h.disk.saves, h.alarm)
	}
}

// Covers: F4.
func TestSnapshotOfOneJoinKeepsTheFileOfTheNext(t *testing.T) {
	h := &fullStore{}
	l := &Lifecycle{host: h, pendingJoin: &pendingJoin{merged: true}}
	l.SnapshotStarted(1)
	l.joining = &joinAttempt{ticket: 2}
	l.SnapshotStored(1, nil)
	if l.pendingJoin != nil || h.disk.saves != 0 {
		t.Errorf("pending join %+v, %d saves", l.pendingJoin, h.disk.saves)
	}
}
