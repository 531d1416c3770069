package cell_test

import (
	"encoding/json"
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/test/sim"
)

// catchUp returns a cell's reply to api.CodeCatchUp, and the virtual time that it took.
func catchUp(t *testing.T, w *sim.World, n *sim.Node) (result api.CatchUp, took time.Duration) {
	t.Helper()
	start := w.Now()

	var response *cell.Response
	n.Command(cell.Request{Code: api.CodeCatchUp}, func(r cell.Response) { response, took = &r, w.Now()-start })
	if _, ok := w.Until(time.Minute, func() bool { return response != nil }); !ok {
		t.Fatal("no reply")
	}
	if err := json.Unmarshal(response.Payload, &result); err != nil {
		t.Fatalf("reply %+v: %v", response, err)
	}

	return result, took
}

func hasKey(t *testing.T, w *sim.World, n *sim.Node, key string) bool {
	t.Helper()
	return ask(t, w, n, cell.Request{Code: api.CodeGet, Payload: []byte(key)}).Status == api.OK
}

func clusterWithLateGossip(t *testing.T, cells int) *sim.World {
	t.Helper()
	w := cluster(t, sim.Options{Seed: 1, Cells: cells, Timing: cell.Timing{GossipDelay: 1500 * time.Millisecond}})
	w.Run(10 * time.Second)
	return w
}

func TestCatchingUpBringsWritesThatGossipHasNot(t *testing.T) {
	w := clusterWithLateGossip(t, 9)
	reader := w.Node(0)

	for _, writer := range w.Nodes()[1:] {
		key := "spread.from-" + writer.ID().String()
		ask(t, w, writer, write(api.CodeSet, key, spec(t, 0), api.ExpectAbsent))
		if hasKey(t, w, reader, key) {
			t.Fatal("the write arrived without catching up")
		}

		result, took := catchUp(t, w, reader)
		if !hasKey(t, w, reader, key) || result != (api.CatchUp{Peers: 8, Living: 8, Answered: 8}) {
			t.Errorf("%s is missing after %v: %+v", key, took, result)
		}
		t.Logf("catching up took %v", took)
	}
}

func TestCellsCatchUpWithEachOtherAtOnce(t *testing.T) {
	w := clusterWithLateGossip(t, 5)
	for _, n := range w.Nodes() {
		ask(t, w, n, write(api.CodeSet, "spread.from-"+n.ID().String(), spec(t, 0), api.ExpectAbsent))
	}

	complete := 0
	for _, n := range w.Nodes() {
		n.Command(cell.Request{Code: api.CodeCatchUp}, func(r cell.Response) {
			var result api.CatchUp
			if json.Unmarshal(r.Payload, &result) == nil && result.Answered == 4 {
				complete++
			}
		})
	}

	if _, ok := w.Until(time.Second, func() bool { return complete == 5 }); !ok {
		t.Errorf("%d of 5 cells have caught up with all others", complete)
	}
}

func TestSilentPeersNeitherHideOthersNorBlockForLong(t *testing.T) {
	w := clusterWithLateGossip(t, 5)
	reader, writer := w.Node(0), w.Node(4)

	w.Node(1).PowerOff()
	w.Node(2).PowerOff()
	ask(t, w, writer, write(api.CodeSet, "spread.web", spec(t, 0), api.ExpectAbsent))

	reader.Command(cell.Request{Code: api.CodeCatchUp}, func(cell.Response) {})
	w.Run(200 * time.Millisecond)
	if !hasKey(t, w, reader, "spread.web") {
		t.Error("the silent peers kept the cell from asking the writer")
	}

	if result, took := catchUp(t, w, reader); result.Answered != 2 || took > 3100*time.Millisecond {
		t.Errorf("right after the failure: %+v in %v", result, took)
	}

	w.Run(time.Minute)
	result, took := catchUp(t, w, reader)
	if result != (api.CatchUp{Peers: 4, Living: 2, Answered: 2}) || took > 200*time.Millisecond {
		t.Errorf("with two dead peers: %+v in %v", result, took)
	}
}

func TestCatchingUpOutlastsAHiccup(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 1, Cells: 3})
	w.Isolate(w.Node(1))
	w.After(time.Second, w.Heal)
	ask(t, w, w.Node(0), write(api.CodeSet, "spread.web", spec(t, 0), api.ExpectAbsent))

	if result, _ := catchUp(t, w, w.Node(1)); !hasKey(t, w, w.Node(1), "spread.web") {
		t.Errorf("the write is missing: %+v", result)
	}
}

func TestCutOffCellSaysThatItReachedNoPeer(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 1, Cells: 3})
	w.Isolate(w.Node(0))

	if result, _ := catchUp(t, w, w.Node(0)); result != (api.CatchUp{Peers: 2, Living: 2}) {
		t.Errorf("result %+v", result)
	}
	if r := ask(t, w, w.Node(0), write(api.CodeSet, "spread.web", spec(t, 0), api.ExpectAbsent)); r.Status != api.OK {
		t.Errorf("the write was refused: %s", r.Text)
	}
}

func TestLeavingCellWaitsUntilItsPeersKnow(t *testing.T) {
	w := cluster(t, sim.Options{Seed: 1, Cells: 3})
	w.Isolate(w.Node(0))
	w.After(700*time.Millisecond, w.Heal)
	if r := ask(t, w, w.Node(0), cell.Request{Code: api.CodeLeave, Payload: []byte{0, 5}}); r.Status != api.OK {
		t.Fatal(r.Text)
	}

	w.Node(0).PowerOff()
	w.Run(time.Minute)
	if result, _ := catchUp(t, w, w.Node(1)); result.Peers != 1 {
		t.Errorf("the cell that has left still counts as a member: %+v", result)
	}
}

// Many events make a cell publish its records again, such as a helper that reconnects, or here a change of a link.
func TestRepublishingDoesNotTakeBackADeparture(t *testing.T) {
	for _, delay := range []time.Duration{0, time.Millisecond, 100 * time.Millisecond, 400 * time.Millisecond} {
		w := cluster(t, sim.Options{Seed: 1, Cells: 2})
		leaver := w.Node(1)
		w.After(delay, func() {
			leaver.Input(func(now clock.Instant) { leaver.Cell().LinkMTUTooSmall(now, "eth1", 576, 1280) })
		})
		if r := ask(t, w, leaver, cell.Request{Code: api.CodeLeave, Payload: []byte{0, 5}}); r.Status != api.OK {
			t.Fatal(r.Text)
		}

		leaver.PowerOff()
		w.Run(time.Minute)
		if result, _ := catchUp(t, w, w.Node(0)); result.Peers != 0 {
			t.Errorf("with a change after %v, the cell that has left still counts as a member: %+v", delay, result)
		}
	}
}
