package volumed

import "colloid.net/ipc/volumepb"

// subject names a volume group, or the history of one.
type subject struct {
	group     string
	isHistory bool
}

// opening is a group or a history whose files are being opened in the background. It keeps meshd's newest command.
type opening struct {
	group   *volumepb.Desired
	history *volumepb.History
	done    chan struct{}
}

// open runs work in the background once the audit log is written, and then passes its result to finish. The caller and
// finish are in process.Do.
func (d *Daemon) open(what subject, o *opening, work func() error, finish func(error)) {
	o.done = make(chan struct{})
	d.openings[what] = o

	d.workers.Go(func() {
		defer close(o.done)

		d.process.Audit.Flush()
		err := work()
		d.process.Do(func() {
			delete(d.openings, what)
			finish(err)
			d.flush()
		})
	})
}

// awaitOpening lets a request see the effect of the commands that came before it.
func (d *Daemon) awaitOpening(what subject) {
	var o *opening
	d.process.Do(func() { o = d.openings[what] })
	if o != nil {
		<-o.done
	}
}

func (d *Daemon) countOpenings(ofHistories bool) (count int) {
	for what := range d.openings {
		if what.isHistory == ofHistories {
			count++
		}
	}
	return count
}
