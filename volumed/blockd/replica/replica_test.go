package replica

import (
	"bytes"
	"errors"
	"math"
	"testing"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

func TestAReplicaThatLostAcknowledgedEntriesStops(t *testing.T) {
	r, _ := openFollower(t, newFollowerDisk(t))
	r.Receive(&Message{From: 1, To: 2, Raft: &pb.Message{Type: pb.MsgHeartbeat.Enum(), From: new(uint64(1)), To: new(uint64(2)),
		Term: new(uint64(1)), Commit: new(uint64(5))}})
	if !errors.Is(r.Err(), store.ErrDamaged) {
		t.Fatalf("the error is %v, want the replica to be damaged", r.Err())
	}
}

func TestAReplicaStopsIfItsLeaderHasAnotherHistory(t *testing.T) {
	r, settle := openFollower(t, newFollowerDisk(t))
	r.Receive(appendMessage(pb.EntryNormal, nil))
	settle()
	m := appendMessage(pb.EntryNormal, nil)
	m.Raft.Term = new(uint64(2))
	m.Raft.Entries[0].Term = m.Raft.Term
	r.Receive(m)
	if !errors.Is(r.Err(), store.ErrDamaged) {
		t.Fatalf("the error is %v, want the replica to be damaged", r.Err())
	}
}

func TestADamagedRecordIsNotTakenForTheEndOfTheLog(t *testing.T) {
	disk := newFollowerDisk(t)
	r, settle := openFollower(t, disk)
	for index := uint64(2); index <= 3; index++ {
		m := appendMessage(pb.EntryNormal, nil)
		m.Raft.Index = new(index - 1)
		m.Raft.Entries[0].Index = new(index)
		r.Receive(m)
		settle()
	}

	disk.files[0].Write([]byte{0xff}, 40)
	if _, err := store.Open(disk.Files()); !errors.Is(err, store.ErrDamaged) {
		t.Fatalf("the error is %v, want the replica to be damaged", err)
	}
}

func TestAHungDiskEndsTheLease(t *testing.T) {
	disk := newFollowerDisk(t)
	if err := Recover(disk.Files(), store.Member{Replica: 7, Voter: true}, 1); err != nil {
		t.Fatal(err)
	}

	r, settle := openFollower(t, disk)
	now := time.Minute
	r.config.Now = func() time.Duration { return now }
	device := r.Attach(9, make([]byte, StageSize(simLogSize)))
	settle()
	if _, err := device.Flush(); err != nil { // its sync never runs
		t.Fatal(err)
	}

	for end := now + syncTimeout + 2*leaseTime; now < end; now += TickInterval {
		r.Tick()
	}

	if status := r.Status(); status.Lease > now || !status.Stalled {
		t.Fatalf("at %v, the status is %+v", now, status)
	}
}

func TestACopyWithAnImpossibleSizeIsRefused(t *testing.T) {
	disk := newFollowerDisk(t)
	r, settle := openFollower(t, disk)
	r.beginCopy(1, 1, 100)
	r.Tick()
	settle()
	state := r.Status().State
	state.Index = 100
	state.Size = -1 << 40
	r.Receive(&Message{From: 1, To: 2, Reply: &CopyReply{CopyRequest: r.copy.request, State: state, IsPlan: true}})
	settle()
	if r, _ = openFollower(t, disk); r.Status().State.Index != 1 {
		t.Fatalf("the replica has adopted %+v", r.Status().State)
	}
}

func TestAFailedSyncIsNeverAcknowledged(t *testing.T) {
	disk := newFollowerDisk(t)
	r, settle := openFollower(t, disk)
	r.config.Send = func(m *Message) bool {
		t.Errorf("sent %v", m.Raft)
		return true
	}

	r.Receive(appendMessage(pb.EntryNormal, nil))
	disk.blown = true
	settle()
	if !errors.Is(r.Err(), store.ErrSync) || errors.Is(r.Err(), store.ErrDamaged) {
		t.Fatalf("the error is %v, want the replica to stop without damage", r.Err())
	}
}

func TestRecoverKeepsEntriesThatWereNotKnownToBeCommitted(t *testing.T) {
	disk := newFollowerDisk(t)
	r, settle := openFollower(t, disk)
	m := appendMessage(pb.EntryNormal, newBatch(1, 1, operation{kind: opWrite, length: sectorSize, data: sectorOf("hi")}.appendTo(nil)))
	m.Raft.Commit = new(uint64(1))
	r.Receive(m)
	settle()
	if err := Recover(disk.Files(), store.Member{Replica: 7, Voter: true}, 1); err != nil {
		t.Fatal(err)
	}

	r, settle = openFollower(t, disk)
	device := r.Attach(9, make([]byte, StageSize(simLogSize)))
	settle()
	found := make([]byte, sectorSize)
	if err := readDevice(device, found, 0); err != nil || string(found[:2]) != "hi" || r.Status().Generation != 1 {
		t.Fatalf("read %q, %v; status %+v", found, err, r.Status())
	}
}

func TestAViewKeepsItsInstant(t *testing.T) {
	disk := newFollowerDisk(t)
	if err := Recover(disk.Files(), store.Member{Replica: 7, Voter: true}, 1); err != nil {
		t.Fatal(err)
	}

	r, settle := openFollower(t, disk)
	device := r.Attach(9, make([]byte, StageSize(simLogSize)))
	const offset = simExtentSize - sectorSize // each write spans two extents

	write := func(text string) {
		settle()
		err := device.Write(bytes.Repeat(sectorOf(text), 2), offset)
		if _, flushErr := device.Flush(); err != nil || flushErr != nil {
			t.Fatal(err, flushErr)
		}
		settle()
	}

	write("old")
	view := r.OpenView(newSimDisk(false).files[0])
	inView, inVolume := make([]byte, 2*sectorSize), make([]byte, 2*sectorSize)
	reading := view.BeginRead(inView, offset)
	write("newer")
	settle()
	view.Write(sectorOf("own"), offset)
	reading.Run()
	if err := r.FinishViewRead(view, reading); err != ErrWait {
		t.Fatalf("a read of extents that have moved meanwhile returned %v", err)
	}

	reading = view.BeginRead(inView, offset)
	reading.Run()

	err := errors.Join(r.FinishViewRead(view, reading), readDevice(device, inVolume, offset))
	viewIsRight := bytes.Equal(inView, append(sectorOf("own"), sectorOf("old")...))
	if err != nil || !viewIsRight || !bytes.Equal(inVolume, bytes.Repeat(sectorOf("newer"), 2)) {
		t.Fatalf("the view has %q and the volume %q: %v", inView, inVolume, err)
	}
}

func TestACopyEndsAnUnfinishedScrub(t *testing.T) {
	r, settle := openFollower(t, newFollowerDisk(t))
	r.Receive(appendMessage(pb.EntryNormal, newBatch(0, 0, operation{kind: opScrub, length: simExtentSize}.appendTo(nil))))
	settle()
	before := r.Status().Scrub
	r.beginCopy(1, 1, 100)
	if after := r.Status().Scrub; before.Index == 0 || after.Index != 0 {
		t.Fatalf("the scrub is %+v before the copy and %+v after it", before, after)
	}
}

func TestOnlyARescueAcceptsAPartialCopy(t *testing.T) {
	const copiedAt = 90
	disk := newFollowerDisk(t)
	r, settle := openFollower(t, disk)
	r.store.WriteImage(sectorOf("copied"), 0, copiedAt)
	r.beginCopy(1, 1, 100)
	r.Tick()
	settle()

	self := store.Member{Replica: 7, Voter: true}
	if err := Recover(disk.Files(), self, 1); err != ErrIncomplete {
		t.Fatalf("got %v, want %v", err, ErrIncomplete)
	}
	if err := Rescue(disk.Files(), Guess{}, self, 1); err != nil {
		t.Fatal(err)
	}

	r, settle = openFollower(t, disk)
	if s := r.Status(); !s.Complete || s.State.Index <= copiedAt {
		t.Fatalf("complete: %v at index %d; want a complete image beyond index %d", s.Complete, s.State.Index, copiedAt)
	}

	device := r.Attach(9, make([]byte, StageSize(simLogSize)))
	settle()
	data := make([]byte, sectorSize)
	if err := readDevice(device, data, 0); err != nil || !bytes.Equal(data, sectorOf("copied")) {
		t.Fatalf("got %.10q, %v", data, err)
	}
}

func TestAReplicaThatTurnsOutToNeedNoCopyCanBeRecovered(t *testing.T) {
	disk := newFollowerDisk(t)
	r, settle := openFollower(t, disk)
	r.beginCopy(1, 1, 100)
	r.Tick()
	settle()

	r.Receive(appendMessage(pb.EntryNormal, nil))
	settle()
	if err := Recover(disk.Files(), store.Member{Replica: 7, Voter: true}, 1); err != nil || !r.Status().Complete {
		t.Fatalf("complete: %v; got %v", r.Status().Complete, err)
	}
}

func TestASecondInterruptedCopyKeepsTheImageIncomplete(t *testing.T) {
	r, settle := openFollower(t, newFollowerDisk(t))
	r.store.MixedUntil = math.MaxUint64 // a restart has interrupted the first copy
	r.beginCopy(1, 1, 100)
	r.copy.newest = 9
	r.cancelCopy()

	m := appendMessage(pb.EntryNormal, nil)
	m.Raft.Term = new(uint64(2))
	m.Raft.Entries[0].Term = m.Raft.Term
	r.Receive(m)
	settle()
	if s := r.Status(); s.State.Index != 2 || s.Complete {
		t.Fatalf("complete: %v at index %d; want an incomplete image at index 2, with sectors of index 9", s.Complete, s.State.Index)
	}
}
