package nat

import (
	"net/netip"
	"slices"
	"time"

	"colloid.net/meshd/clock"
)

// A port-preserving NAT such as Linux keeps the source port unless another host already uses it towards the same peer.
// Two cells behind it can therefore each be seen at two ports. This must not be mistaken for an endpoint-dependent
// mapping, where almost no two observers agree.
const (
	// usualFor is the maximum age of the reports considered.
	usualFor = time.Minute
	// usualAgain is the recomputation interval when there are no new reports.
	usualAgain = 5 * time.Second
	// The usual port must be seen by usualObservers distinct addresses, and by one in usualShare observers.
	usualObservers = 2
	usualShare     = 3
)

// usual computes the address that most observers report, breaking ties by recency, and a second port on the same NAT if
// there is one. The result is zero if too few agree. It scans all reports, so it is rate-limited.
func (v *view) usual(now clock.Instant) {
	if !v.fresh && now.Sub(v.usualAt) < usualAgain {
		return
	}

	v.fresh, v.usualAt = false, now
	var list [reportsMax]report // one per observer and observed address
	n, observers := 0, 0
	for i := range v.reports {
		r := &v.reports[i]
		if r.at == 0 || r.old || now.Sub(r.at) >= usualFor {
			continue
		}

		known, same := false, false
		for j := range list[:n] {
			if list[j].observer.Addr() != r.observer.Addr() {
				continue
			}
			known = true
			if list[j].observed == r.observed {
				same = true
				list[j].at = max(list[j].at, r.at)
			}
		}

		if !known {
			observers++
		}
		if !same {
			list[n] = *r
			n++
		}
	}

	most, best, bestAt := netip.AddrPort{}, 0, clock.Instant(0)
	for i := range list[:n] {
		count, at := 0, clock.Instant(0)
		for j := range list[:n] {
			if list[j].observed == list[i].observed {
				count, at = count+1, max(at, list[j].at)
			}
		}

		winsTie := count == best && at > bestAt
		if count > best || winsTie {
			most, best, bestAt = list[i].observed, count, at
		}
	}

	other, otherAt := netip.AddrPort{}, clock.Instant(0)
	for _, r := range list[:n] {
		if r.observed == most || r.observed.Addr() != most.Addr() {
			continue
		}
		if r.observed == v.other {
			other = v.other
			break
		}
		if r.at > otherAt {
			other, otherAt = r.observed, r.at
		}
	}

	v.most, v.other = most, other
	tooFew := best < usualObservers || best*usualShare < observers
	unanimous := v.differed == 0 && !other.IsValid()
	if tooFew || unanimous {
		v.most, v.other = netip.AddrPort{}, netip.AddrPort{}
	}
}

// outdate excludes reports of an address from usual until they are repeated.
func (v *view) outdate(observed netip.AddrPort) {
	for i := range v.reports {
		if r := &v.reports[i]; r.observed == observed && r.at != 0 {
			r.old = true
		}
	}
}

// seen reports whether an observer recently reported the address.
func (v *view) seen(now clock.Instant, observed netip.AddrPort) bool {
	return slices.ContainsFunc(v.reports[:], func(r report) bool {
		current := r.at != 0 && !r.old && now.Sub(r.at) < usualFor
		return current && r.observed == observed
	})
}
