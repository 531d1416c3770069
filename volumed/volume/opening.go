package volume

// Opening is a volume whose files are being opened in the background.
type Opening[C any] struct {
	Command C // meshd's newest command for the volume
	done    chan struct{}
}

// Openings has a driver's openings by group. It is guarded by Process.Do.
type Openings[C any] map[string]*Opening[C]

// Begin runs open in the background once the audit log is written. It then passes the newest command and the result to finish.
// The caller and finish are in Process.Do.
func (all Openings[C]) Begin(h *Host, group string, command C, open func() error, finish func(newest C, err error)) {
	o := &Opening[C]{Command: command, done: make(chan struct{})}
	all[group] = o

	h.Go(func() {
		defer close(o.done)

		h.Process.Audit.Flush()
		err := open()
		h.Process.Do(func() {
			delete(all, group)
			finish(o.Command, err)
		})
		h.Changed()
	})
}

// Await lets a request see the effect of the commands that came before it. The caller is not in Process.Do.
func (all Openings[C]) Await(h *Host, group string) {
	var o *Opening[C]
	h.Process.Do(func() { o = all[group] })
	if o != nil {
		<-o.done
	}
}
