package snapshot

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// A scenario is a list of steps, separated by semicolons or line breaks. The first cell starts as the owner.
//
//	cells NAME[/ZONE]...   the cluster
//	with KEY VALUE,...     applies the workload with these lines; it has "volume data /data" unless they name one
//	DURATION               lets time pass
//	FAULT CELL...          see faults
//	writer CELL...|nobody  checks who runs the workload now
//	lost DURATION          checks that the missing writes span at most this long, and that status reports them all
//	state, alarm, quiet, losses, loss-alarms, branch, replicas, at-risk
//	                       check the status on the last cell that is up
var scenarios = map[string]string{
	"a blip does not even pause the workload": `cells a b c; with; 5m
		cut a; 25s; writer a; heal a; 5m; writer a; lost 0s; quiet`,
	"a longer blip pauses it but loses nothing": `cells a b c; with; 5m
		cut a; 110s; writer nobody; state failover; heal a; 5s; writer a; lost 0s; 2m; quiet`,
	"an owner that reboots continues": `cells a b c; with; 5m
		off a; 100s; on a; 10s; writer a; lost 0s; 2m; quiet`,
	"an owner that boots last continues": `cells a b c; with; 5m
		off a b c; 10m; on b c; 25s; on a; 10s; writer a; lost 0s`,
	"a dead owner is replaced after the delay": `cells a b c; with; 330s
		off a; 119s; writer nobody; 5s; writer b; lost 61s; alarm lost any writes between
		on a; 1m; writer b; branch a; 10m; alarm lost any writes between`,
	"a loss is reported until it is acknowledged": `cells a b c d e; with failover_after 5s, volume data /data every=5s; 32s
		off a; 3m; off b; 3m; losses 2; lost 4m; acknowledge; 1s; quiet; losses 2`,
	"the delay counts from the last replica that heard the owner": `cells a b c; with; 5m
		cut b; 10m; heal b; cut a; 100s; writer nobody; heal a; 5s; writer a; lost 0s`,
	"skewed clocks do not change the loss": `cells a b c; ahead b; with; 330s
		off a; 125s; writer b; lost 61s`,
	"an idle volume is current, however old its snapshot": `cells a b c; with; 2m; idle; 10m; at-risk 61s; quiet
		off a; 125s; writer b; lost 0s`,

	"a volume that no workload uses has nothing to lose": `cells a b c; with; 2m
		with replicas 0; 90s; at-risk 0s; off a; 1m; with; 70s; writer b; lost 0s; losses 0`,
	"its owner starts nothing until the replicas know": `cells a b c; with; 2m
		with replicas 0; 90s; cut a; 1s; with; 10s; writer nobody; 2m; writer b; lost 0s; losses 0`,
	"and then it has again": `cells a b c; with; 2m
		with replicas 0; 90s; with; 10s; writer a; off a; 125s; writer b; losses 1; lost 11s`,

	"stale replicas wait for the owner": `cells a b c; with; 2m
		full b c; 10m; state behind; cut a; 10m; writer nobody; state unavailable; alarm more than the max_loss of 3m30s
		heal a; 5s; writer a; lost 0s`,
	"failing snapshots make the volume wait for its owner": `cells a b c; with; 2m
		full a; 10m; state behind; off a; 10m; writer nobody; alarm more than the max_loss
		promote b; 5s; writer b; lost 11m`,
	"restarts do not hide an old commit": `cells a b c; with; 2m
		full b c; 170s; restart a; 50s; restart a b c; 5s; state behind`,
	"a replica remembers its leases across a restart": `cells a b c; with; 2m
		full a; 10m; off a; restart b c; 10m; writer nobody`,
	"a replica that missed the owner's last leases learns of them": `cells a b c; with; 2m
		full a; cut b; 10m; off a; unsuited c; heal b; 10m; writer nobody`,
	"a larger max_loss allows the takeover": `cells a b c; with max_loss 1h; 2m
		full b c; 10m; off a; free b c; 125s; writer b; lost 11m`,
	"so does one that is applied after the failure": `cells a b c; with; 2m
		full b c; 10m; off a; free b c; 5m; writer nobody; with max_loss 1h; 5s; writer b`,
	"an operator can call off a takeover": `cells a b c; with; 2m
		off a; 1m; with failover_after 10m; 8m; writer nobody; with no_failover true; 5m; writer nobody; on a; 5s; lost 0s`,
	"also if the owner's clock is ahead": `cells a b c; ahead a; with; 2m
		full a; 10m; off a; restart b c; 10m; writer nobody`,
	"setting the owner's clock back hides no loss": `cells a b c; ahead a; with; 2m
		full a; 10s; set-back a; 10m; state behind; off a; 10m; writer nobody`,
	"a long outage of all cells needs no operator": `cells a b c; with; 330s
		off a b c; 10m; on b c; 130s; writer b; lost 61s`,
	"nor does a replica that reboots during the delay": `cells a b c; with volume data /data every=5s; 2m
		off a; 10s; off b; 40s; on b; 130s; writer b; lost 6s`,
	"a deaf owner is replaced": `cells a b c; with volume data /data every=5s; 2m
		deafen a; 3m; writer b; lost 36s`,
	"shortening the delay after the failure does not prevent the takeover": `cells a b c; with volume data /data every=5s; 2m
		off a; 10s; with failover_after 5s, volume data /data every=5s; 2m; writer b`,
	"a loss stands until the writes that were given back are committed": `cells a b c; with max_loss 1h; 330s
		stalled b c; off a; 5m; full b c; on a; 10s; writer a; off a; free b c; unstalled b c; 130s; writer b; lost 6m`,
	"writes after a promotion are reported even if their owner was switched off": `cells a b; with; 330s
		cut a; 5m; promote b; 5m; off a; heal a; on a; 1m; writer b; lost 11m`,
	"with ap, restarting meshd does not count as stopping": `cells a b; with failover ap; 5m
		cut b; 10s; restart a; 10m; heal b; 1m; writer a`,
	"the default max_loss allows for the longer lease of a planned restart": `cells a b c; with volume data /data every=5s; 2m
		announce a; 2s; kill-meshd a; 70s; writer a; off a; 100s; writer b; lost 78s`,
	"an explicit one does not": `cells a b c; with max_loss 45s, volume data /data every=5s; 2m
		announce a; 2s; kill-meshd a; 70s; off a; 10m; writer nobody; alarm more than the max_loss of 45s`,
	"a lease is not counted from the boot": `cells a b c; with; 2m
		off a; 10s; on a; 200ms; cut a; 5s; writer nobody`,

	"no cell takes a volume that it cannot run": `cells a b c; unsuited b c; with; 5m
		cut a; 10m; writer nobody; alarm no replica can run; heal a; 5s; writer a; lost 0s`,
	"no cell takes a volume that it cannot unpack": `cells a b c; with; 5m
		cramped b; off a; 130s; writer c`,
	"the only cell that can run it fetches the newest snapshot": `cells a b c; unsuited b; with; 2m
		full c; 70s; off a; free c; 130s; writer c; lost 61s`,
	"an owner that returns before anyone has written gets the volume back": `cells a b c; with; 330s
		stalled b c; off a; 5m; alarm lost any writes; on a; 10s; writer a; lost 0s; 2m; quiet`,

	"with two cells, unplugging the idle one changes nothing": `cells a b; with; 5m
		unplug b; 10m; writer a; heal b; 2m; writer a; lost 0s; quiet`,
	"with two cells, only an operator replaces the owner": `cells a b; with; 330s
		off a; 10m; writer nobody; alarm needs three replicas; promote b; 5s; writer b; lost 61s`,
	"a promotion during a partition reports what the old owner went on writing": `cells a b; with; 330s
		cut a; 5m; promote b; 5m; writer a b; heal a; 1m; writer b; branch a; lost 11m`,
	"with ap, an unplugged replica does not elect itself": `cells a b; with failover ap; 5m
		unplug b; 10m; writer a; heal b; 2m; lost 0s; quiet`,
	"with ap, an owner that never stopped serving continues": `cells a b; with failover ap; 5m
		cut b; 10m; writer a b; heal b; 1m; writer a; branch b; lost 481s; loss-alarms 1`,
	"also if the other side has moved the volume": `cells a b c; with failover ap; 5m
		split b c; 5m; writer a b; unsuited b; 2m; writer a c; join b c; 1m; writer a; lost 5m`,
	"also if the other side has failed over again": `cells a b c; with failover ap; 5m
		split b c; 5m; writer a b; off b; 5m; writer a c; join c; 1m; writer a; lost 8m`,
	"with ap, the first of three owners continues": `cells a b c; with failover ap; 5m
		split b c; 5m; cut c; 5m; writer a b c; heal c; 1m; writer a b; join b c; 1m; writer a; lost 9m`,
	"with ap, an owner that was off has stopped, even if a replica booted with it": `cells a b c; with failover ap; 5m
		off a c; 10m; writer b; split a c; on a c; 10s; join a c; 1m; writer b`,
	"with ap, a promotion is final": `cells a b; with failover ap; 5m
		cut b; 1m; heal b; 1m; cut a; 30s; promote b; 5m; writer a b; heal a; 1m; writer b; lost 7m`,
	"with ap, an owner that was unplugged counts as stopped": `cells a b; with failover ap; 5m
		unplug a; 10m; writer a b; heal a; 1m; writer b; branch a; lost 11m`,

	"a clean shutdown hands the volume over at once": `cells a b c; with; 330s
		shutdown a; 2s; writer b; lost 0s; losses 0; on a; 2m; quiet`,
	"also with two cells": `cells a b; with; 330s
		shutdown a; 2s; writer b; lost 0s; losses 0`,
	"but not with no_failover true": `cells a b c; with no_failover true; 330s
		shutdown a; 10m; writer nobody; on a; 5s; writer a; lost 0s`,
	"a volume without takeover needs no lease": `cells a b c; with no_failover true; 2m
		off b c; kill-meshd a; 10m; writer a`,
	"shortening the delay never allows two writers": `cells a b c; with failover_after 10m; 2m
		with failover_after 5s; 1s; cut a; 1m; writer b`,

	"replicas are spread over zones": `cells a/1 b/1 c/2 d/2 e/3 f/3; with; 2m; replicas a c e
		off a b; 130s; writer c`,
	"replicas move to a zone that becomes available": `cells a/1 b/1 c/2 d/3; off d; 10s; with; 2m; replicas a b c
		on d; 2m; replicas a c d`,
	"a replica that can run the workload comes before zones": `cells a/1 b/1 c/2 d/3; unsuited c d; with; 2m
		off a; 130s; writer b`,
}

