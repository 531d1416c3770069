package chaos

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// startControlled starts three cells that are all members of the control plane, and returns the root's public key.
func (r *run) startControlled(helpers ...string) (root string) {
	r.start(cluster.Options{Helpers: append([]string{"controld"}, helpers...)})
	root, err := r.InitTrust(r.ctx)
	r.must(err)
	r.must(r.EnableControl(r.ctx, r.Cells...))
	return root
}

// writing returns the arguments that create a workload without replicas.
func (r *run) writing(name string) []string {
	return r.applying(fmt.Sprintf("spread %s { process %s; replicas 0 }", name, r.Program("hello")))
}

// entry is an entry of the control plane's ledger.
type entry struct {
	Subject, Hash string
	Buffered      bool
}

func (r *run) ledger(flags ...string) (entries []entry, err error) {
	output, err := r.Running()[0].Command(r.ctx, append([]string{"cluster", "audit", "log", "-n", "0", "-o", "json"}, flags...)...)
	if err == nil {
		err = json.Unmarshal([]byte(output), &entries)
	}
	return entries, err
}

func hasWorkload(s *api.Status, name string) bool {
	return slices.ContainsFunc(s.Workloads, func(w api.WorkloadStatus) bool { return w.Key == "spread."+name })
}

// writeContinuously creates workloads through a cell, one after another. stop returns the names of the acknowledged
// ones and the longest time between two acknowledgements.
func (r *run) writeContinuously(cell *cluster.Cell, count *atomic.Int32) (stop func() ([]string, time.Duration)) {
	var writer sync.WaitGroup
	var stopped atomic.Bool
	var names []string
	var gap time.Duration
	arguments := append(r.writing("${NAME}"), "--set")

	writer.Go(func() {
		for n, last := 0, time.Now(); !stopped.Load(); n++ {
			name := fmt.Sprint("write-", n)
			if _, err := cell.Command(r.ctx, append(arguments, "NAME="+name)...); err == nil {
				names, gap, last = append(names, name), max(gap, time.Since(last)), time.Now()
				count.Add(1)
			}
		}
	})

	r.cleanup = append(r.cleanup, func() { stop() })
	return func() ([]string, time.Duration) {
		stopped.Store(true)
		writer.Wait()
		return names, gap
	}
}

func leaderCrash(r *run) {
	root := r.startControlled()
	r.deploy(3)
	leader, err := r.ControlLeader(r.ctx)
	r.must(err)
	client := r.Except(leader)[0]
	check := r.undisturbed(r.Except(leader)...)
	var count atomic.Int32
	stop := r.writeContinuously(client, &count)
	fiveMore := func() condition {
		want := count.Load() + 5
		return func() error { return expect(count.Load() >= want, "only %d writes succeeded", count.Load()) }
	}

	r.await(fiveMore())
	r.inject("power off the leader, "+leader.Name, leader.PowerOff)
	r.eventually("writes resume", fiveMore())
	names, gap := stop()
	r.result.Measurements["writes"], r.result.Measurements["write_gap_ms"] = int64(len(names)), gap.Milliseconds()

	r.powerOn(leader)
	r.recovers(r.serving(3, 1, r.Cells...))
	r.eventually("every cell has every acknowledged write", r.reports(func(s *api.Status) error {
		missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return hasWorkload(s, name) })
		return expect(len(missing) == 0, "lacks %v", missing)
	}, r.Cells...))

	r.eventually("the ledger lists them once and in order", func() error {
		entries, err := r.ledger()
		var got []string
		for _, e := range entries {
			if name := strings.TrimPrefix(e.Subject, "spread."); slices.Contains(names, name) {
				got = append(got, name)
			}
		}
		return errors.Join(err, expect(slices.Equal(got, names), "it lists %v, want %v", got, names))
	})

	export := filepath.Join(r.Directory, "ledger")
	r.await(r.prints(client, 0, "", "cluster", "audit", "export", export))
	r.check("the ledger verifies offline", r.prints(client, 0, "", "cluster", "audit", "verify", "--ledger", export, "--root", root)())
	check()
}

