// Package records keeps the A and AAAA records of the routes' hosts equal to the addresses of the healthy edges.
//
// Each address record that an edge creates has a marker: a TXT record under _colloid.HOST that names the cluster and the
// address. A record without a marker is never removed. The marker is written first and removed last, so that an edge
// which dies in between leaves no record without one.
//
// Edges take no locks. Each one reads the zone and makes the changes that are still missing, the later ones after a delay.
package records

import (
	"net/netip"
	"slices"
	"strings"

	"colloid.net/addons/edged/dnszone"
)

// change is one step towards the desired records.
type change struct {
	add    bool
	record dnszone.Record
}

func addition(record dnszone.Record) change { return change{add: true, record: record} }
func removal(record dnszone.Record) change  { return change{record: record} }

// markerName returns the name of a host's markers. A wildcard cannot have names below it.
func markerName(host string) string {
	if parent, isWildcard := strings.CutPrefix(host, "*."); isWildcard {
		return "_colloid-wildcard." + parent
	}
	return "_colloid." + host
}

func markerPrefix(cluster string) string { return "cluster=" + cluster + " address=" }

func marker(host, cluster string, address netip.Addr) dnszone.Record {
	return dnszone.Record{Name: markerName(host), Type: "TXT", Data: markerPrefix(cluster) + address.String()}
}

func addressRecord(host string, address netip.Addr) dnszone.Record {
	if address.Is4() {
		return dnszone.Record{Name: host, Type: "A", Data: address.String()}
	}
	return dnszone.Record{Name: host, Type: "AAAA", Data: address.String()}
}

// hostRecords is what a zone holds for one host.
type hostRecords struct {
	present, marked []netip.Addr
	isAlias         bool
	target          string // of a CNAME
}

// readHost picks a host's address records and this cluster's markers for it from the records of a zone.
func readHost(host, cluster string, zone []dnszone.Record) (h hostRecords) {
	for _, record := range zone {
		text, isMarker := strings.CutPrefix(record.Data, markerPrefix(cluster))
		address, err := netip.ParseAddr(text)
		switch {
		case record.Name == host && record.Type == "CNAME":
			h.isAlias = true
			h.target = strings.ToLower(strings.TrimSuffix(record.Data, "."))
		case err != nil: // no address, as in a challenge or another cluster's marker
		case record.Name == host && (record.Type == "A" || record.Type == "AAAA"):
			h.present = append(h.present, address)
		case record.Name == markerName(host) && isMarker:
			h.marked = append(h.marked, address)
		}
	}

	return h
}

// inherit returns the changes that replace the predecessor's markers of a host with this cluster's, and updates h as if
// they were made. The addresses are then withdrawn like those of any other departed edge.
func (g goal) inherit(host string, h *hostRecords, zone []dnszone.Record) (changes []change) {
	if g.predecessor == "" || g.predecessor == g.cluster {
		return nil
	}

	for _, address := range readHost(host, g.predecessor, zone).marked {
		if !slices.Contains(h.marked, address) {
			changes = append(changes, addition(marker(host, g.cluster, address)))
			h.marked = append(h.marked, address)
		}
		changes = append(changes, removal(marker(host, g.predecessor, address)))
	}
	return changes
}

// plan returns the changes for one host, in the order in which they must be made. If one fails, the rest must wait.
//
// Nothing is removed until the host has the address of a healthy edge, so it never loses its last record. Once it has one of
// each family, removals come first, because a full zone refuses additions and must not keep a dead edge in DNS.
func (g goal) plan(host string, h hostRecords) []change {
	if len(g.healthy) == 0 || h.isAlias {
		return nil
	}

	for _, address := range g.healthy {
		isSubstitute := func(other netip.Addr) bool { return other.Is4() == address.Is4() && slices.Contains(g.healthy, other) }
		if !slices.ContainsFunc(h.present, isSubstitute) {
			return append(g.additions(host, h), g.removals(host, h)...)
		}
	}

	return append(g.removals(host, h), g.additions(host, h)...)
}

func (g goal) additions(host string, h hostRecords) (changes []change) {
	for _, address := range g.healthy {
		if slices.Contains(h.present, address) {
			continue
		}
		if !slices.Contains(h.marked, address) {
			changes = append(changes, addition(marker(host, g.cluster, address)))
		}
		changes = append(changes, addition(addressRecord(host, address)))
	}

	return changes
}

func (g goal) removals(host string, h hostRecords) (changes []change) {
	// Only an address with a marker is this cluster's to remove.
	for _, address := range h.marked {
		if slices.Contains(g.healthy, address) || slices.Contains(g.untouched, address) {
			continue
		}
		if slices.Contains(h.present, address) {
			changes = append(changes, removal(addressRecord(host, address)))
		}

		// The marker stays for as long as the address belongs to an edge. That edge may return while the removal is in
		// flight, and its record would otherwise be left without a marker.
		if !slices.Contains(g.known, address) {
			changes = append(changes, removal(marker(host, g.cluster, address)))
		}
	}

	return changes
}

// manages reports whether the goal covers the records of a host name.
func (g goal) manages(host string) bool {
	for _, hosts := range g.hosts {
		if slices.Contains(hosts, host) {
			return true
		}
	}
	return false
}

// unmanaged describes the records of a host that keep failover from working, or returns "".
func unmanaged(host string, h hostRecords) string {
	if h.isAlias {
		return host + " is a CNAME, so it cannot have address records; delete that record"
	}

	for _, address := range h.present {
		if !slices.Contains(h.marked, address) {
			return host + " has the address " + address.String() + ", which Colloid did not add and will never withdraw; " +
				"delete that record"
		}
	}

	return ""
}