var faults = map[string]func(*testCell){
	"off":        (*testCell).powerOff,
	"on":         func(c *testCell) { c.off, c.booted = false, c.now; c.startMeshd() },
	"kill-meshd": func(c *testCell) { c.volumes = nil },
	"restart":    (*testCell).startMeshd,
	"cut":        func(c *testCell) { c.cut = true },
	"unplug":     func(c *testCell) { c.cut, c.unplugged = true, true },
	"heal":       func(c *testCell) { c.cut, c.unplugged = false, false },
	"split":      func(c *testCell) { c.split = true },
	"join":       func(c *testCell) { c.split = false },
	"announce":   func(c *testCell) { c.restarting = true },
	"full":       func(c *testCell) { c.full = true },
	"free":       func(c *testCell) { c.full = false },
	"cramped":    func(c *testCell) { c.cramped = true },
	"unsuited":   func(c *testCell) { c.unsuited = true },
	"stalled":    func(c *testCell) { c.stalled = true },
	"unstalled":  func(c *testCell) { c.stalled = false },
	"deafen":     func(c *testCell) { c.deaf = true },
	"set-back":   func(c *testCell) { c.skew -= time.Hour },
	"ahead":      func(c *testCell) { c.skew = time.Hour },
	"shutdown": func(c *testCell) {
		c.running, c.local.Closing = false, true
		c.pass(2 * time.Second)
		c.powerOff()
	},
	"promote": func(c *testCell) {
		c.request(api.VolumeRequest{Owner: uint64(c.id), Epoch: c.status().Volumes[0].Epoch})
	},
}