// judges holds if the cells' verdicts on the control plane's bundles pass a test.
func (r *run) judges(test func(*api.BundleStatus) bool, cells ...*cluster.Cell) condition {
	return r.reports(func(s *api.Status) error {
		return expect(s.Control != nil && test(s.Control), "the bundle is %+v", s.Control)
	}, cells...)
}

func controlPlaneOutage(r *run) {
	root := r.startControlled(gatewayHelpers...)
	for i := range r.Cells {
		r.must(r.WriteHelperPolicy(i, "trust", "root "+root+"\nmax_age 15s\n"))
	}

	victim, count := r.deploySite()
	others := r.Except(victim)
	check := r.undisturbed(others...)
	r.inject("kill every controld", func() error { return r.StopControld(r.ctx, r.Cells...) })
	r.check("a write fails clearly", r.prints(others[0], 1, "no quorum", r.writing("refused")...)())
	r.eventually("hosts report a stale bundle", r.judges(func(b *api.BundleStatus) bool { return !b.Fresh }, r.Cells...))
	r.failsOver(victim, count, "power off", victim.PowerOff)

	r.eventually("observations wait in the outbox", func() error {
		return expect(slices.ContainsFunc(others, func(cell *cluster.Cell) bool {
			outbox := r.status(cell).Outbox
			return outbox != nil && outbox.Buffered > 0
		}), "no cell has a buffered observation")
	})

	for _, cell := range r.Cells {
		r.must(expect(len(cell.Running("controld")) == 0, "controld is running on %s", cell.Name))
	}

	r.inject("start two members", func() error { return r.StartControld(r.ctx, others...) })
	r.eventually("writes resume", r.prints(others[0], 0, "", r.writing("accepted")...),
		r.reports(func(s *api.Status) error {
			return expect(hasWorkload(s, "accepted") && !hasWorkload(s, "refused"), "the workloads are %+v", s.Workloads)
		}, others...))

	r.elapsed("recovery")
	r.eventually("observations reach the ledger marked as buffered", func() error {
		entries, err := r.ledger("--observations")
		return errors.Join(err, expect(slices.ContainsFunc(entries, func(e entry) bool { return e.Buffered }),
			"none of %d observations is marked", len(entries)))
	})

	check()
}

// skew steps a cell's clock, and confirms the fault by the Date header of its web instance.
func (r *run) skew(cell *cluster.Cell, offset time.Duration) {
	r.inject(fmt.Sprint("set the clock offset of ", cell.Name, " to ", offset), func() error {
		return cell.SkewClock(offset)
	})
	response, err := r.HTTP(r.Timeout).Head(url(cell))
	r.must(err)
	date, err := http.ParseTime(response.Header.Get("Date"))
	r.must(errors.Join(err, response.Body.Close()),
		expect((time.Until(date)-offset).Abs() < time.Minute, "the clock of %s shows %v", cell.Name, date))
}

func clockSkew(r *run) {
	r.start(cluster.Options{Helpers: []string{"controld"}})
	r.deploy(3)
	owner := r.deployDB()
	others := r.Except(owner)
	r.must(r.EnableControl(r.ctx, owner))
	check := r.undisturbed(r.Cells...)
	skewBoth := func(offset time.Duration) {
		r.skew(others[0], offset)
		r.skew(others[1], -offset)
	}

	skewed := r.judges(func(b *api.BundleStatus) bool { return b.Skewed && b.Trusted && b.Fresh }, others...)
	skewBoth(time.Hour)
	r.eventually("hosts report skew, not staleness", skewed, r.prints(owner, 3, "clock skew", "status"))
	r.elapsed("detection")
	r.apply(owner, r.idle())
	r.await(idlers(owner, 1))
	r.staysAlive(5 * time.Second)
	r.check("skewed hosts hold new revisions", idlers(others[0], 0)(), idlers(others[1], 0)())
	skewBoth(0)
	r.recovers(idlers(others[0], 1), idlers(others[1], 1))

	skewBoth(time.Hour)
	r.await(skewed)
	data := r.writeData(owner, 4096)
	count := r.commit(owner)
	check()
	r.losesOwner(owner, count, data)
}
