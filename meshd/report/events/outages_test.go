package events

import (
	"testing"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller/controllertest"
	"colloid.net/meshd/mesh/wire"
)

// watcher is a cell that records the outages of the project shop.
type watcher struct {
	*controllertest.Host
	log       *Log
	failure   string
	silence   time.Duration
	isWaiting bool
	isCutOff  bool
}

func newWatcher() *watcher {
	w := &watcher{Host: controllertest.New(1)}
	w.start(Saved{})
	return w
}

func (w *watcher) start(saved Saved) {
	w.log = New(w, saved, func() ([]Site, bool) {
		site := Site{Route: "shop.test", Workload: "shop-web", Project: "shop", Failure: w.failure, Silence: w.silence, IsWaiting: w.isWaiting}
		return []Site{site}, !w.isCutOff
	})
	w.Register(w.log.Registration())
}

func (w *watcher) watch(failure string, seconds int) {
	w.failure = failure
	for range seconds {
		w.log.Tick()
		w.Instant = w.Instant.Add(time.Second)
	}
	w.log.Sweep()
}

func (w *watcher) events() (events []api.Event) {
	for _, entry := range w.log.Since(0) {
		events = append(events, entry.Event)
	}
	return events
}

func TestAnOutageOutlivesRestartsAndOtherEvents(t *testing.T) {
	w := newWatcher()
	w.watch("shop-web has crashed", 20)
	w.watch("", 1)
	w.start(Saved{Entries: w.log.Since(0), Until: w.Wall()})
	w.watch("GET / returns 500", 69)
	w.watch("", 5)
	for range 2 * Retained {
		w.log.add("other", 0, "ready")
	}

	got := api.Outages(w.events(), "shop")
	if len(got) != 1 || got[0].End.Sub(got[0].Start) != 90*time.Second || got[0].Cause != "shop-web has crashed" {
		t.Errorf("got %+v, want one outage of 90 s", got)
	}
}

func TestAnOutageLastsAsLongAsItsVisitorsWait(t *testing.T) {
	w := newWatcher()
	w.silence, w.isWaiting = 3*time.Second, true
	w.watch("shop-web has lost its host", 4)
	w.watch("", 5) // the application is back before its database
	w.isWaiting = false
	w.watch("", 5)

	if got := api.Outages(w.events(), "shop"); len(got) != 1 || got[0].End.Sub(got[0].Start) != 12*time.Second {
		t.Errorf("got %+v, want one outage of 12 s", got)
	}
}

func TestOutagesAreBounded(t *testing.T) {
	w := newWatcher()
	for range 2 * outagesRetained {
		w.watch("down", 1)
		w.watch("", 5)
	}
	if got := len(api.Outages(w.events(), "shop")); got != outagesRetained {
		t.Errorf("%d outages are retained", got)
	}

	w.Instant = w.Instant.Add(outageMemory)
	w.log.Sweep()
	if got := len(w.events()); got != 0 {
		t.Errorf("%d events are left after 30 days", got)
	}
}

func TestACellSaysWhenItWasNotWatching(t *testing.T) {
	for name, absence := range map[string]func(*watcher){
		"down": func(w *watcher) {
			w.start(Saved{Entries: w.log.Since(0), Until: w.Wall()})
			w.Instant = w.Instant.Add(time.Minute)
		},
		"cut off": func(w *watcher) {
			w.isCutOff = true
			w.watch("shop-web has lost its host", 60)
			w.isCutOff = false
		},
	} {
		w := newWatcher()
		w.watch("", 1)
		absence(w)
		w.watch("", 5)
		if got := w.events(); len(got) != 1 || got[0].Unwatched == nil || got[0].Unwatched.Duration() < time.Minute {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}

func TestADeadHostIsFiledUnderNoWorkload(t *testing.T) {
	w := newWatcher()
	w.log.AlarmChanged(api.AlarmCellDead.Critical("dead", "").ForCell(wire.CellID(2)).Affecting("spread.blog", "spread.shop"), false)
	if got := w.events()[0].Workload; got != "" {
		t.Errorf("it is filed under %s", got)
	}
}