func TestScenarios(t *testing.T) {
	testenv.Full(t)
	for name, script := range scenarios {
		t.Run(name, func(t *testing.T) {
			w := &world{t: t}
			for step := range strings.FieldsFuncSeq(script, func(r rune) bool { return r == ';' || r == '\n' }) {
				verb, argument, _ := strings.Cut(strings.TrimSpace(step), " ")
				if err := w.play(verb, argument); err != nil {
					t.Fatalf("at %v, %q: %v", w.now, strings.TrimSpace(step), err)
				}
			}
		})
	}
}

// pass lets time pass. Only ap and a promotion may lead to two writers.
func (w *world) pass(d time.Duration) {
	for end := w.now + d; w.now < end; {
		w.step()
		if len(w.writers()) > 1 && w.spec.Failover != workload.FailoverAP && len(w.cells) > 2 {
			w.t.Fatalf("at %v, %v write at once", w.now, w.writers())
		}
	}
}

func (w *world) observer() *testCell {
	for _, c := range slices.Backward(w.cells) {
		if c.volumes != nil && !c.cut {
			return c
		}
	}
	return nil
}

func (w *world) status() (s api.Status) {
	w.observer().volumes.Status(&s)
	return s
}

func (w *world) request(q api.VolumeRequest) {
	q.Name = groupName
	payload, _ := json.Marshal(q)
	w.observer().parent.Registration().Commands[api.CodeVolume](payload, func(r controller.Response) {
		if r.Status != api.OK {
			w.t.Fatal(r.Text)
		}
	})
}

