package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// The settings of the volume under random faults. They are a sixth of the defaults or less, to keep a run short.
const (
	snapshotInterval = 2 * time.Second
	failoverAfter    = 20 * time.Second
	maxLoss          = 20 * time.Second
)

// acknowledged is a write that the workload has confirmed, and when the client sent it and got the answer.
type acknowledged struct {
	entry        string
	began, ended time.Time
}

// journal records every acknowledged write.
type journal struct {
	mutex  sync.Mutex
	writes []acknowledged
}

func (j *journal) all() []acknowledged {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	return slices.Clone(j.writes)
}

func journalURL(cell *cluster.Cell) string {
	return fmt.Sprintf("http://%s:%d/journal", cell.Address, dbPort)
}

// startWriters sends writes to every cell for the rest of the scenario, so that any cell that accepts one is noticed.
func (r *run) startWriters() *journal {
	j := &journal{}
	ctx, cancel := context.WithCancel(r.ctx)
	var writers sync.WaitGroup
	r.cleanup = append(r.cleanup, func() { cancel(); writers.Wait() })

	for _, cell := range r.Cells {
		writers.Go(func() {
			client := r.HTTP(2 * time.Second)
			for n := 0; ctx.Err() == nil; n++ {
				w := acknowledged{entry: fmt.Sprintf("%s.%d.end", cell.Name, n), began: time.Now()}
				if response, err := client.Post(journalURL(cell)+"/"+w.entry, "", nil); err == nil {
					response.Body.Close()
					w.ended = time.Now()
					if response.StatusCode == http.StatusOK {
						j.mutex.Lock()
						j.writes = append(j.writes, w)
						j.mutex.Unlock()
					}
				}

				time.Sleep(50 * time.Millisecond)
			}
		})
	}

	return j
}

// overlap is a second fault, on another cell, that begins during a round's own and is repaired after it.
type overlap struct {
	name          string
	disconnects   bool
	cause, repair func() error
	start         float64 // the part of the first fault that passes before this one
	began         time.Time
}

// hold waits while a fault lasts, and begins the overlapping one if there is any.
func (r *run) hold(length time.Duration) {
	if o := r.overlap; o != nil {
		before := time.Duration(o.start * float64(length))
		r.sleep(before)
		length -= before
		o.began = time.Now()
		r.must(o.cause())
	}
	r.sleep(length)
}

func (r *run) randomOverlap(random *rand.Rand, cell *cluster.Cell) *overlap {
	choices := []overlap{
		{name: "blip", disconnects: true, cause: cell.Cut, repair: cell.Heal},
		{name: "reboot", disconnects: true, cause: cell.PowerOff, repair: func() error { return r.boot(cell) }},
		{name: "full disk", cause: func() error { return fillDisk(cell) }, repair: func() error { return freeDisk(cell) }},
	}

	o := choices[random.IntN(len(choices))]
	o.name += " of " + cell.Name
	o.start = random.Float64()
	return &o
}

// endOverlap repairs the overlapping fault after a while. Given the outage that the first fault caused, it returns the
// one that counts against failover_after.
func (r *run) endOverlap(after, outage time.Duration, roundBegan time.Time, policy string) time.Duration {
	o := r.overlap
	r.sleep(after)
	r.must(o.repair())
	switch {
	case !o.disconnects:
		return outage
	case policy == "ap": // a single replica decides, and it cannot tell the two faults apart
		return time.Since(roundBegan)
	}

	return max(outage, time.Since(o.began))
}

// faultRound is one fault of a random sequence. It returns for how long the owner may have been unreachable.
type faultRound struct {
	name   string
	fences bool // if it lasts and strikes the owner, a majority must take over
	single bool // it affects one cell and needs no other, so another fault can overlap it
	play   func(owner, victim *cluster.Cell, length time.Duration) time.Duration
}

// lasting keeps a fault in place for a while, and until r.replaced is no longer the owner. It returns how long it took until it was repaired.
func (r *run) lasting(length time.Duration, cause, repair func() error) time.Duration {
	began := time.Now()
	r.must(cause())
	r.hold(length)
	if r.replaced != nil {
		_, err := cluster.WaitVolume(r.ctx, r.Except(r.replaced), volume, "ok", "degraded", "conflict")
		r.check("another cell takes over", err)
	}

	r.must(repair())
	return time.Since(began)
}

func shell(directory, script string) error {
	command := exec.Command("sh", "-ec", script)
	command.Dir = directory
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, output)
	}
	return nil
}

const mountDisk = "mount -o loop disk volumed"

func (r *run) boot(cell *cluster.Cell) error {
	if err := shell(cell.Directory, mountDisk); err != nil {
		return err
	}
	if err := cell.PowerOn(r.ctx); err != nil {
		return err
	}
	if r.overlap != nil { // a cell that reaches no other never becomes active
		return r.poll(r.reports(func(*api.Status) error { return nil }, cell))
	}
	return cell.WaitActive(r.ctx, r.Timeout)
}

