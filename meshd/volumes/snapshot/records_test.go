package snapshot

import (
	"testing"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
)

func TestRecordsLeaveRoomForText(t *testing.T) {
	if free := wire.ValueMax - len(encode(&message{}, "")); free < workload.NameLengthMax+len("-65535") {
		t.Errorf("a message has %d bytes for the group's name", free)
	}
	if free := wire.ValueMax - len(encode(&report{}, "")); free < 125 {
		t.Errorf("a report has %d bytes for a problem", free)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(encode(&message{Kind: kindVote, Epoch: 2}, "db-0"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		var first, second message
		if _, ok := decode(raw, &first); ok {
			if decode(encode(&first, ""), &second); first != second || len(first.Config.members()) > replicasMax {
				t.Fatalf("%+v became %+v", first, second)
			}
		}
		decode(raw, &report{})
		decode(raw, &durable{})
	})
}