func (w *world) play(verb, argument string) error {
	if d, err := time.ParseDuration(verb); err == nil {
		w.pass(d)
		return nil
	}

	switch verb {
	case "cells":
		for word := range strings.FieldsSeq(argument) {
			c := &testCell{world: w, id: wire.CellID(len(w.cells) + 1), store: map[string]entry{},
				seen: map[wire.CellID]time.Duration{}, wrote: -1}
			c.name, c.zone, _ = strings.Cut(word, "/")
			w.cells = append(w.cells, c)
			c.startMeshd()
		}
	case "with":
		return w.apply(argument)
	case "idle":
		w.idle = true
	case "acknowledge":
		for _, loss := range w.status().Volumes[0].Losses {
			w.request(api.VolumeRequest{Acknowledge: []string{loss.ID}})
		}
	default:
		if faults[verb] == nil {
			return w.check(verb, argument)
		}
		for name := range strings.FieldsSeq(argument) {
			faults[verb](w.cells[name[0]-'a'])
		}
	}

	return nil
}

func (w *world) apply(lines string) error {
	if !strings.Contains(lines, "volume") {
		lines += ", volume data /data"
	}

	blocks, err := workload.Parse("db", []byte("stateful db { image db\n"+strings.ReplaceAll(lines, ",", "\n")+"\n}"))
	if err == nil {
		w.spec = blocks[0].Spec
		w.changes++
	}

	return err
}

func (w *world) check(verb, want string) error {
	if verb == "writer" {
		if got := strings.Join(w.writers(), " "); got != strings.TrimPrefix(want, "nobody") {
			return fmt.Errorf("the writers are %q", got)
		}
		return nil
	}

	s := w.status()
	v := s.Volumes[0]
	limit, _ := time.ParseDuration(want)
	var ok bool

	switch verb {
	case "lost":
		return w.checkLoss(v, limit)
	case "state":
		ok = string(v.State) == want
	case "quiet":
		ok = len(s.Alarms) == 0 && v.State == "ok"
	case "alarm":
		ok = slices.ContainsFunc(s.Alarms, func(a api.Alarm) bool { return a.Severity == "critical" && strings.Contains(a.Text, want) })
	case "losses":
		ok = fmt.Sprint(len(v.Losses)) == want
	case "loss-alarms":
		ok = fmt.Sprint(strings.Count(fmt.Sprint(s.Alarms), ": a failover lost any writes")) == want
	case "at-risk":
		ok = !v.AtRisk.From.IsZero() && v.AtRisk.Duration() <= limit
	case "branch":
		ok = w.namesOf(v, func(r api.VolumeReplica) bool { return r.Branches > 0 }) == want
	case "replicas":
		ok = w.namesOf(v, func(r api.VolumeReplica) bool { return r.Member }) == want
	}

	if !ok {
		return fmt.Errorf("status is %+v with alarms %+v", v, s.Alarms)
	}

	return nil
}

func (w *world) namesOf(v api.VolumeStatus, selected func(api.VolumeReplica) bool) string {
	var names []string
	for _, c := range w.cells {
		if slices.ContainsFunc(v.Replicas, func(r api.VolumeReplica) bool { return r.Cell == c.id.String() && selected(r) }) {
			names = append(names, c.name)
		}
	}
	return strings.Join(names, " ")
}

// checkLoss compares the acknowledged writes with those that the owner has.
func (w *world) checkLoss(v api.VolumeStatus, limit time.Duration) error {
	owner := w.cells[slices.IndexFunc(w.cells, func(c *testCell) bool { return c.id.String() == v.Owner })]
	kept := owner.live.all()
	missing := slices.DeleteFunc(slices.Clone(w.writes), func(each *write) bool { return kept[each] })
	if len(missing) == 0 {
		return nil
	}
	if span := missing[len(missing)-1].at - missing[0].at + tick; span > limit {
		return fmt.Errorf("writes of %v are missing", span)
	}

	for _, each := range missing {
		at := worldEpoch.Add(each.at)
		covers := func(l api.VolumeLoss) bool { return !at.Before(l.From) && !at.After(l.To) }
		if !slices.ContainsFunc(v.Losses, covers) {
			return fmt.Errorf("the write at %v is missing, but status reports only %v", at.UTC(), v.Losses)
		}
	}

	return nil
}
