package chaos

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func partition(r *run) {
	r.start(cluster.Options{Helpers: gatewayHelpers})
	victim, count := r.deploySite()
	check := r.undisturbed(r.Cells...)
	r.failsOver(victim, count, "isolate", func() error { return r.Partition(victim) })
	_, err := victim.Count(r.ctx, http.MethodGet, dbPort)
	r.check("the isolated owner is fenced", expect(err != nil, "it still serves the volume"))
	r.inject("heal", r.Heal)
	r.recovers(r.serving(2, 1, r.Cells...), r.counts(count, r.Cells...))
	r.sleep(3 * time.Second) // catch a second, delayed stop
	check()
}

func updateDuringPartition(r *run) {
	r.start(cluster.Options{})
	r.deploy(3)
	left, right := r.Cells[0], r.Cells[2]
	isolate := func() error { return r.Partition(right) }
	check := r.undisturbed(r.Cells...)
	r.inject("isolate "+right.Name+" and edit both sides", isolate)
	r.apply(left, r.web(3, 1, "priority 1"))
	r.apply(right, r.web(3, 1, "priority 2"))
	r.inject("heal", r.Heal)
	r.eventually("both edits are kept as a conflict", r.reports(func(s *api.Status) error {
		return expect(len(s.Conflicts) == 1 && len(s.Conflicts[0].Values) == 2, "the conflicts are %v", s.Conflicts)
	}, r.Cells...), r.prints(right, 3, "CONFLICT on spread.web", "status"))
	conflicts := r.status(left).Conflicts
	r.must(expect(len(conflicts) > 0, "no conflict to resolve"))
	resolve := func(take string) []string {
		return []string{"resolve", "web", "--seen", conflicts[0].Digest, "--take", take}
	}
	r.check("apply does not overwrite a conflict", r.prints(left, 5, "", r.applying(r.web(3, 1))...)())
	r.colloid(left, resolve("1")...)
	r.await(r.healthy)
	decided := r.colloid(left, "get", "web")
	r.check("a second decision is refused", r.prints(right, 5, "no longer in conflict", resolve("2")...)(),
		r.prints(right, 0, decided, "get", "web")())
	check()

	stop := r.load(r.Cells...)
	r.inject("isolate "+right.Name+" and update the majority", isolate)
	r.apply(left, r.web(3, 2, "update min_ready=1s"))
	r.eventually("the update completes", r.serving(2, 2, r.Except(right)...), r.serving(1, 1, right))
	r.elapsed("update")
	r.inject("heal", r.Heal)
	r.recovers(r.serving(3, 2, r.Cells...))
	r.check("some replica always answers", stop())
}

// intercept filters a cell's link for the rest of the scenario.
func (r *run) intercept(cell *cluster.Cell, filter cluster.Filter) {
	r.needTUN()
	r.inject("intercept the link of "+cell.Name, func() error {
		stop, err := cell.Intercept(filter)
		if err == nil {
			r.cleanup = append(r.cleanup, func() { _ = stop() }) // the namespace is deleted next
		}
		return err
	})
}

// Offsets in an Ethernet frame that holds UDP over IPv4.
const (
	offsetType        = 12
	offsetProtocol    = 23
	offsetDestination = 30
	offsetChecksum    = 40
	offsetPayload     = 42
)

// datagramTo reports whether a frame is a UDP datagram for the cell. Client traffic is TCP.
func datagramTo(cell *cluster.Cell, frame []byte) bool {
	return len(frame) > offsetPayload && binary.BigEndian.Uint16(frame[offsetType:]) == 0x0800 &&
		frame[offsetProtocol] == 17 && bytes.HasPrefix(frame[offsetDestination:], cell.Address.AsSlice())
}

// metric returns one of meshd's counters.
func (r *run) metric(cell *cluster.Cell, name string) int64 {
	metrics := r.status(cell).Metrics
	i := slices.IndexFunc(metrics, func(m api.Metric) bool { return strings.HasSuffix(m.Name, name) })
	r.must(expect(i >= 0, "%s has no metric %s", cell.Name, name))
	return int64(metrics[i].Value)
}