func fillDisk(cell *cluster.Cell) error {
	return shell(cell.Directory, "fallocate -l 64M volumed/filler 2>&1 || cat /dev/zero >>volumed/filler || :")
}

func freeDisk(cell *cluster.Cell) error {
	return os.Remove(filepath.Join(cell.Directory, "volumed/filler"))
}

// withFullDisks fills the volume disks of some cells, runs during and frees the space again.
func (r *run) withFullDisks(cells []*cluster.Cell, during func()) {
	for _, cell := range cells {
		r.must(fillDisk(cell))
	}
	during()
	for _, cell := range cells {
		r.must(freeDisk(cell))
	}
}

func (r *run) faultRounds(random *rand.Rand) []faultRound {
	blip := func(_, victim *cluster.Cell, length time.Duration) time.Duration {
		return r.lasting(length, victim.Cut, victim.Heal)
	}
	reboot := func(_, victim *cluster.Cell, length time.Duration) time.Duration {
		return r.lasting(length, victim.PowerOff, func() error { return r.boot(victim) })
	}

	oneWay := func(_, victim *cluster.Cell, length time.Duration) time.Duration {
		return r.lasting(length, func() (err error) {
			if random.IntN(2) == 0 {
				return victim.Deafen(r.Except(victim)...)
			}
			for _, other := range r.Except(victim) {
				err = errors.Join(err, other.Deafen(victim))
			}
			return err
		}, r.Heal)
	}

	fullDisk := func(_, victim *cluster.Cell, length time.Duration) time.Duration {
		r.withFullDisks([]*cluster.Cell{victim}, func() { r.hold(length) })
		return 0
	}

	// The replicas fall behind by more than max_loss before the owner is cut off.
	staleReplicas := func(owner, _ *cluster.Cell, length time.Duration) (outage time.Duration) {
		r.withFullDisks(r.Except(owner), func() {
			r.sleep(maxLoss)
			r.must(owner.Cut())
		})
		return r.lasting(length, func() error { return nil }, owner.Heal)
	}

	drain := func(_, victim *cluster.Cell, _ time.Duration) time.Duration {
		r.await(r.prints(victim, 0, "", "cells", "drain", victim.Name))
		r.colloid(victim, "cells", "uncordon", victim.Name)
		return 0
	}

	return []faultRound{
		{name: "blip", fences: true, single: true, play: blip},
		{name: "reboot", fences: true, single: true, play: reboot},
		{name: "one-way partition", fences: true, single: true, play: oneWay},
		{name: "full disk", single: true, play: fullDisk},
		{name: "blip with stale replicas", play: staleReplicas},
		{name: "drain", play: drain},
	}
}

// settledVolume waits until all cells agree on an owner that commits snapshots, and returns it with the volume's status.
func (r *run) settledVolume() (owner *cluster.Cell, v api.VolumeStatus) {
	r.await(func() error {
		var err error
		owner, err = cluster.WaitVolume(r.ctx, r.Cells, volume, "ok", "conflict")
		if err != nil {
			return err
		}
		v = r.status(owner).Volumes[0]
		if v.AtRisk.From.Before(r.faulted) {
			return fmt.Errorf("nothing has been committed since the fault: %+v", v)
		}

		return r.reports(func(s *api.Status) error {
			agrees := len(s.Volumes) == 1 && s.Volumes[0].Epoch == v.Epoch && len(s.Volumes[0].Losses) == len(v.Losses)
			return expect(agrees && s.Volumes[0].Serving, "the volume is %+v, but %+v on its owner", s.Volumes, v)
		}, r.Cells...)()
	})

	return owner, v
}

// missingWrites returns the acknowledged writes that the owner lacks.
func (r *run) missingWrites(owner *cluster.Cell, j *journal) []acknowledged {
	writes := j.all()
	var text string
	r.await(func() (err error) { text, err = r.Get(r.ctx, journalURL(owner)); return err })
	present := map[string]bool{}
	for entry := range strings.FieldsSeq(text) {
		present[entry] = true
	}
	return slices.DeleteFunc(writes, func(w acknowledged) bool { return present[w.entry] })
}

