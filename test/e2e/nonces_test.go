package e2e

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/test/cluster"
)

// eavesdropper has no key. It checks that no two different datagrams were sealed with the same key and nonce.
type eavesdropper struct {
	mutex    sync.Mutex
	seen     map[string][]byte // datagrams by nonce, and by key stream
	repeats  []string
	sendings map[sending]int // number of key streams observed
}

// sending is a cell ID in use at an address.
type sending struct {
	id   wire.CellID
	from netip.Addr
}

// udpPayload returns the source address and payload of an Ethernet frame with a UDP datagram over IPv4.
func udpPayload(frame []byte) (from netip.Addr, payload []byte, ok bool) {
	const ethernet, ip, udp = 14, 20, 8
	if len(frame) < ethernet+ip+udp || binary.BigEndian.Uint16(frame[12:]) != unix.ETH_P_IP {
		return from, nil, false
	}
	packet := frame[ethernet:]
	return netip.AddrFrom4([4]byte(packet[12:])), packet[ip+udp:], packet[9] == unix.IPPROTO_UDP
}

func (e *eavesdropper) filter(frame []byte, forward func([]byte)) {
	defer forward(frame)

	from, datagram, ok := udpPayload(frame)
	if !ok {
		return
	}

	header, payload, trailer, err := wire.ParseHeader(datagram)
	if err != nil || header.Type.Plain() || len(trailer) != wire.TrailerSize {
		return
	}

	e.mutex.Lock()
	defer e.mutex.Unlock()

	e.note(fmt.Sprintf("cell %v, session and counter %x", header.Sender, trailer[16:]), datagram)
	// A probe and its answer start with the zeros of an IPv4-mapped address, so their ciphertext shows the key stream.
	if header.Type == wire.TypePing || header.Type == wire.TypePong {
		e.note(fmt.Sprintf("key stream %x", payload[:8]), datagram)
		e.sendings[sending{header.Sender, from}]++
	}
}

func (e *eavesdropper) note(what string, datagram []byte) {
	if earlier, found := e.seen[what]; found && !bytes.Equal(earlier, datagram) {
		e.repeats = append(e.repeats, what)
	}
	e.seen[what] = datagram
}

// awaitProbes waits until each of the cells has sent several more probes or answers under the given ID.
func (e *eavesdropper) awaitProbes(f *fixture, id wire.CellID, cells ...*cluster.Cell) {
	f.t.Helper()
	e.mutex.Lock()
	clear(e.sendings)
	e.mutex.Unlock()

	f.wait("captured probes", func(context.Context) error {
		e.mutex.Lock()
		defer e.mutex.Unlock()
		for _, cell := range cells {
			if count := e.sendings[sending{id, cell.Address}]; count < 6 {
				return fmt.Errorf("%s has sent %d", cell.Name, count)
			}
		}
		return nil
	})
}

// A cell is restored from a backup, is reverted to a snapshot of its running disk, and finally runs as two clones.
func TestRestoresAndClonesRepeatNoKeyAndNonce(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	f := start(t, 3)
	witness, original, spare := f.Cells[0], f.Cells[1], f.Cells[2]

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	state := func(cell *cluster.Cell) string { return filepath.Join(cell.Directory, "meshd") }
	duplicate := func(from, to string) {
		t.Helper()
		must(os.RemoveAll(to))
		if output, err := exec.CommandContext(t.Context(), "cp", "-a", from, to).CombinedOutput(); err != nil {
			t.Fatalf("cp: %v: %s", err, output)
		}
	}

	bootFrom := func(image string, cell *cluster.Cell) {
		t.Helper()
		must(cell.Kill())
		duplicate(image, state(cell))
		must(cell.Start(t.Context()))
	}

	status, err := original.Status(t.Context())
	must(err)
	id, _ := wire.DecodeCellID(status.Cell.ID)
	listener := &eavesdropper{seen: map[string][]byte{}, sendings: map[sending]int{}}
	stop, err := witness.Intercept(listener.filter)
	must(err)
	defer stop()

	listener.awaitProbes(f, id, original)

	backup, snapshot := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "snapshot")
	must(original.Kill())
	duplicate(state(original), backup)
	must(original.Start(t.Context()))
	listener.awaitProbes(f, id, original)
	bootFrom(backup, original)
	listener.awaitProbes(f, id, original)

	original.Pause()
	duplicate(state(original), snapshot)
	original.Resume()
	for range 2 {
		bootFrom(snapshot, original)
		listener.awaitProbes(f, id, original)
	}

	bootFrom(snapshot, original)
	bootFrom(snapshot, spare)
	listener.awaitProbes(f, id, original, spare)

	must(stop())
	t.Logf("compared %d nonces and key streams", len(listener.seen))
	if len(listener.repeats) > 0 {
		t.Errorf("used twice: %q", listener.repeats)
	}
}
