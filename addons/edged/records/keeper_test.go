package records

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"colloid.net/addons/edged/dnszone"
	"colloid.net/internal/policyfile/edge"
	"colloid.net/ipc/api"
)

const host = "shop.test"

// zone is a provider in memory that records each set of addresses that it has served.
type zone struct {
	mutex   sync.Mutex
	records []dnszone.Record
	history []string
	failAdd bool
}

func (z *zone) Get(context.Context, string, []string) ([]dnszone.Record, error) {
	z.mutex.Lock()
	defer z.mutex.Unlock()
	return slices.Clone(z.records), nil
}

func (z *zone) Add(_ context.Context, r dnszone.Record) error {
	z.mutex.Lock()
	defer z.mutex.Unlock()

	if z.failAdd {
		return errors.New("quota exceeded")
	}
	if !slices.Contains(z.records, r) {
		z.records = append(z.records, r)
		z.note(r)
	}

	return nil
}

func (z *zone) Remove(_ context.Context, r dnszone.Record) error {
	z.mutex.Lock()
	defer z.mutex.Unlock()
	if i := slices.Index(z.records, r); i >= 0 {
		z.records = slices.Delete(z.records, i, i+1)
		z.note(r)
	}
	return nil
}

func (z *zone) Update(context.Context, []dnszone.Record) error { return nil }

func (z *zone) setFailAdd(fail bool) {
	z.mutex.Lock()
	defer z.mutex.Unlock()
	z.failAdd = fail
}

// note appends the last digits of the addresses to the history.
func (z *zone) note(changed dnszone.Record) {
	var digits []string
	for _, r := range z.records {
		if r.Name == host {
			digits = append(digits, r.Data[len(r.Data)-1:])
		}
	}

	if slices.Sort(digits); changed.Name == host {
		z.history = append(z.history, strings.Join(digits, ""))
	}
}

// site is three edges, numbered from 1, that share a zone.
type site struct {
	*testing.T
	zone    zone
	keepers [4]Keeper
	cells   string
	suspect string // an edge that is up, but silent
}

// sees tells each of the edges which ones are up. Both are strings of digits.
func (s *site) sees(edges, up string) {
	for _, self := range edges {
		config := api.EdgeConfig{Cell: string(self), Routes: []api.Route{{Host: host}, {Host: "other.example"}}}
		config.Majority, config.Half = 2*len(up) > len(s.cells), 2*len(up) == len(s.cells)
		for _, cell := range s.cells {
			config.Edges = append(config.Edges, api.Edge{
				Cell: string(cell), Up: strings.ContainsRune(up, cell), DNS: true, Addresses: []string{"192.0.2." + string(cell)},
				Suspected: s.suspect == string(cell),
			})
		}

		s.keepers[self-'0'].Configure(s.Context(), &s.zone, edge.DNS{Zones: []string{"test"}}, config)
	}
}

// expect lets time pass, and checks the sets of addresses that the zone has had meanwhile.
func (s *site) expect(d time.Duration, want ...string) {
	s.Helper()
	time.Sleep(d)
	synctest.Wait()
	s.zone.mutex.Lock()
	defer s.zone.mutex.Unlock()

	if !slices.Equal(s.zone.history, want) {
		s.Fatalf("the zone had the addresses %q, want %q", s.zone.history, want)
	}

	s.zone.history = nil
}

func runSite(t *testing.T, test func(*site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{T: t, cells: "123"}
		s.sees("123", "123")
		s.expect(time.Hour, "2", "23", "123")
		test(s)
	})
}

func TestIsolatedEdgeChangesNothing(t *testing.T) {
	runSite(t, func(s *site) {
		s.sees("1", "1")
		s.sees("23", "23")
		s.expect(time.Second, "23")
		s.expect(time.Hour)
		s.sees("2", "2")
		s.sees("3", "3")
		s.expect(time.Hour)
		s.sees("123", "123")
		s.expect(time.Minute, "123")
	})
}

func TestNothingIsRemovedUntilAHealthyAddressIsPublished(t *testing.T) {
	runSite(t, func(s *site) {
		s.sees("123", "12")
		s.expect(time.Minute, "12")
		s.zone.setFailAdd(true)
		s.sees("123", "39") // the third cell of the majority is not an edge
		s.expect(time.Minute)
		if problem := s.keepers[3].Problem(); !strings.Contains(problem, "quota") {
			s.Errorf("the problem is %q", problem)
		}

		s.zone.setFailAdd(false)
		s.expect(time.Minute, "123", "13", "3")
	})
}

func TestFullZoneKeepsNoDeadEdge(t *testing.T) {
	runSite(t, func(s *site) {
		s.sees("123", "12")
		s.expect(time.Minute, "12")
		s.zone.setFailAdd(true)
		s.sees("123", "23")
		s.expect(time.Minute, "2")
	})
}

