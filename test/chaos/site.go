package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// The site under test consists of web, a stateless server, and optionally db, a counter on a replicated volume.
const (
	webPort = 8080
	dbPort  = 8081
	volume  = "db-0"
)

// web returns the workload web. Its processes have the version in their environment.
func (r *run) web(replicas, version int, lines ...string) string {
	return fmt.Sprintf("spread web { process %s; replicas %d; env VERSION %d; port %d\n"+
		"health http %[4]d /healthz interval=500ms timeout=5s\n%s\n}\n",
		r.Program("hello"), replicas, version, webPort, strings.Join(lines, "\n"))
}

func (r *run) db(lines ...string) string {
	return fmt.Sprintf("stateful db { process %s; port %d; volume data /data every=1h; failover_after 5s\n%s\n}\n",
		r.Program("hello"), dbPort, strings.Join(lines, "\n"))
}

// applying returns the arguments that apply a workload file with the given text.
func (r *run) applying(text string) []string {
	path := filepath.Join(r.Directory, "site.colloid")
	r.must(os.WriteFile(path, []byte(text), 0o600))
	return []string{"apply", "-f", path}
}

func (r *run) apply(cell *cluster.Cell, text string) { r.colloid(cell, r.applying(text)...) }

// colloid runs a command that must succeed.
func (r *run) colloid(cell *cluster.Cell, arguments ...string) string {
	output, err := cell.Command(r.ctx, arguments...)
	r.must(err)
	return output
}

func (r *run) status(cell *cluster.Cell) *api.Status {
	status, err := cell.Status(r.ctx)
	r.must(err)
	return status
}

// anyExit makes prints ignore the exit status.
const anyExit = -1

// prints holds if a command exits with the given status and its output contains text.
func (r *run) prints(cell *cluster.Cell, exit int, text string, arguments ...string) condition {
	return func() error {
		result, err := cell.Run(r.ctx, arguments...)
		output := result.Output + result.Errors
		return errors.Join(err, expect((exit == anyExit || result.Exit == exit) && strings.Contains(output, text),
			"colloid %s on %s: exit status %d: %s", strings.Join(arguments, " "), cell.Name, result.Exit, output))
	}
}

// reports holds if the status of each cell passes a test.
func (r *run) reports(test func(*api.Status) error, cells ...*cluster.Cell) condition {
	return func() error {
		for _, cell := range cells {
			status, err := cell.Status(r.ctx)
			if err == nil {
				err = test(status)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", cell.Name, err)
			}
		}

		return nil
	}
}

// healthy holds if the running cells see each other, supervise their workloads and need no operator.
func (r *run) healthy() error {
	return r.reports(func(s *api.Status) error {
		alive := len(slices.DeleteFunc(s.Cells, func(c api.CellInfo) bool { return c.State != "alive" }))
		supervised := slices.ContainsFunc(s.Cell.Helpers, func(h api.HelperInfo) bool {
			return h.Name == "runnerd" && h.Connected
		})
		return expect(s.Cell.State == "active" && alive == len(r.Running()) && supervised && !s.NeedsHuman,
			"%s with %d cells alive, helpers %v and alarms %v", s.Cell.State, alive, s.Cell.Helpers, s.Alarms)
	}, r.Running()...)()
}

// instances returns the environments of a cell's web processes by PID. It asks the kernel, not the cluster.
func instances(cell *cluster.Cell) map[int][]string {
	found := cell.Running("hello")
	maps.DeleteFunc(found, func(_ int, env []string) bool { return !slices.Contains(env, fmt.Sprint("PORT=", webPort)) })
	return found
}

func url(cell *cluster.Cell) string { return fmt.Sprintf("http://%s:%d/", cell.Address, webPort) }

// serving holds if the cells run exactly this many web processes, which have the version and answer.
func (r *run) serving(replicas, version int, cells ...*cluster.Cell) condition {
	return func() error {
		count := 0
		for _, cell := range cells {
			for _, env := range instances(cell) {
				if !slices.Contains(env, fmt.Sprint("VERSION=", version)) {
					return fmt.Errorf("%s runs another version than %d", cell.Name, version)
				}
				if _, err := r.Get(r.ctx, url(cell)); err != nil {
					return err
				}
				count++
			}
		}

		return expect(count == replicas, "%d instances answer, want %d", count, replicas)
	}
}

// deploy applies version 1 of web and waits until every cell knows that it is ready.
func (r *run) deploy(replicas int, lines ...string) {
	r.await(r.prints(r.Cells[0], 0, "", r.applying(r.web(replicas, 1, lines...))...)) // a new VIP pool takes a moment
	r.await(r.reports(func(s *api.Status) error {
		return expect(len(cluster.ReadyInstances(s, "spread.web")) == replicas, "web is not ready: %+v", s.Workloads)
	}, r.Cells...), r.serving(replicas, 1, r.Cells...))
}

// load sends requests that fail only if none of the cells answers. The result stops it and reports any failure.
func (r *run) load(cells ...*cluster.Cell) condition {
	var urls []string
	for _, cell := range cells {
		urls = append(urls, url(cell))
	}

	load := r.StartLoad(r.ctx, 20*time.Millisecond, func() []string { return urls })
	r.cleanup = append(r.cleanup, func() { load.Stop() })
	return func() error {
		result := load.Stop()
		r.result.Measurements["requests"] += int64(result.Requests)
		r.result.Measurements["failed_requests"] += int64(result.Errors)
		return expect(result.Requests > 0 && result.Errors == 0, "%d of %d failed, the last with %v",
			result.Errors, result.Requests, result.LastError)
	}
}

