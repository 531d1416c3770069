package volumed

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/ipc/volumepb"
)

// testTransfers has transfers that take an hour, unless they are cancelled.
type testTransfers struct {
	*transfers
	begun, finished atomic.Int32
}

func withTransfers(t *testing.T, test func(*testing.T, *testTransfers)) {
	synctest.Test(t, func(t *testing.T) {
		var workers sync.WaitGroup
		defer workers.Wait()

		ts := &testTransfers{}
		ts.transfers = newTransfers(t.Context(), workers.Go, func(conn *volumepb.Conn, _ *volumepb.Request) (*volumepb.Reply, error) {
			ts.begun.Add(1)
			for range 60 {
				time.Sleep(time.Minute)
				if err := conn.Send(&volumepb.Reply{Progress: 1}); err != nil {
					return nil, err
				}
			}

			ts.finished.Add(1)
			return &volumepb.Reply{}, nil
		})
		test(t, ts)
	})
}

// abandon sends a request, and disconnects.
func (ts *testTransfers) abandon(q *volumepb.Request) {
	server, client := net.Pipe()
	client.Close()
	ts.serve(volumepb.NewConn(server), q)
}

func (ts *testTransfers) expect(t *testing.T, after time.Duration, begun, finished int32) {
	t.Helper()
	time.Sleep(after + time.Second)
	if ts.begun.Load() != begun || ts.finished.Load() != finished {
		t.Fatalf("%d transfers have begun and %d have finished, want %d and %d", ts.begun.Load(), ts.finished.Load(), begun, finished)
	}
}

func TestATransferOutlivesItsClientAndOnlyThatCommandGetsItsResult(t *testing.T) {
	withTransfers(t, func(t *testing.T, ts *testTransfers) {
		ts.abandon(&volumepb.Request{Group: "db-0", Ticket: 1})
		ts.abandon(&volumepb.Request{Group: "db-0", Ticket: 2})
		ts.expect(t, time.Hour, 1, 1)

		ts.abandon(&volumepb.Request{Group: "db-0", Ticket: 2})
		ts.expect(t, time.Hour, 1, 1)
		ts.abandon(&volumepb.Request{Group: "db-0", Ticket: 3})
		ts.expect(t, time.Hour, 2, 2)
	})
}

func TestQueuedTransfersTakeTurnsAndDelayNoWaitingClient(t *testing.T) {
	withTransfers(t, func(t *testing.T, ts *testTransfers) {
		for _, group := range []string{"a-0", "b-0", "c-0"} {
			ts.abandon(&volumepb.Request{Group: group, Queue: true})
		}
		ts.expect(t, 0, 1, 0)

		ts.abandon(&volumepb.Request{Group: "c-0"})
		ts.expect(t, 0, 2, 0)
		ts.expect(t, time.Hour, 3, 2)
	})
}

func TestAnotherRequestStopsATransfer(t *testing.T) {
	withTransfers(t, func(t *testing.T, ts *testTransfers) {
		ts.abandon(&volumepb.Request{Group: "db-0", Transfer: "first"})
		ts.abandon(&volumepb.Request{Group: "db-0", Transfer: "second"})
		ts.expect(t, time.Minute, 2, 0)

		ts.cancel("db-0")
		ts.expect(t, time.Hour, 2, 0)
	})
}
