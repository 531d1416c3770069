package daemon

import (
	"bytes"
	"crypto/rand"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/ring"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/daemon/reactor"
	"colloid.net/meshd/mesh/wire"
)

// blobCells is two cells with fake runnerds: a fetches from b.
type blobCells struct {
	t            *testing.T
	a, b         *running
	linkA, linkB *ring.Link
	number       uint64
}

func newBlobCells(t *testing.T) *blobCells {
	t.Helper()
	p := &blobCells{t: t, a: startDaemon(t, reactor.DriverAuto), b: startDaemon(t, reactor.DriverAuto)}
	p.b.join(p.a)
	testenv.Eventually(t, "two cells see each other", allSee([]*running{p.a, p.b}, 2))

	p.linkA, p.linkB = helperPair(t, p.a), helperPair(t, p.b)
	for _, r := range []*running{p.a, p.b} {
		testenv.Eventually(t, "a runnerd", func() (there bool) {
			r.inspect(func(*cell.Cell) { there = r.daemon.links["runnerd"].Connected() })
			return there
		})
	}

	p.holders(wire.CellID(selfOf(p.b)))
	return p
}

// holders sets the peers that a tries.
func (p *blobCells) holders(list ...wire.CellID) {
	p.a.inspect(func(*cell.Cell) {
		p.a.daemon.blobs.holders = func(_ [32]byte, avoid func(wire.CellID) bool, most int) (found []wire.CellID) {
			for _, id := range list {
				if !avoid(id) && len(found) < most {
					found = append(found, id)
				}
			}
			return found
		}
	})
}

var blobDigest = bytes.Repeat([]byte{7}, 32)

// want sends a blob request from a's runnerd.
func (p *blobCells) want(change func(*runnerpb.BlobRequest)) {
	p.t.Helper()
	p.number++
	w := &runnerpb.BlobRequest{Number: p.number, Image: make([]byte, 32), Digest: blobDigest}
	if change != nil {
		change(w)
	}

	event, err := proto.Marshal(&runnerpb.Event{Body: &runnerpb.Event_BlobRequest{BlobRequest: w}})
	if err != nil || !p.linkA.Send(event) {
		p.t.Fatal(err)
	}
}

// none waits for a's NoBlob response.
func (p *blobCells) none() *runnerpb.NoBlob {
	p.t.Helper()
	buffer := make([]byte, ring.RecordMax)
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); {
		n, ok, err := p.linkA.Receive(buffer)
		if err != nil {
			p.t.Fatal(err)
		}
		if !ok {
			p.linkA.Wait(100 * time.Millisecond)
			continue
		}

		var command runnerpb.Command
		if err := proto.Unmarshal(buffer[:n], &command); err != nil {
			p.t.Fatal(err)
		}

		if m := command.GetNoBlob(); m != nil {
			if m.Request != p.number {
				p.t.Fatalf("an answer to %d, want %d", m.Request, p.number)
			}
			return m
		}
	}

	p.t.Fatal("no answer arrived")
	return nil
}

// give makes b's runnerd respond with a file containing content.
func (p *blobCells) give(content []byte, offset int64) {
	p.t.Helper()
	asked := nextAttach(p.t, p.linkB)
	if blob := asked.GetBlob(); blob == nil || !bytes.Equal(blob.Digest, blobDigest) || blob.Offset != uint64(offset) {
		p.t.Fatalf("runnerd is asked for %v", asked)
	}

	path := filepath.Join(p.t.TempDir(), "blob")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		p.t.Fatal(err)
	}

	file, err := os.Open(path)
	if err == nil {
		_, err = file.Seek(offset, io.SeekStart)
	}
	if err == nil {
		err = p.linkB.SendDescriptor(asked.Channel, file)
	}
	if err != nil {
		p.t.Fatal(err)
	}

	file.Close()
}

// sink makes a's runnerd pass a socket, and returns the fetcher's end.
func (p *blobCells) sink() *os.File {
	p.t.Helper()
	asked := nextAttach(p.t, p.linkA)
	sink := asked.GetBlobSink()
	if sink == nil || sink.Request != p.number || sink.Cell != selfOf(p.b) {
		p.t.Fatalf("runnerd is asked for %v", asked)
	}

	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		p.t.Fatal(err)
	}

	ours, theirs := os.NewFile(uintptr(pair[0]), "ours"), os.NewFile(uintptr(pair[1]), "theirs")
	if err := p.linkA.SendDescriptor(asked.Channel, theirs); err != nil {
		p.t.Fatal(err)
	}

	theirs.Close()
	p.t.Cleanup(func() { ours.Close() })
	_ = ours.SetReadDeadline(time.Now().Add(20 * time.Second))
	return ours
}