// undisturbed sends requests without retries to each web instance on the cells. The result checks that none of them
// failed a request or restarted.
func (r *run) undisturbed(cells ...*cluster.Cell) (check func()) {
	loads, pids := map[*cluster.Cell]condition{}, map[*cluster.Cell]int{}
	for _, cell := range cells {
		for pid := range instances(cell) {
			loads[cell], pids[cell] = r.load(cell), pid
		}
	}

	r.must(expect(len(loads) > 0, "no instance to send requests to"))
	return func() {
		var failed, restarted []error
		for cell, stop := range loads {
			now := slices.Collect(maps.Keys(instances(cell)))
			failed = append(failed, stop())
			restarted = append(restarted,
				expect(slices.Equal(now, []int{pids[cell]}), "process %d on %s became %v", pids[cell], cell.Name, now))
		}

		r.check("no request fails", failed...)
		r.check("no healthy instance restarts", restarted...)
	}
}

// deployDB starts the counter and returns the owner of its volume.
func (r *run) deployDB(lines ...string) *cluster.Cell {
	r.apply(r.Cells[0], r.db(lines...))
	owner, err := cluster.WaitVolume(r.ctx, r.Cells, volume, "ok")
	r.must(err)
	r.await(r.counts(0, owner))
	return owner
}

// commit increments the counter, waits for a committed snapshot and returns the counter's value.
func (r *run) commit(owner *cluster.Cell) (count int) {
	r.await(func() (err error) { count, err = owner.Count(r.ctx, http.MethodPost, dbPort); return err })
	r.await(r.prints(owner, 0, "committed", "volume", "snapshot", "db"))
	return count
}

// counts holds if exactly one of the cells serves the counter, with this value.
func (r *run) counts(want int, cells ...*cluster.Cell) condition {
	return func() error {
		var got []int
		for _, cell := range cells {
			if count, err := cell.Count(r.ctx, http.MethodGet, dbPort); err == nil {
				got = append(got, count)
			}
		}
		return expect(slices.Equal(got, []int{want}), "the counters that answer are %v, want [%d]", got, want)
	}
}

// gatewayHelpers are the helpers that deploySite needs.
var gatewayHelpers = []string{"bpfd", "gwd"}

func (r *run) vip() string { return fmt.Sprintf("vip %s:80 target=%d", r.VIP(0), webPort) }

// deploySite gives one of three cells the volume, the VIP and one of two web replicas. It returns that cell and the
// committed value of the counter.
func (r *run) deploySite() (victim *cluster.Cell, count int) {
	r.needTUN()
	victim = r.deployDB()
	number := slices.Index(r.Cells, victim)
	r.must(r.MakeGateway(number, "", ""))
	r.deploy(2, r.vip(), fmt.Sprint("constraint number!=", (number+1)%3))
	r.deploy(2, r.vip())
	count = r.commit(victim)

	r.await(func() error { // the VIP stays with its first gateway, unless the machine stalls
		for _, other := range []int{(number + 1) % 3, (number + 2) % 3} {
			r.must(r.WriteHelperPolicy(other, "gwd", "# not a gateway"))
		}
		_, err := r.WaitVIP(r.ctx, r.VIP(0), 1)
		r.must(err, r.MakeGateway(0, "", ""), r.MakeGateway(1, "", ""), r.MakeGateway(2, "", ""))
		owner, err := r.WaitVIP(r.ctx, r.VIP(0), 3)
		return errors.Join(err, expect(owner == victim, "the VIP moved before the fault"))
	})

	r.sleep(time.Second) // a new gateway listens before it may take over
	return victim, count
}

func (r *run) needTUN() {
	_, err := os.Stat("/dev/net/tun")
	r.need(err == nil, "/dev/net/tun")
}

// failsOver injects a fault into the cell that deploySite returned, and checks that the others take over its work.
func (r *run) failsOver(victim *cluster.Cell, count int, what string, fault func() error) {
	others, vip := r.Except(victim), "http://"+r.VIP(0).String()
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()

	stop := r.MeasureGap(ctx, vip)
	r.inject(what+" "+victim.Name, fault)
	r.eventually("the replica is replaced", r.serving(2, 1, others...))
	r.elapsed("workload_failover")
	r.eventually("the volume fails over with its committed data", r.counts(count, others...))
	r.elapsed("volume_failover")
	r.eventually("status reports the possible loss", r.prints(others[0], 3, "lost any writes", "status"))
	r.colloid(others[0], "volume", "acknowledge", "db")
	ids := []string{r.status(others[0]).Cell.ID, r.status(others[1]).Cell.ID}

	err := r.poll(r.reports(func(s *api.Status) error {
		return expect(len(s.VIPs) == 1 && slices.Contains(ids, s.VIPs[0].Owner), "the VIP is %+v", s.VIPs)
	}, others...), func() (err error) {
		for i := 0; i < 20 && err == nil; i++ { // enough to hit a stale backend
			_, err = r.Get(ctx, vip)
		}
		return err
	})
	r.check("the VIP moves and answers", err)
	if err == nil {
		gap, err := stop()
		r.must(err)
		r.result.Measurements["vip_gap_ms"] = gap.Milliseconds()
	}
}
