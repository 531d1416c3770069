package controld

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"colloid.net/internal/control/protocol"
	"colloid.net/internal/testenv"
)

// pair holds the values of two workloads that every write changes together.
type pair [2]string

type (
	readOp  struct{ saw pair }
	writeOp struct {
		from, to pair
		outcome  string // committed, conflict or unknown
	}
)

var compareAndSet = porcupine.Model{
	Init: func() any { return pair{} },
	Step: func(state, operation, _ any) (bool, any) {
		if read, ok := operation.(readOp); ok {
			return read.saw == state, state
		}
		write := operation.(writeOp)
		if write.from == state {
			return write.outcome != "conflict", write.to
		}
		return write.outcome != "committed", state
	},
}

type history struct {
	start      time.Time
	commits    atomic.Int64
	mutex      sync.Mutex
	operations []porcupine.Operation
}

func (h *history) now() int64 { return int64(time.Since(h.start)) }

func (h *history) add(operation any, called, returned int64) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.operations = append(h.operations, porcupine.Operation{Input: operation, Call: called, Return: returned})
}

// edit reads both workloads and tries to replace them.
func (h *history) edit(ctx context.Context, p *testPlane, client *protocol.Client) {
	var update protocol.Update
	called := h.now()
	if client.Call(ctx, protocol.PathRead, protocol.Query{}, &update) != nil {
		return
	}

	write := writeOp{to: pair{rand.Text(), rand.Text()}, outcome: "committed"}
	changes := []protocol.Change{{Key: "spread.a", Value: []byte(write.to[0])}, {Key: "spread.b", Value: []byte(write.to[1])}}
	for _, s := range update.Statements {
		for i := range changes {
			if changes[i].Key == s.Subject {
				write.from[i], changes[i].Expect = string(s.Value), s.Stamp
			}
		}
	}

	h.add(readOp{write.from}, called, h.now())
	called = h.now()
	err := client.Call(ctx, protocol.PathCommit, p.request("admin", changes...), nil)
	returned := h.now()

	switch refusal, final := errors.AsType[*protocol.Refusal](err); {
	case err == nil:
		h.commits.Add(1)
	case !final:
		write.outcome, returned = "unknown", math.MaxInt64
	case refusal.Conflict:
		write.outcome = "conflict"
	default:
		p.t.Error(err)
	}

	h.add(write, called, returned)
}

func TestHistoriesAreLinearizable(t *testing.T) {
	testenv.Full(t)
	names, faults := []string{"a", "b", "c"}, 2
	if testenv.IsSoak() {
		faults = 30
	}

	p, h := newTestPlane(t, names...), &history{start: time.Now()}
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	stop := func() { cancel(); clients.Wait() }
	defer stop()

	// Clients stay connected to an isolated leader, so they would see its stale state.
	for _, through := range [][]string{{"a"}, {"b"}, {"c"}, names} {
		clients.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
				h.edit(ctx, p, p.client("cell", through...))
			}
		})
	}

	progress := func() {
		goal := h.commits.Load() + 5
		p.await("commits", func() bool { return h.commits.Load() >= goal })
	}

	for i := range faults {
		progress()
		leader := p.leader()
		failed := time.Now()
		if p.isolated.Store(leader); i%2 == 1 {
			p.members[leader].stop()
		}

		p.create(fmt.Sprint("spread.probe-", i), append([]string{leader}, names...)...)
		t.Logf("writes resumed %v after a %s", time.Since(failed).Round(time.Millisecond), []string{"partition", "kill"}[i%2])
		progress()
		if p.isolated.Store(""); i%2 == 1 {
			p.start(leader)
		}

		index := p.members[p.leader()].node().index()
		p.await("the old leader to catch up", func() bool {
			n := p.members[leader].node()
			return n != nil && n.index() >= index
		})
	}

	stop()
	if result := porcupine.CheckOperationsTimeout(compareAndSet, h.operations, testTimeout); result != porcupine.Ok {
		t.Fatalf("%s: %v", result, h.operations)
	}

	t.Logf("%d operations, %d commits", len(h.operations), h.commits.Load())
}
