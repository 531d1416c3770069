package replica

import (
	"bytes"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"colloid.net/volumed/blockd/store"
)

// openFollower returns a replica with the ID 2, in a volume that replica 1 leads. Calling settle runs its disk operations.
func openFollower(t *testing.T, disk *simDisk) (r *Replica, settle func()) {
	var pending []func()
	r, err := Open(Config{
		Files: disk.Files(), Now: func() time.Duration { return time.Minute }, Send: func(*Message) bool { return true },
		Background: func(run func() error, done func(error)) { pending = append(pending, func() { done(run()) }) },
	})
	if err != nil {
		t.Fatal(err)
	}

	return r, func() {
		for ; len(pending) > 0; pending = pending[1:] {
			pending[0]()
		}
	}
}

func newFollowerDisk(t *testing.T) *simDisk {
	disk := newSimDisk(false)
	state := store.State{Index: 1, Term: 1, Size: simSectors * sectorSize,
		Members: []store.Member{{Replica: 1, Voter: true}, {Replica: 2, Voter: true}}}
	if err := store.Create(disk.Files(), store.Identity{Replica: 2, LogSize: simLogSize, ExtentSize: simExtentSize}, state); err != nil {
		t.Fatal(err)
	}
	return disk
}

// sectorOf returns a sector that starts with a text.
func sectorOf(text string) []byte { return append([]byte(text), make([]byte, sectorSize-len(text))...) }

func appendMessage(kind pb.EntryType, data []byte) *Message {
	one, two := new(uint64(1)), new(uint64(2))
	return &Message{From: 1, To: 2, Raft: &pb.Message{Type: pb.MsgApp.Enum(), From: one, To: two, Term: one, Index: one, LogTerm: one,
		Commit: two, Entries: []*pb.Entry{{Index: two, Term: one, Type: kind.Enum(), Data: data}}}}
}

// A hostile peer may stop a replica, but must not crash the process or write outside the device.
func FuzzMessage(f *testing.F) {
	change, _ := proto.Marshal(&pb.ConfChange{NodeId: new(uint64(3)), Context: make([]byte, 8)})
	ticket, _ := proto.Marshal(new(ticketChange(store.Ticket{Witness: 1})).encode())
	for _, m := range []*Message{
		appendMessage(pb.EntryNormal, newBatch(1, 1, operation{kind: opWrite, length: sectorSize, data: sectorOf("hi")}.appendTo(nil))),
		appendMessage(pb.EntryNormal, newBatch(1, 1, operation{kind: opWrite, offset: 1 << 40, length: 1, data: []byte("x")}.appendTo(nil))),
		appendMessage(pb.EntryConfChange, change),
		appendMessage(pb.EntryConfChangeV2, []byte("junk")),
		appendMessage(pb.EntryNormal, newBatch(0, 0, operation{kind: opAcknowledge, length: 1, data: []byte{1}}.appendTo(nil))),
		appendMessage(pb.EntryConfChange, ticket),
		{Lineage: &Lineage{Index: 1, Term: 9, Won: []store.Ticket{{Replica: 2}}}},
		{Acknowledged: 9},
		{SpaceRequest: &SpaceRequest{Allocated: -1, IsRescue: true}},
		{SpaceOffer: &SpaceOffer{Limit: -9}},
		{RepairRequest: &RepairRequest{Extent: 1 << 20}},
		{RepairReply: &RepairReply{Extent: Extent{Number: -1}}},
		{Reminder: &Reminder{Index: 9, Term: 1, MembersIndex: 9}},
		{Request: &CopyRequest{Term: 1, Cursor: -1}},
		{Reply: &CopyReply{Extents: []Extent{{Number: -1}}}},
	} {
		raw, _ := m.Append(nil)
		f.Add(raw)
	}

	f.Fuzz(func(t *testing.T, raw []byte) {
		m, err := DecodeMessage(raw)
		if err != nil {
			return
		}

		m.From = 1
		m.To = 2
		disk := newFollowerDisk(t)
		r, settle := openFollower(t, disk)
		NewSpace(r, disk, func() {}).Receive(m)
		r.Tick()
		settle()

		for number := range disk.files[1].cached {
			if size := r.Status().State.Size; number*sectorSize >= size {
				t.Fatalf("sector %d was written to a device of %d bytes", number, size)
			}
		}
	})
}

// Whatever damage the end of the log has, the replica opens with a prefix of its entries.
func FuzzDamagedLog(f *testing.F) {
	f.Add(uint16(0), []byte{1})
	f.Add(uint16(70), []byte("noise"))
	f.Add(uint16(4096), bytes.Repeat([]byte{0xff}, 64))

	f.Fuzz(func(t *testing.T, offset uint16, noise []byte) {
		disk := newFollowerDisk(t)
		r, settle := openFollower(t, disk)
		batch := newBatch(1, 1, operation{kind: opWrite, length: sectorSize, data: sectorOf("hi")}.appendTo(nil))
		r.Receive(appendMessage(pb.EntryNormal, batch))
		settle()
		disk.files[0].Write(noise, int64(offset))

		r, _ = openFollower(t, disk)
		if _, last := r.store.Bounds(); last == 1 {
			return
		}
		if e, err := r.store.Entry(2); err != nil || !bytes.Equal(e.Data, batch) {
			t.Fatalf("entry 2 is %v, %v", e, err)
		}
	})
}