func TestSilentEdgeIsWithdrawnUnlessItAnswersSoon(t *testing.T) {
	runSite(t, func(s *site) {
		for silence, want := range map[time.Duration][]string{suspicionDelay - time.Second: nil, suspicionDelay: {"12", "123"}} {
			s.suspect = "3"
			s.sees("12", "123")
			s.expect(silence, want[:len(want)/2]...)
			s.suspect = ""
			s.sees("12", "123")
			s.expect(time.Hour, want[len(want)/2:]...)
		}
	})
}

func TestOneOfTwoEdgesWithdrawsOnlyADeadOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{T: t, cells: "12"}
		s.sees("12", "12")
		s.expect(time.Hour, "2", "12")
		before, _ := s.zone.Get(s.Context(), "test", nil)
		s.sees("1", "1")
		s.expect(5 * time.Second)
		s.sees("2", "2")
		s.expect(time.Hour)

		s.keepers[2].Configure(s.Context(), nil, edge.DNS{}, api.EdgeConfig{})
		s.expect(challengeTimeout+3*tiePollInterval, "1")
		s.sees("2", "2") // it is back, but still cut off
		s.expect(time.Hour, "12")
		s.sees("12", "12")
		s.expect(time.Hour)
		if after, _ := s.zone.Get(s.Context(), "test", nil); len(after) != len(before) {
			t.Errorf("challenges are left in %v", after)
		}
	})
}

func TestLastRecordStays(t *testing.T) {
	runSite(t, func(s *site) {
		s.sees("123", "89") // the cells have a majority, but no edge is up
		s.expect(time.Hour)
	})
}

func TestForeignRecordsStay(t *testing.T) {
	runSite(t, func(s *site) {
		s.zone.mutex.Lock()
		s.zone.records = append(s.zone.records, dnszone.Record{Name: host, Type: "A", Data: "192.0.2.9"},
			dnszone.Record{Name: markerName(host), Type: "TXT", Data: fmt.Sprintf("cluster=%016x address=192.0.2.9", 7)})
		s.zone.mutex.Unlock()
		s.sees("123", "12")
		s.expect(time.Hour, "129")
		if problem := s.keepers[1].Problem(); !strings.Contains(problem, "192.0.2.9, which Colloid did not add") {
			s.Errorf("the problem is %q", problem)
		}
	})
}

// Whatever a zone holds, a plan removes no address without a marker, and none of a healthy edge.
func FuzzPlan(f *testing.F) {
	f.Add("192.0.2.2", "cluster=c address=192.0.2.2")
	f.Add("192.0.2.1", "cluster=c address=::ffff:192.0.2.1")
	f.Fuzz(func(t *testing.T, address, text string) {
		g := goal{cluster: "c", healthy: []netip.Addr{netip.MustParseAddr("192.0.2.1")}}
		found := []dnszone.Record{{Name: host, Type: "A", Data: address}, {Name: markerName(host), Type: "TXT", Data: text}}
		for _, c := range g.plan(host, readHost(host, g.cluster, found)) {
			removesAddress := !c.add && c.record.Name == host
			if removesAddress && (c.record.Data == "192.0.2.1" || !strings.HasPrefix(text, "cluster=c ")) {
				t.Errorf("%v is removed", c.record)
			}
		}
	})
}

func TestAliasOfAManagedNameIsNoProblem(t *testing.T) {
	for target, problems := range map[string]int{host + ".": 0, "SHOP.test": 0, "cdn.example.": 1, "www.test.": 1, "1234.cfargotunnel.com": 0} {
		p := pass{
			zones: &zone{records: []dnszone.Record{{Name: "www.test", Type: "CNAME", Data: target}}},
			goal:  goal{hosts: map[string][]string{"test": {host, "www.test"}}},
		}

		p.reconcile(t.Context(), "test")
		if len(p.problems) != problems {
			t.Errorf("an alias of %s has the problems %v", target, p.problems)
		}
	}
}

func TestRebuiltClusterWithdrawsOnlyItsPredecessor(t *testing.T) {
	runSite(t, func(s *site) {
		for i := range s.keepers {
			s.keepers[i].Configure(s.Context(), nil, edge.DNS{}, api.EdgeConfig{})
		}

		config := api.EdgeConfig{
			Cluster: 7, Cell: "4", Majority: true, Routes: []api.Route{{Host: host}},
			Edges: []api.Edge{{Cell: "4", Up: true, DNS: true, Addresses: []string{"192.0.2.4"}}},
		}
		dns := edge.DNS{Zones: []string{"test"}, Predecessor: "00000000000000ff"}
		s.keepers[0].Configure(s.Context(), &s.zone, dns, config)
		s.expect(time.Hour, "1234")

		dns.Predecessor = "0000000000000000"
		s.keepers[0].Configure(s.Context(), &s.zone, dns, config)
		s.expect(time.Hour, "134", "14", "4")
		if len(s.zone.records) != 2 {
			s.Errorf("want one address and its marker, got %v", s.zone.records)
		}
	})
}
