package trust_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
)

// storeWith returns a store that has the deployer "shop" and has been offered statements, as in a first sync.
func storeWith(statements ...*trust.Statement) *trust.Store {
	l := &trust.Store{Root: trusttest.Key("root")}
	all := append(trusttest.Roster("root", 1, 1, "shop"), statements...)
	for _, s := range slices.SortedFunc(slices.Values(all), trust.Compare) {
		l.Add(s)
	}
	return l
}

func TestRangesBoundTheStoreAndRefuseReplays(t *testing.T) {
	const liveMax, unsettled = 8, 5
	random := rand.New(rand.NewPCG(1, 2))
	l := storeWith()

	var history []*trust.Statement
	add := func(s *trust.Statement) {
		changed, err := l.Add(s)
		if !changed {
			t.Fatalf("%s %q was refused: %v", s.Subject, s.Value, err)
		}
		history = append(history, s)
	}

	var live []string
	for now := uint64(100); now < 1100; now++ {
		key := fmt.Sprint([]string{"job.shop-", "job.blog-", "spread.shop-"}[random.IntN(3)], random.IntN(300))
		value := []byte("spec")
		if len(live) == liveMax {
			key, value = live[2+random.IntN(liveMax-2)], nil // the first two stay
		}

		live = slices.DeleteFunc(live, func(other string) bool { return other == key })
		if value != nil {
			live = append(live, key)
		}
		add(trusttest.Sign(l, "admin", key, value, func(s *trust.Statement) { s.Revision, s.Cell = now, trust.ID(now%3) }))

		o := l.Operators()[random.IntN(2)]
		for _, r := range l.Compact(o, now-unsettled) {
			s := trusttest.Sign(l, o.Name, "", nil, r.Fill)
			if !l.Retired(s) {
				add(s)
			}
		}
	}

	kept := slices.DeleteFunc(slices.Clone(history), l.Retired)
	if len(kept) > 4*liveMax || len(l.Heads) > 4*liveMax {
		t.Errorf("%d of %d statements and %d subjects are left", len(kept), len(history), len(l.Heads))
	}

	specs := slices.DeleteFunc(history, func(s *trust.Statement) bool { return !s.IsWorkload() || s.Value == nil })
	for name, newHost := range map[string]*trust.Store{"honest": storeWith(kept...), "replaying": storeWith(slices.Concat(kept, specs)...)} {
		for _, s := range specs {
			isPermitted := newHost.Permits(s.Subject, s.Value) == nil
			if isPermitted != slices.Contains(live, s.Subject) {
				t.Fatalf("with %s peers, a new host permits %s: %t", name, s.Subject, isPermitted)
			}
		}
	}
}

func TestRangeStopsNoWorkloadThatWasHiddenFromItsSigner(t *testing.T) {
	l := storeWith()
	l.Add(trusttest.Sign(l, "admin", "spread.db", []byte("spec")))
	l.Add(trusttest.Sign(l, "admin", "", nil, trust.Range{First: "spread.a", Last: "spread.z", Floor: 9}.Fill))

	if err := l.Permits("spread.db", []byte("spec")); err != nil {
		t.Error(err)
	}
	if floor := l.Floor("spread.db"); floor != 9 {
		t.Errorf("a new revision must exceed %d, want 9", floor)
	}
}

func TestDeployKeyRetiresOnlyItsOwnNames(t *testing.T) {
	l := storeWith()
	for r, want := range map[trust.Range]bool{
		{First: "job.shop-a", Last: "job.shop-z"}:    true,
		{First: "job.shop-a", Last: "job.web"}:       false,
		{First: "job.blog", Last: "job.shop-z"}:      false,
		{First: "job.shop-a", Last: "spread.shop-a"}: false,
		{}: false,
	} {
		err := l.Authorize(trusttest.Sign(l, "shop", "", nil, r.Fill))
		if (err == nil) != want {
			t.Errorf("%v: %v", r, err)
		}
	}
}
