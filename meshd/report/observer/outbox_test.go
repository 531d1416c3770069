package observer

import (
	"errors"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/control/ledger"
)

// flush delivers every report twice, as if each first answer were lost.
func flush(o *Outbox, l *ledger.Ledger) []ledger.Entry {
	for len(o.Waiting) > 0 {
		l.Observe(ledger.Entry{}, o.Report())
		l.Observe(ledger.Entry{}, o.Report())
		o.Delivered(l.Sequences[0], nil)
	}
	return l.Select(ledger.Query{Observations: true})
}

func TestFullOutboxKeepsTheNewestAndCountsTheRest(t *testing.T) {
	var o Outbox
	var l ledger.Ledger
	for i := range int64(outboxMax + 7) {
		if o.add(time.UnixMilli(i), "state", "", ""); i == 500 {
			o.Delivered(0, errors.New("no quorum"))
		}
	}

	flush(&o, &l)
	o.add(time.UnixMilli(outboxMax+7), "state", "", "")
	entries := flush(&o, &l)
	if len(entries) != outboxMax+2 || !strings.Contains(entries[0].Detail, "dropped 7 ") {
		t.Fatalf("%d entries, beginning with %+v", len(entries), entries[0])
	}

	for i, e := range entries[1:] {
		if e.Observed != int64(i+7) || e.Buffered != (i < outboxMax) {
			t.Fatalf("observation %d: %+v", i, e)
		}
	}
}

func TestCellThatLostItsOutboxStillReports(t *testing.T) {
	var l ledger.Ledger
	for i, clock := range []int64{100, 200, 50} {
		var o Outbox
		if o.add(time.Unix(clock, 0), "state", "", ""); len(flush(&o, &l)) != i+1 {
			t.Fatalf("the observation at %d s is missing", clock)
		}
	}
}
