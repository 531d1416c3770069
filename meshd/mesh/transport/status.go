package transport

import (
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
)

// NetworkInfo describes this cell's reachability for status.
func (t *Transport) NetworkInfo() api.NetworkInfo {
	finding := t.nat.Finding()
	info := api.NetworkInfo{
		Reach: finding.Reach.String(), Scope: finding.Scope, Translated: finding.Translated,
		Mapping: finding.Mapping, Filter: finding.Filter,
		HomeRelays: []api.HomeRelayInfo{}, Candidates: []api.AddressInfo{},
	}
	if finding.Observed.IsValid() {
		info.Observed = finding.Observed.String()
	}

	for _, id := range t.nat.HomeRelays() {
		home := api.HomeRelayInfo{Cell: id.String(), HeardSeconds: -1}
		if contact := t.host.Contact(id); contact != nil {
			home.Hostname = contact.Hostname
		}
		if at := t.nat.HeardFrom(id); at != 0 {
			home.HeardSeconds = t.host.Now().Sub(at).Seconds()
		}
		info.HomeRelays = append(info.HomeRelays, home)
	}

	for _, candidate := range t.nat.Candidates(t.candidates[:0]) {
		info.Candidates = append(info.Candidates,
			api.AddressInfo{Address: candidate.Address.String(), Reach: candidate.Reach.String()})
	}

	return info
}

// DescribePath describes the path to m for status.
func (t *Transport) DescribePath(info *api.CellInfo, m *member) {
	report := t.nat.Report(t.host.Now(), m)
	info.Path, info.PathAttempts = report.Kind.String(), report.Attempts
	info.PathSeconds = report.Age.Seconds()
	if report.Relay != 0 {
		info.Relay = report.Relay.String()
	}
}

// Occupancies lists the tables that external input can fill.
func (t *Transport) Occupancies() []controller.Occupancy {
	return []controller.Occupancy{
		{Name: "pending peers", Used: t.Pending.Len(), Most: PendingMax},
		{Name: "address checks", Used: len(t.checks.list), Most: addressChecksMax},
		{Name: "messages waiting for a session", Used: t.connector.held, Most: heldMax},
	}
}
