package demo

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// heldSite answers nothing before a time, and rejects the order of one visitor.
type heldSite struct {
	until    time.Time
	rejected string
}

func (s heldSite) read(context.Context) error {
	time.Sleep(time.Until(s.until))
	return nil
}

func (s heldSite) order(_ context.Context, name string) error {
	if name == s.rejected {
		return errors.New("sold out")
	}
	return nil
}

func TestVisitsStartWhileOthersWaitAndCountWhereTheyStarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := startVisitor(t.Context(), heldSite{time.Now().Add(4100 * time.Millisecond), "Visitor 3"}, withOrders)
		defer v.stop()

		time.Sleep(1900 * time.Millisecond)
		first := measurement{step: "First", tally: v.nextPeriod(withoutOrders)}
		second := measurement{step: "Second", tally: v.nextPeriod(withoutOrders)}
		second.confirmed = len(v.confirmedOrders())

		var table strings.Builder
		printTable(&table, []measurement{first, second})

		const want = `   STEP     FAILED PAGES   FAILED ORDERS   LONGEST WAIT   LOST ORDERS
   First    0 of 10        1 of 10         4.1 s          -
   Second   0 of 11        -               2.1 s          0 of 9
   First, first failure: sold out
`
		if table.String() != want {
			t.Errorf("got\n%s\nwant\n%s", &table, want)
		}
	})
}

func TestOnlyTheBadMigrationMayLoseAnOrder(t *testing.T) {
	intact := measurement{orders: requests{sent: 10, failed: 1}, confirmed: 9}
	damaged := intact
	damaged.lost = 1

	for _, step := range new(story).steps() {
		good, bad := intact, damaged
		if step.name == "Bad migration" {
			good, bad = damaged, intact
		}

		if err := step.judge(good); err != nil {
			t.Error(err)
		}
		if step.judge(bad) == nil {
			t.Errorf("%s passes with %d lost orders", step.name, bad.lost)
		}
		if step.placesOrders && step.judge(measurement{}) == nil {
			t.Errorf("%s passes without a confirmed order", step.name)
		}
	}
}

func TestNoPageMayFailInTheUpdateOrThePowerCut(t *testing.T) {
	m := measurement{pages: requests{sent: 10, failed: 1}, orders: requests{sent: 9}}
	for _, step := range new(story).steps()[:2] {
		if step.judge(m) == nil {
			t.Errorf("%s passes with a failed page", step.name)
		}
	}
}
