package client

import (
	"fmt"
	"math"
	"sync"
	"time"

	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

const (
	// DefaultTimeout is the default of --timeout: how long a wait goes on while nothing advances.
	DefaultTimeout = 10 * time.Minute
	// TimeoutUsage describes --timeout for the commands that wait with a [Progress].
	TimeoutUsage = "how long to wait, or 0 for no limit; the default counts only time without progress"

	redrawInterval = 100 * time.Millisecond
	// logInterval is the time between two lines of progress if standard error is not a terminal.
	logInterval = 10 * time.Second
	// ratePeriod is the time over which the rate is averaged.
	ratePeriod = 20 * time.Second
	eraseLine  = "\r\x1b[K"
)

// Progress follows a fetch, a copy or a restore. It shows the bytes, the rate and the time left on standard error, and
// decides when a wait gives up. It is not safe for concurrent use.
type Progress struct {
	// Label says what is being done. Without one, nothing is shown.
	Label string

	app          *App
	stallTimeout time.Duration
	work         uint64
	samples      []sample // at most one a second, oldest first

	began, advanced, shown time.Time
}

type sample struct {
	time  time.Time
	bytes uint64
}

// NewProgress begins a wait that may stand still for stallTimeout, or for ever if that is 0. The caller must call Clear.
func (a *App) NewProgress(label string, stallTimeout time.Duration) *Progress {
	now := time.Now()
	return &Progress{Label: label, app: a, stallTimeout: stallTimeout, began: now, advanced: now, shown: now}
}

// Advance takes a number that changes whenever the awaited work, or the work ahead of it, advances.
func (p *Progress) Advance(work uint64) {
	if work != p.work {
		p.work = work
		p.advanced = time.Now()
	}
}

// Err returns ErrTimeout once the work has stood still for too long, or the user's own limit has passed.
func (p *Progress) Err() error {
	isStuck := p.stallTimeout != 0 && time.Since(p.advanced) >= p.stallTimeout
	isOverLimit := p.app.Timeout != 0 && time.Since(p.began) >= p.app.Timeout
	if isStuck || isOverLimit {
		return ErrTimeout
	}
	return nil
}

// Show displays a number of bytes. The total is an estimate, or 0 if there is none. A terminal gets one line that is
// redrawn, and a log gets a line now and then.
func (p *Progress) Show(done, total uint64) {
	rate := p.measure(done)
	if p.Label == "" || time.Since(p.shown) < redrawInterval {
		return
	}

	line := output.Printable(p.Label) + describeProgress(done, total, rate)
	switch {
	case p.app.UsesANSI(p.app.Errors):
		if width := output.WidthOf(p.app.Errors); width > 1 {
			line = fmt.Sprintf("%.*s", width-1, line) // a line that wraps cannot be redrawn
		}
		fmt.Fprint(p.app.Errors, eraseLine, line)
		p.app.showsProgress.Store(true)
		p.shown = time.Now()
	case done > 0 && time.Since(p.shown) >= logInterval:
		p.app.Talk("%s", line)
		p.shown = time.Now()
	}
}

// measure returns the recent rate in bytes per second, or 0 if that is not known yet.
func (p *Progress) measure(done uint64) float64 {
	if len(p.samples) > 0 && done < p.samples[len(p.samples)-1].bytes {
		p.samples = nil // another step has begun
	}
	if done == 0 {
		return 0
	}

	if len(p.samples) == 0 || time.Since(p.samples[len(p.samples)-1].time) >= time.Second {
		p.samples = append(p.samples, sample{time.Now(), done})
	}
	for len(p.samples) > 2 && time.Since(p.samples[0].time) > ratePeriod {
		p.samples = p.samples[1:]
	}

	if len(p.samples) < 2 {
		return 0
	}
	return float64(done-p.samples[0].bytes) / time.Since(p.samples[0].time).Seconds()
}

func describeProgress(done, total uint64, rate float64) string {
	if done == 0 {
		return ""
	}

	text := ": " + output.Size(done)
	if total >= done {
		text += " of " + output.Size(total)
	}
	if rate < 1 || total == done {
		return text
	}

	text += ", " + output.Size(uint64(rate)) + "/s"
	if total > done {
		text += ", " + output.Duration(int64(math.Ceil(float64(total-done)/rate))) + " left"
	}
	return text
}

// Clear removes the line from the terminal.
func (p *Progress) Clear() {
	if p.Label != "" {
		p.app.clearProgress()
	}
}

func (a *App) clearProgress() {
	if a.showsProgress.Swap(false) {
		fmt.Fprint(a.Errors, eraseLine)
	}
}

// silenceMax is how long a command may wait without saying what for.
const silenceMax = 5 * time.Second

// NoteIfSlow says what the command waits for, unless stop is called within a few seconds. stop may be called more than once.
func (a *App) NoteIfSlow(awaited string) (stop func()) {
	said := make(chan struct{})
	timer := time.AfterFunc(silenceMax, func() {
		defer close(said)
		a.TalkOnce("waiting for %s", awaited)
	})

	return sync.OnceFunc(func() {
		if !timer.Stop() {
			<-said
		}
	})
}

// FetchOf returns the sum of the fetches that the instances of a workload wait for.
func FetchOf(w *api.WorkloadStatus) (sum api.Fetch) {
	for _, i := range w.Instances {
		if i.State != api.InstanceUnreachable {
			sum.Bytes += i.Fetch.Bytes
			sum.Total += i.Fetch.Total
			sum.Work += i.Fetch.Work
		}
	}
	return sum
}
