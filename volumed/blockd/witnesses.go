package blockd

import (
	"log/slog"
	"slices"

	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/store"
)

// volumeWitnesses implements replica.Witnesses. The replica calls its methods under the volume's mutex.
type volumeWitnesses struct{ *volume }

// request runs a request in the background. Closing the replica does not wait for it, and drops its result.
func (w volumeWitnesses) request(run func() error, done func(error)) {
	asker := w.replica
	go func() {
		err := run()
		w.handle(func() {
			if w.replica == asker {
				done(err)
				w.wakeUp()
			}
		})
	}()
}

func (w volumeWitnesses) Current() uint64 { return w.daemon.witnesses.Current() }

func (w volumeWitnesses) Issue(witness uint64, done func(uint64, error)) {
	var number uint64
	w.request(func() (err error) {
		number, err = w.daemon.witnesses.Issue(w.daemon.ctx, witness)
		return err
	}, func(err error) { done(number, err) })
}

func (w volumeWitnesses) Check(t store.Ticket, done func(error)) {
	w.request(func() error { return w.daemon.witnesses.Check(w.daemon.ctx, t) }, done)
}

func (w volumeWitnesses) Claim(t store.Ticket, claimant uint64, done func(error)) {
	w.request(func() error {
		err := w.daemon.witnesses.Claim(w.daemon.ctx, t, claimant)
		if err == nil {
			slog.Info("the witness lets this replica go on alone", "volume", w.group)
		}
		return err
	}, done)
}

func (w volumeWitnesses) Retire(t store.Ticket, done func(error)) {
	w.request(func() error { return w.daemon.witnesses.Retire(w.daemon.ctx, t) }, done)
}

// needsWitness reports whether a replica may have to claim a ticket of a witness. One that has not been opened yet may need any.
func (d *Daemon) needsWitness(id uint64) bool {
	return slices.ContainsFunc(d.allVolumes(), func(v *volume) bool {
		tickets := v.tickets.Load()
		return tickets == nil || slices.ContainsFunc(*tickets, func(t store.Ticket) bool { return t.Witness == id })
	})
}

func (d *Daemon) describeWitness() *blockpb.Witness {
	config, problem := d.witnesses.Status()
	if config.URL == "" {
		return nil
	}
	return &blockpb.Witness{Id: config.ID(), Url: config.URL, Failing: problem != nil, Problem: describe(problem)}
}
