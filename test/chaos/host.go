package chaos

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/test/cluster"
)

func (r *run) powerOn(cell *cluster.Cell) {
	r.inject("power on "+cell.Name, func() error { return cell.PowerOn(r.ctx) })
}

// recovers checks that the cluster becomes healthy after a repair, and that the conditions hold.
func (r *run) recovers(conditions ...condition) {
	r.eventually("the cluster recovers", append([]condition{r.healthy}, conditions...)...)
	r.elapsed("recovery")
}

func daemonRestart(r *run) {
	r.start(cluster.Options{})
	r.deploy(3)
	check := r.undisturbed(r.Cells...)
	for _, signal := range []unix.Signal{unix.SIGKILL, unix.SIGTERM} {
		for _, program := range []string{"meshd", "runnerd", "colloid"} {
			var replaced []condition
			for _, cell := range r.Cells[:2] {
				replaced = append(replaced, r.signal(cell, program, signal))
			}
			r.await(replaced...)
			r.await(r.healthy)
		}
	}

	r.recovers(r.prints(r.Cells[0], 0, "web unchanged", r.applying(r.web(3, 1))...))
	r.sleep(3 * time.Second) // a booting cell stops nothing before it has settled
	check()
}

// signal sends a signal to a daemon or the launcher. The result holds once a new process has replaced it.
func (r *run) signal(cell *cluster.Cell, program string, signal unix.Signal) condition {
	old := cell.Running(program)
	r.inject(fmt.Sprintf("%s to %s on %s", unix.SignalName(signal), program, cell.Name), func() error {
		n, err := cell.SignalProgram(program, signal)
		if err == nil && program == "colloid" {
			err = cell.Relaunch(r.ctx)
		}
		return errors.Join(err, expect(n > 0, "%s is not running on %s", program, cell.Name))
	})

	return func() error {
		for pid := range cell.Running(program) {
			if old[pid] == nil {
				return nil
			}
		}
		return fmt.Errorf("%s has not restarted on %s", program, cell.Name)
	}
}

// idle returns a workload that does nothing on every cell.
func (r *run) idle() string {
	return fmt.Sprintf("spread idle { process %s; args say; replicas %d }", r.Program("misbehave"), len(r.Cells))
}

func idlers(cell *cluster.Cell, want int) condition {
	return func() error {
		got := len(cell.Running("misbehave"))
		return expect(got == want, "%s runs %d instances of the new workload, want %d", cell.Name, got, want)
	}
}

func journalCorruption(r *run) {
	r.start(cluster.Options{Cells: 2})
	_, err := r.InitTrust(r.ctx)
	r.must(err)
	r.deploy(2)
	cell, saved := r.Cells[1], filepath.Join(r.Directory, "checkpoints")
	journal, directory := filepath.Join(cell.Directory, "runnerd", "audit.log"), "--directory="+cell.Directory
	r.inject("power off and tear the last entry", cell.PowerOff)
	text, err := os.ReadFile(journal)
	r.must(err, os.WriteFile(journal, append(text, "2026-\x00\x00"...), 0))
	r.powerOn(cell)
	r.eventually("a torn entry needs no operator", r.serving(2, 1, r.Cells...), r.healthy,
		r.prints(cell, 0, "", "cluster", "audit", "verify", directory, "--save", saved),
		r.prints(cell, 0, "", "cluster", "audit", "verify", directory, "--against", saved))

	check := r.undisturbed(r.Cells...)
	r.inject("alter the first entry", func() error {
		return os.WriteFile(journal, bytes.Replace(text, []byte("self"), []byte("root"), 1), 0)
	})
	r.eventually("an altered entry is reported", r.prints(cell, 3, "audit journal", "status"),
		r.prints(cell, anyExit, "entry 1 is altered", "cluster", "audit", "verify", directory))
	r.elapsed("detection")
	r.apply(r.Cells[0], r.idle())
	r.eventually("the host refuses new work", r.prints(cell, anyExit, "audit journal", "explain", "idle"),
		idlers(r.Cells[0], 1), idlers(cell, 0))
	r.inject("seal the journal", r.prints(cell, 0, "", "cluster", "audit", "seal", "runnerd", directory))
	r.recovers(idlers(cell, 1), r.prints(cell, 0, "", "cluster", "audit", "verify", directory))
	check()
}

func revokedHost(r *run) {
	r.start(cluster.Options{Helpers: gatewayHelpers})
	victim, count := r.deploySite()
	others, id := r.Except(victim), r.status(victim).Cell.ID
	check := r.undisturbed(others...)
	r.failsOver(victim, count, "revoke", r.prints(others[0], 0, "", "cells", "revoke", id, "--keep", "others"))
	_, err := victim.Run(r.ctx, "delete", "web") // it refuses only once it knows of its revocation
	r.must(err)
	r.apply(others[0], r.idle())
	r.sleep(5 * time.Second) // gossip needs less than 2 s
	leaked := r.prints(victim, 0, "", "get", "idle")() == nil
	r.check("the revoked host can neither read nor write", expect(!leaked, "it received a new workload"),
		r.prints(others[0], 0, "VERSION", "get", "web")())
	check()
}

func interruptedDeployment(r *run) {
	const pace = "update min_ready=4s"
	r.start(cluster.Options{Cells: 4})
	r.deploy(4, pace)
	stop := r.load(r.Cells...)
	r.apply(r.Cells[0], r.web(4, 2, pace))
	var updated *cluster.Cell

	r.await(func() (err error) {
		for _, updated = range r.Cells {
			err = r.serving(1, 2, updated)()
			if err == nil {
				break
			}
		}
		return err
	})

	r.inject("power off the applying cell and the first updated one", func() error {
		return errors.Join(updated.PowerOff(), r.Cells[0].PowerOff())
	})
	survivors := r.Running()
	finished := r.serving(len(survivors), 2, survivors...)
	r.check("replicas are not all replaced at once", expect(finished() != nil, "the update is already complete"))
	r.eventually("the update completes", finished)
	r.elapsed("update")

	for _, cell := range slices.Compact([]*cluster.Cell{r.Cells[0], updated}) {
		r.powerOn(cell)
	}

	r.recovers(r.serving(4, 2, r.Cells...))
	r.check("some replica always answers", stop())
}