// checkLoss compares the writes that one fault lost with the volume's promises.
func (r *run) checkLoss(fault string, outage time.Duration, lost []acknowledged, v api.VolumeStatus) {
	// The replicas may have last heard from the owner shortly before the fault, and hear from it shortly after.
	const heartbeats = 3 * time.Second
	var span time.Duration
	var unreported error
	for _, w := range lost {
		span = max(span, w.began.Sub(lost[0].ended))
		covers := func(l api.VolumeLoss) bool { return !w.ended.Before(l.From) && !w.began.After(l.To) }
		if !slices.ContainsFunc(v.Losses, covers) {
			unreported = fmt.Errorf("%s of %v is lost, but status reports only %v", w.entry, w.began.UTC(), v.Losses)
		}
	}

	r.check(fault+": the loss is within the volume's settings and is reported", unreported,
		expect(len(lost) == 0 || outage+heartbeats >= failoverAfter, "an outage of %v lost %d writes", outage, len(lost)),
		expect(span <= maxLoss || v.Failover == "ap", "writes of %v are lost", span))
	r.result.Measurements["longest_loss_ms"] = max(r.result.Measurements["longest_loss_ms"], span.Milliseconds())
}

// randomFaults returns a scenario that plays every kind of fault in a random order, with random victims and lengths.
// Some overlap with a second fault.
func randomFaults(cells int, policy string) func(*run) {
	return func(r *run) {
		_, err := exec.LookPath("mkfs.ext4")
		r.need(err == nil, "mkfs.ext4")
		r.start(cluster.Options{Cells: cells, Prepare: func(c *cluster.Cluster) (err error) {
			for _, cell := range c.Cells {
				err = errors.Join(err, os.MkdirAll(filepath.Join(cell.Directory, "volumed"), 0o711),
					shell(cell.Directory, "mkfs.ext4 -q -m 0 -b 4096 disk 64M; "+mountDisk))
			}
			return err
		}})

		settings := fmt.Sprintf("failover %s; failover_after %v", policy, failoverAfter)
		if policy != "ap" {
			settings += fmt.Sprintf("; max_loss %v", maxLoss)
		}

		r.apply(r.Cells[0], fmt.Sprintf("stateful db { process %s; port %d; volume data /data every=%v; %s }",
			r.Program("hello"), dbPort, snapshotInterval, settings))
		r.playFaults(rand.New(rand.NewPCG(r.Seed, uint64(cells+len(policy)))), policy)
	}
}

func (r *run) playFaults(random *rand.Rand, policy string) {
	failsOver := len(r.Cells) >= 3 || policy == "ap"
	r.result.Measurements["seed"] = int64(r.Seed)
	j := r.startWriters()
	r.await(func() error { return expect(len(j.all()) > 0, "no write has been acknowledged") })
	r.faulted = time.Now()
	owner, _ := r.settledVolume()
	rounds := r.faultRounds(random)
	rounds = append(rounds, rounds[0], rounds[1]) // blips and reboots are the most common faults
	random.Shuffle(len(rounds), func(a, b int) { rounds[a], rounds[b] = rounds[b], rounds[a] })

	known := map[string]bool{}
	for n, round := range rounds {
		victim, other := owner, r.Cells[random.IntN(len(r.Cells))]
		if random.IntN(3) == 0 {
			victim = other
		}

		length := time.Duration((0.1 + 0.5*random.Float64()) * float64(failoverAfter))
		r.replaced = nil
		if random.IntN(2) == 0 {
			length += failoverAfter + 5*time.Second
			if victim == owner && len(r.Cells) >= 3 && round.fences {
				r.replaced = owner
			}
		}

		fault := fmt.Sprintf("%d. %s of %s for %.0f s while %s is the owner", n+1, round.name, victim.Name, length.Seconds(),
			owner.Name)
		r.overlap = nil
		if round.single && random.IntN(5) < 2 {
			others := r.Except(victim)
			r.overlap = r.randomOverlap(random, others[random.IntN(len(others))])
			r.replaced = nil // the rest may be too few to take over
			fault += ", overlapping with a " + r.overlap.name
			r.result.Measurements["overlapping_faults"]++
		}

		r.sleep(time.Duration(random.Int64N(int64(snapshotInterval)))) // otherwise it would always follow a commit
		r.Log("%s", fault)
		began := time.Now()
		outage := round.play(owner, victim, length)
		if r.overlap != nil {
			outage = r.endOverlap(time.Duration(random.Int64N(int64(failoverAfter/4))), outage, began, policy)
		}
		if !failsOver {
			outage = 0 // no length of time justifies a loss
		}

		r.faulted = time.Now()
		var v api.VolumeStatus
		owner, v = r.settledVolume()
		lost := slices.DeleteFunc(r.missingWrites(owner, j), func(w acknowledged) bool { return known[w.entry] })

		for _, w := range lost {
			known[w.entry] = true
		}

		r.Log("%s is the owner, and %d writes were lost", owner.Name, len(lost))
		r.checkLoss(fault, outage, lost, v)
	}

	r.result.Measurements["acknowledged_writes"] = int64(len(j.all()))
	r.result.Measurements["lost_writes"] = int64(len(known))
}