// staysAlive checks for a while that no cell declares another dead.
func (r *run) staysAlive(duration time.Duration) {
	var err error
	for end := time.Now().Add(duration); err == nil && time.Now().Before(end); r.sleep(250 * time.Millisecond) {
		err = r.reports(func(s *api.Status) error {
			return expect(!slices.ContainsFunc(s.Cells, func(c api.CellInfo) bool {
				return c.State == "dead" || c.HeldSeconds > 0
			}), "the cells are %+v", s.Cells)
		}, r.Cells...)()
	}

	r.check("no live cell is declared dead", err)
}

func packetLoss(r *run) {
	r.start(cluster.Options{})
	r.deploy(2)
	owner := r.deployDB()
	check := r.undisturbed(r.Cells...)
	var total, dropped, delayed atomic.Int64

	for _, cell := range r.Cells {
		r.intercept(cell, func(frame []byte, forward func([]byte)) {
			if !datagramTo(cell, frame) {
				forward(frame)
				return
			}

			total.Add(1)
			switch percent := rand.N(100); {
			case percent < 10:
				dropped.Add(1)
			case percent < 35:
				delayed.Add(1)
				time.AfterFunc(rand.N(50*time.Millisecond), func() { forward(frame) })
			default:
				forward(frame)
			}
		})
	}

	data := r.writeData(owner, 512<<10)
	count := r.commit(owner)
	r.elapsed("snapshot")
	r.staysAlive(20 * time.Second)
	check()
	r.losesOwner(owner, count, data)
	m := r.result.Measurements
	m["datagrams"], m["datagrams_dropped"], m["datagrams_delayed"] = total.Load(), dropped.Load(), delayed.Load()
	r.must(expect(dropped.Load() > 0 && delayed.Load() > 0, "the fault affected no datagram"))
}

func replayAndForgery(r *run) {
	const attacks, headerSize, trailerSize = 50, 16, 24
	r.start(cluster.Options{})
	r.deploy(3)
	target := r.Cells[1]
	check := r.undisturbed(r.Cells...)
	type capture struct {
		frame []byte
		send  func([]byte)
	}

	captured := make(chan capture, 2*attacks)
	r.intercept(target, func(frame []byte, forward func([]byte)) {
		forward(frame)
		size := len(frame) - offsetPayload - headerSize - trailerSize
		if size >= 0 && datagramTo(target, frame) && int(binary.BigEndian.Uint16(frame[offsetPayload+2:])) == size {
			select {
			case captured <- capture{frame, forward}:
			default:
			}
		}
	})

	r.await(func() error {
		r.apply(r.Cells[0], r.web(3, 1, fmt.Sprint("priority ", len(captured))))
		return expect(len(captured) == cap(captured), "captured only %d datagrams", len(captured))
	})

	attack := func(kind string, alter func(frame []byte)) {
		before := r.metric(target, "datagrams_unsealed_total")
		for range attacks {
			c := <-captured
			alter(c.frame)
			c.send(c.frame)
		}

		r.eventually("every "+kind+" datagram is rejected", func() error {
			rejected := r.metric(target, "datagrams_unsealed_total") - before
			r.result.Measurements[kind+"_sent"], r.result.Measurements[kind+"_rejected"] = attacks, rejected
			return expect(rejected == attacks, "%d were sent and %d rejected", attacks, rejected)
		})
	}

	attack("replayed", func([]byte) {})
	attack("forged", func(frame []byte) {
		// An unused counter passes the replay window, so only authentication can reject the datagram.
		counter := frame[len(frame)-trailerSize:]
		binary.BigEndian.PutUint64(counter, binary.BigEndian.Uint64(counter)+2000)
		clear(frame[offsetChecksum:offsetPayload])
	})

	r.staysAlive(5 * time.Second)
	check()
}
