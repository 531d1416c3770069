package replica

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	pb "go.etcd.io/raft/v3/raftpb"

	"colloid.net/volumed/blockd/store"
)

const realPage = 4096

func randomBytes(length int) []byte {
	data := make([]byte, length)
	rand.NewChaCha8([32]byte{}).Read(data)
	return data
}

func writeOf(data []byte) []byte {
	return operation{kind: opWrite, length: int64(len(data)), data: data}.appendTo(nil)
}

func TestPackedBatchesFillWholePages(t *testing.T) {
	block := randomBytes(64 << 10)
	successor := slices.Concat(block[:1000], []byte("changed"), block[1007:])
	for name, test := range map[string]struct {
		operations []byte
		pages      int // 0 if the batch stays plain
	}{
		"nothing":                   {nil, 0},
		"less than a page":          {writeOf(make([]byte, 2048)), 0},
		"random data":               {writeOf(block), 0},
		"a page of zeros":           {writeOf(make([]byte, realPage)), 1},
		"zeros beyond the ratio":    {writeOf(make([]byte, 64*realPage)), 17},
		"a block and its successor": {append(writeOf(block), writeOf(successor)...), 17},
	} {
		// The buffer has served another volume.
		buffer := bytes.Repeat([]byte("secret"), 1<<17)
		batch := appendPacked(appendBatchHeader(buffer[:0], 1, 1), test.operations, realPage)

		switch size := store.RecordHeaderSize + len(batch); {
		case test.pages == 0 && !bytes.Equal(batch, newBatch(1, 1, test.operations)):
			t.Errorf("%s: the batch is not plain", name)
		case test.pages > 0 && size != test.pages*realPage:
			t.Errorf("%s: the record has %d bytes, want %d pages", name, size, test.pages)
		case bytes.Contains(batch, []byte("secret")):
			t.Errorf("%s: the padding has earlier data", name)
		}
	}
}

func TestAFollowerRefusesAHigherRatio(t *testing.T) {
	packed := appendPacked(nil, writeOf(make([]byte, 64<<10)), realPage)
	unpadded := packed[:packedHeaderSize+binary.LittleEndian.Uint32(packed[16:])]
	if _, err := unpack(nil, unpadded); err == nil {
		t.Error("the batch was unpacked without its padding")
	}

	r, settle := openFollower(t, newFollowerDisk(t))
	for i, operations := range [][]byte{unpadded, packed} {
		r.Receive(appendMessage(pb.EntryNormal, newBatch(1, 1, operations)))
		settle()
		if last := r.Status().LastIndex; r.Err() != nil || last != uint64(1+i) {
			t.Fatalf("after %d bytes, the log ends at %d; %v", len(operations), last, r.Err())
		}
	}
}

// The checksum of the log's record cannot show a bit that has flipped in memory.
func TestADamagedBatchIsFoundAndCanBeRescued(t *testing.T) {
	packed := appendPacked(nil, writeOf(bytes.Repeat(randomBytes(1024), 16)), realPage)
	packed[500] ^= 1

	disk := newFollowerDisk(t)
	r, settle := openFollower(t, disk)
	r.Receive(appendMessage(pb.EntryNormal, newBatch(1, 1, packed)))
	settle()
	if !errors.Is(r.Err(), store.ErrDamaged) {
		t.Fatalf("got %v, want a damaged replica", r.Err())
	}

	remains, err := Examine(disk.Files(), Guess{})
	if err != nil || remains.Loss.Entries != 1 {
		t.Fatalf("the loss is %+v, %v; want one entry", remains.Loss, err)
	}
	if err := Rescue(disk.Files(), Guess{}, store.Member{Replica: 2, Voter: true}, 1); err != nil {
		t.Fatal(err)
	}
}

func TestTheWindowCountsUnpackedBytes(t *testing.T) {
	r, settle := openFollower(t, newFollowerDisk(t))
	m := appendMessage(pb.EntryNormal, newBatch(1, 1, appendPacked(nil, writeOf(make([]byte, r.limits.window)), realPage)))
	m.Raft.Commit = nil
	r.Receive(m)
	settle()

	if r.hasRoom() {
		t.Error("a full window has room")
	}
}

func FuzzPackedBatch(f *testing.F) {
	f.Add(writeOf(sectorOf("hi")))
	f.Add(appendPacked(nil, writeOf(sectorOf("hi")), 32))

	f.Fuzz(func(t *testing.T, raw []byte) {
		if isPacked(raw) {
			if plain, _ := unpack(nil, raw); len(plain) > packRatioMax*len(raw) {
				t.Fatalf("%d bytes have unpacked to %d", len(raw), len(plain))
			}
		}

		var written []byte
		err := decodeOperations(appendPacked(nil, writeOf(raw), 32), func(o operation) error {
			written = o.data
			return nil
		})
		if err != nil || !bytes.Equal(written, raw) {
			t.Fatalf("the write came back as %x, %v", written, err)
		}
	})
}
