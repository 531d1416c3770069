package e2e

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/test/cluster"
)

// Subsets of three cells repeatedly lose power and restart in any order. The cluster keeps its identity, immediate
// writes do not conflict, and no datagram counter is reused.
// Covers: F3, F4, F13, F56.
func TestAnyCellsRestartInAnyOrder(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 3)
	rounds := 7 // one round per non-empty subset of cells
	if long() {
		rounds = 60 // more than a hundred restarts
	}

	watched := f.watchCounters()
	f.run(f.Cells[0], 0, "apply", "-f", f.config(2, ""))
	f.answers(f.Cells[0], 2)
	members := f.members()
	random := rand.New(rand.NewPCG(3, 4))

	restarts, writer := 0, f.Cells[0]
	for round := range rounds {
		var chosen []*cluster.Cell
		for i, cell := range f.Cells {
			if (round%7+1)>>i&1 == 1 {
				chosen = append(chosen, cell)
			}
		}

		random.Shuffle(len(chosen), func(i, j int) { chosen[i], chosen[j] = chosen[j], chosen[i] })
		for _, cell := range chosen {
			if err := cell.Kill(); err != nil {
				t.Fatal(err)
			}
		}

		// Snapshots of remote writes are up to ten seconds old, so only the previous writer and surviving cells are
		// sure to have the last write. The next writer must sync with one of them first.
		file := f.config(2, "priority "+strconv.Itoa(round+1))
		if len(chosen) == len(f.Cells) {
			i := slices.Index(chosen, writer)
			chosen[0], chosen[i] = chosen[i], chosen[0]
		}

		writer = chosen[0]
		for i, cell := range chosen {
			if err := cell.Start(t.Context()); err != nil {
				t.Fatal(err)
			}
			if i == 0 && len(chosen) < len(f.Cells) {
				f.writeEarly(writer, file)
			}
		}

		if len(chosen) == len(f.Cells) {
			f.writeEarly(writer, file)
		}

		restarts += len(chosen)
		if err := f.WaitConverged(t.Context(), waitTimeout); err != nil {
			t.Fatal(err)
		}

		same(t, fmt.Sprintf("members after round %d", round+1), members, f.members())
		for _, cell := range f.Cells {
			f.wait("the last write on "+cell.Name, func(ctx context.Context) error {
				text, err := cell.Command(ctx, "get", "hello")
				if err == nil && !strings.Contains(text, fmt.Sprintf("priority %d\n", round+1)) {
					err = fmt.Errorf("it holds %s", text)
				}
				return err
			})
		}
	}

	f.answers(f.Cells[1], 2)
	sealed, again := watched()
	t.Logf("%d restarts of cells, %d sealed datagrams", restarts, sealed)
	if again != "" {
		t.Error(again)
	}
}

// writeEarly retries an apply until a starting cell accepts it.
func (f *fixture) writeEarly(cell *cluster.Cell, file string) {
	f.t.Helper()
	f.wait("a write right after the start", func(ctx context.Context) error {
		result, err := cell.Run(ctx, "apply", "-f", file)
		switch {
		case err != nil:
			return err
		case result.Exit == 0:
			return nil
		case result.Exit == 4, strings.Contains(result.Errors, "modified concurrently"): // the cell received a newer value in between
			return fmt.Errorf("exit %d: %s", result.Exit, result.Errors)
		}

		f.t.Fatalf("exit %d: %s%s", result.Exit, result.Output, result.Errors)
		return nil
	})
}

// members returns each cell's view of the cluster ID and members, and checks that there are no conflicts.
func (f *fixture) members() (all []string) {
	f.t.Helper()
	for i, cell := range f.Cells {
		status, err := cell.Status(f.t.Context())
		if err != nil {
			f.t.Fatal(err)
		}
		if len(status.Conflicts) != 0 {
			f.t.Fatalf("%s has conflicts: %+v", cell.Name, status.Conflicts)
		}

		seen := []string{status.Cell.Cluster}
		for _, c := range status.Cells {
			seen = append(seen, c.ID)
		}

		slices.Sort(seen[1:])
		if i > 0 {
			same(f.t, "members on "+cell.Name, all, seen)
		}

		all = seen
	}

	return all
}

// watchCounters captures sealed datagrams. stop returns their number and describes any reused counter.
func (f *fixture) watchCounters() (stop func() (sealed int, again string)) {
	f.t.Helper()
	if !f.Namespaced() {
		return func() (int, string) { return 0, "" }
	}

	type counter struct{ sender, number uint64 }
	seen, seed := make(map[counter]uint64), maphash.MakeSeed()
	again := ""
	socket := -1

	err := cluster.InNamespace(filepath.Join(f.Directory, "network", "switch"), func() (err error) {
		socket, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0x0300) // ETH_P_ALL
		return err
	})
	if err != nil {
		f.t.Fatal(err)
	}

	_ = unix.SetsockoptTimeval(socket, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100000})
	var end atomic.Bool
	done := make(chan struct{})

	go func() {
		defer close(done)
		defer unix.Close(socket)

		frame := make([]byte, 1<<16)
		for !end.Load() {
			n, _, err := unix.Recvfrom(socket, frame, 0)
			if err != nil || n < 14+20+8 || frame[23] != unix.IPPROTO_UDP ||
				binary.BigEndian.Uint16(frame[36:]) != cluster.Port {
				continue
			}

			datagram := frame[14+20+8 : n]
			header, _, trailer, err := wire.ParseHeader(datagram)
			if err != nil || header.Type.Plain() || len(trailer) != wire.TrailerSize {
				continue
			}

			// The capture sees each frame on both the bridge and its ports, so ignore identical copies.
			of := counter{uint64(header.Sender), binary.BigEndian.Uint64(trailer[16:])} // session index and counter
			content := maphash.Bytes(seed, datagram)
			if before, known := seen[of]; known && before != content {
				again = fmt.Sprintf("cell %v used counter %016x twice", header.Sender, of.number)
			}

			seen[of] = content
		}
	}()

	return func() (int, string) {
		end.Store(true)
		<-done
		return len(seen), again
	}
}
