package observer

import (
	"maps"
	"slices"
	"time"

	"colloid.net/internal/control/ledger"
	"colloid.net/internal/trust"
)

// outboxMax is the number of observations that wait. A full outbox drops the oldest and counts them.
const outboxMax = 1000

// Outbox holds the observations that the control plane has not committed. Its JSON form is saved across restarts.
type Outbox struct {
	Cluster  trust.ID             `json:"cluster"`
	Plane    trust.Digest         `json:"plane"`
	Sequence uint64               `json:"sequence"` // of the newest observation
	Known    map[string]string    `json:"known"`    // the last detail of each "KIND SUBJECT"
	Waiting  []ledger.Observation `json:"waiting"`

	failure error // of the last delivery
}

// Clone returns an independent copy.
func (o Outbox) Clone() Outbox {
	o.Known, o.Waiting = maps.Clone(o.Known), slices.Clone(o.Waiting)
	return o
}

func (o *Outbox) add(now time.Time, kind, subject, detail string) {
	// The clock keeps a cell that has lost its outbox from reusing numbers.
	o.Sequence = max(o.Sequence+1, uint64(max(0, now.UnixMicro())))
	o.Waiting = append(o.Waiting, ledger.Observation{Sequence: o.Sequence, Time: now.UnixMilli(),
		Kind: kind, Subject: subject, Detail: ledger.Printable(detail), Buffered: o.failure != nil})
	if len(o.Waiting) > outboxMax {
		o.Waiting[1].Dropped += o.Waiting[0].Dropped + 1
		o.Waiting = o.Waiting[1:]
	}
}

// Report returns the oldest observations, unsigned.
func (o *Outbox) Report() ledger.Report {
	return ledger.Report{Plane: o.Plane, Observations: slices.Clone(o.Waiting[:min(len(o.Waiting), ledger.ReportMax)])}
}

// Delivered handles the answer to a report: the cell's last committed sequence number, or an error.
func (o *Outbox) Delivered(committed uint64, err error) {
	o.failure = err
	if err != nil {
		o.markBuffered()
		return
	}

	if committed > o.Sequence { // the outbox was lost and the clock went back, so the report looked like a replay
		o.Sequence = committed
		for i := range o.Waiting {
			o.Sequence++
			o.Waiting[i].Sequence = o.Sequence
		}
	}

	o.Waiting = slices.DeleteFunc(o.Waiting, func(w ledger.Observation) bool { return w.Sequence <= committed })
}

func (o *Outbox) markBuffered() {
	for i := range o.Waiting {
		o.Waiting[i].Buffered = true
	}
}