// nothingLeft waits until neither cell has a blob transfer.
func (p *blobCells) nothingLeft() {
	p.t.Helper()
	noAttachments(p.t, p.b)
	testenv.Eventually(p.t, "no pull is left", func() (none bool) {
		p.a.inspect(func(*cell.Cell) { none = len(p.a.daemon.blobs.pulls) == 0 })
		p.b.inspect(func(*cell.Cell) { none = none && p.b.daemon.attachments.blobs == 0 })
		return none
	})
}

// A blob is transferred intact from the requested offset. The fetcher can cancel by closing.
// Covers: F76.
func TestBlobsPassFromCellToCell(t *testing.T) {
	p := newBlobCells(t)
	content := make([]byte, 3<<20)
	rand.Read(content)
	for _, offset := range []int64{0, 1 << 20} {
		p.want(func(w *runnerpb.BlobRequest) { w.Offset = uint64(offset) })
		p.give(content, offset)
		file := p.sink()
		got, err := io.ReadAll(file)
		if err != nil || !bytes.Equal(got, content[offset:]) {
			t.Fatalf("%d bytes arrived, %v", len(got), err)
		}

		file.Close()
		p.nothingLeft()
	}

	p.want(nil)
	p.give(content, 0)
	file := p.sink()
	if _, err := io.ReadFull(file, make([]byte, 1000)); err != nil {
		t.Fatal(err)
	}

	file.Close()
	p.nothingLeft()
}

// Peers that lack the blob, time out or are busy are skipped with a reason. A peer that timed out is avoided for a
// while.
// Covers: F76.
func TestUnavailableBlob(t *testing.T) {
	testenv.Full(t)
	p := newBlobCells(t)
	refuse := func() {
		asked := nextAttach(t, p.linkB)
		answer, _ := proto.Marshal(&runnerpb.Event{Body: &runnerpb.Event_Attached{
			Attached: &runnerpb.Attached{Channel: asked.Channel, Error: "it is not shared"},
		}})
		p.linkB.Send(answer)
	}

	p.want(nil)
	refuse()
	if m := p.none(); m.Alone || m.Busy || !strings.Contains(m.Reason, "it is not shared") {
		t.Errorf("%v", m)
	}

	p.want(func(w *runnerpb.BlobRequest) { w.Avoid = []uint64{selfOf(p.b)} })
	if m := p.none(); !m.Alone || !m.Busy { // the cell that was not asked may have the image
		t.Errorf("%v", m)
	}

	p.b.inspect(func(*cell.Cell) { p.b.daemon.attachments.blobs = blobsServedMax })
	p.want(nil)
	if m := p.none(); m.Alone || !m.Busy {
		t.Errorf("%v", m)
	}

	p.b.inspect(func(*cell.Cell) { p.b.daemon.attachments.blobs = 0 })
	p.want(nil) // b's runnerd does not respond
	if m := p.none(); !strings.Contains(m.Reason, "does not answer") {
		t.Errorf("%v", m)
	}

	p.want(nil)
	if m := p.none(); !m.Alone || !m.Busy { // the cell that was not asked may have the image
		t.Errorf("%v", m)
	}

	p.a.inspect(func(*cell.Cell) { clear(p.a.daemon.blobs.silent) })
	nextAttach(t, p.linkB) // left over from the previous request
	p.holders(wire.CellID(0x7777), wire.CellID(selfOf(p.b)))
	p.want(nil) // a cell that does not exist comes first
	refuse()
	if m := p.none(); !strings.Contains(m.Reason, "it is not shared") {
		t.Errorf("%v", m)
	}

	p.linkA.Close()
	p.nothingLeft()
}

// Excess pulls are rejected, and a malformed request closes the connection.
// Covers: F76.
func TestBlobRequestsAreBounded(t *testing.T) {
	p := newBlobCells(t)
	p.a.inspect(func(*cell.Cell) {
		for range blobPullsMax {
			p.a.daemon.blobs.pulls[&blobPull{owner: &p.a.daemon.blobs}] = struct{}{}
		}
	})

	p.want(nil)
	if m := p.none(); !m.Busy {
		t.Errorf("%v", m)
	}

	p.want(func(w *runnerpb.BlobRequest) { w.Digest = nil })
	testenv.Eventually(t, "the connection to close", func() (gone bool) {
		p.a.inspect(func(*cell.Cell) { gone = !p.a.daemon.links["runnerd"].Connected() })
		return gone
	})

	p.nothingLeft()
}
