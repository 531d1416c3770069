package workload

import (
	"cmp"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// PublishedPortsMax limits the ports of a workload, counting every port of a range.
const PublishedPortsMax = 1024

// EachPort returns the workload's ports, with every range replaced by its single ports.
func (s *Spec) EachPort() []Port {
	var ports []Port
	for _, port := range s.Ports {
		for offset := range int(port.Following) + 1 {
			single := port
			single.Following = 0
			single.Wildcard, single.Families = false, port.Families%BothFamilies // all ways to write it have the same socket
			single.Host += uint16(offset)
			single.Container += uint16(offset)
			ports = append(ports, single)
		}
	}

	return ports
}

// IsOnEveryCell reports whether every cell with the cluster network publishes a port of the workload. Other published
// ports exist only where an instance runs, and a cell has room for one instance with such a port.
func (s *Spec) IsOnEveryCell(port Port) bool {
	return port.Host != 0 && !port.HostMode && s.Runtime == RuntimeOCI
}

// HasAutoPorts reports whether the workload has a port of the form PORT:auto.
func (s *Spec) HasAutoPorts() bool {
	return slices.ContainsFunc(s.Ports, func(port Port) bool { return port.Auto })
}

// ClusterPorts returns the single ports for which [Spec.IsOnEveryCell] holds.
func (s *Spec) ClusterPorts() []Port {
	return slices.DeleteFunc(s.EachPort(), func(port Port) bool { return !s.IsOnEveryCell(port) })
}

// PortClash returns a port that keeps the workload from sharing a cluster with another: both publish it, and at least
// one of them on every cell.
func (s *Spec) PortClash(other *Spec) (port Port, found bool) {
	for _, own := range s.Ports {
		for _, rival := range other.Ports {
			if own.Collides(rival) && (s.IsOnEveryCell(own) || other.IsOnEveryCell(rival)) {
				return own, true
			}
		}
	}
	return Port{}, false
}

// HostPortClash returns a published port that keeps the workload from sharing a host with another.
func (s *Spec) HostPortClash(other *Spec) (port Port, found bool) {
	for _, own := range s.Ports {
		for _, rival := range other.Ports {
			if !s.IsOnEveryCell(own) && !other.IsOnEveryCell(rival) {
				rival.Bind(netip.Addr{}) // placement reserves such a port on all addresses of the host
			}
			if own.Host != 0 && own.Collides(rival) {
				return own, true
			}
		}
	}
	return Port{}, false
}

func readPort(r *blockReader, s *syntax.Statement) {
	word := s.Arguments[0]
	port, ok := parsePort(word.Text)
	if !ok {
		r.expected(word, "[HOST:]CONTAINER[/udp] with ports from 1 to 65535, or two ranges of equal length as in 7000-7010:7000-7010")
		return
	}

	r.options(s.Arguments[1:], "mode=host", func(name string, value syntax.Word) bool {
		port.HostMode = name == "mode" && value.Text == "host"
		return port.HostMode
	})

	if r.spec.addFamily(port) {
		return
	}

	r.place(s)
	r.spec.Ports = append(r.spec.Ports, port)
}

// parsePort reads [[ADDRESS:]HOST:]CONTAINER[/udp] or PORT:auto.
func parsePort(text string) (port Port, ok bool) {
	text, port.Protocol = cutProtocol(text)
	text, port.Auto = strings.CutSuffix(text, ":auto")
	colon := strings.LastIndexByte(text, ':')
	port.Container, port.Following, ok = parsePortRange(text[colon+1:])
	if !ok || colon < 0 {
		return port, ok
	}

	host := text[:colon]
	colon = strings.LastIndexByte(host, ':')
	port.Wildcard = colon >= 0 && host[:colon] == "*"
	if colon >= 0 && !port.Wildcard {
		bound, err := netip.ParseAddrPort(host[:colon] + ":1") // this parser knows the brackets of IPv6
		if err != nil {
			return port, false
		}
		port.Bind(bound.Addr().Unmap())
	}

	first, following, ok := parsePortRange(host[colon+1:])
	port.Host = first
	return port, ok && following == port.Following
}

// parsePortRange reads PORT or FIRST-LAST.
func parsePortRange(text string) (first, following uint16, ok bool) {
	from, to, isRange := strings.Cut(text, "-")
	if !isRange {
		to = from
	}
	low, lowOK := number(from, math.MaxUint16)
	high, highOK := number(to, math.MaxUint16)
	isOrdered := 0 < low && low <= high
	return uint16(low), uint16(high - low), lowOK && highOK && isOrdered
}

func (s *Spec) checkPortRanges(l *problems) {
	ends, total := len(s.Ports), len(s.Ports)
	for i, port := range s.Ports {
		if port.Auto {
			ends++ // an instance's record lists it twice
		}
		if port.Following == 0 {
			continue
		}

		ends++ // an instance's record lists both ends of a range
		total += int(port.Following)
		switch {
		case s.Runtime != RuntimeOCI || port.Host == 0:
			l.add("port", i, "only a container can publish a range, expected FIRST-LAST:FIRST-LAST")
		case int(max(port.Host, port.Container))+int(port.Following) > math.MaxUint16:
			l.add("port", i, "the range is too long, expected ports up to 65535")
		}
	}

	l.need(ends <= PortsMax, "port", "%d ports, expected at most %d, with each range and each PORT:auto counting as two", ends, PortsMax)
	l.need(total <= PublishedPortsMax, "port", "the ranges have %d ports, expected at most %d; use fewer, or network_mode host",
		total, PublishedPortsMax)
}

// Bind is the inverse of [Port.BoundTo].
func (p *Port) Bind(address netip.Addr) {
	p.Address, p.Families = address, 0
	if address.IsUnspecified() {
		p.Address, p.Families = netip.Addr{}, FamilyOf(address)
	}
}

// databasePorts names the servers that are often run without a password, by their usual port.
var databasePorts = map[uint16]string{
	1433: "SQL Server", 2379: "etcd", 3306: "MySQL", 5432: "PostgreSQL", 5984: "CouchDB", 6379: "Redis",
	9042: "Cassandra", 9200: "Elasticsearch", 11211: "memcached", 27017: "MongoDB",
}

// ExposedDatabase returns the kind of database that a container's port opens on every address although the operator has
// not said so, or "".
func (s *Spec) ExposedDatabase(port Port) string {
	isDeliberate := port.Wildcard || port.Families != 0 || port.Address.IsValid()
	if s.Runtime != RuntimeOCI || port.Host == 0 || isDeliberate {
		return ""
	}

	return port.Database()
}

// Database returns the kind of database that usually listens on the container's port, or "".
func (p Port) Database() string { return databasePorts[p.Container] }

// Collides reports whether the two ports cannot be used together.
func (p Port) Collides(other Port) bool {
	// Two ports without an address collide even in different IP versions, because bpfd has one entry for both.
	hasAddress := p.Address.IsValid() || other.Address.IsValid()
	areBoundApart := hasAddress && !p.Covers(other) && !other.Covers(p)
	if p.Protocol != other.Protocol || areBoundApart {
		return false
	}
	if p.Host == 0 && other.Host == 0 {
		return p.Container == other.Container
	}
	return p.Host <= other.Host+other.Following && other.Host <= p.Host+p.Following
}

// Words returns the arguments of the port's statement.
func (p Port) Words() []string {
	if p.HostMode {
		return []string{p.String(), "mode=host"}
	}
	return []string{p.String()}
}

// HostString returns the published side of a single port, as in 8080/tcp or [::1]:53/udp.
func (p Port) HostString() string {
	text := strconv.Itoa(int(p.Host))
	if address := p.BoundTo(); address.IsValid() {
		text = netip.AddrPortFrom(address, p.Host).String()
	}
	return text + cmp.Or(p.Protocol.suffix(), "/tcp")
}

// String returns the port in configuration syntax, without its mode.
func (p Port) String() string {
	if p.Auto {
		return p.rangeFrom(p.Container) + ":auto" + p.Protocol.suffix()
	}

	text := p.rangeFrom(p.Container) + p.Protocol.suffix()
	if p.Host != 0 || p.Address.IsValid() {
		text = p.rangeFrom(p.Host) + ":" + text
	}

	switch address := p.BoundTo(); {
	case p.Wildcard && p.Host != 0:
		return "*:" + text
	case address.Is6():
		return "[" + address.String() + "]:" + text
	case address.Is4():
		return address.String() + ":" + text
	}

	return text
}

func (p Port) rangeFrom(first uint16) string {
	text := strconv.Itoa(int(first))
	if p.Following > 0 {
		text += "-" + strconv.Itoa(int(first)+int(p.Following))
	}
	return text
}

func encodePortRanges(w *tlvWriter, kind byte, s *Spec) {
	for i, port := range s.Ports {
		w.putIf(port.Following != 0, kind, numbers(uint16(i), port.Following)...)
	}
}

func decodePortRange(r *reader, s *Spec) {
	if i := r.uvarint(); i < uint64(len(s.Ports)) {
		s.Ports[i].Following = uint16(r.uvarint())
	}
}

func encodeHostModes(w *tlvWriter, kind byte, s *Spec) {
	for i, port := range s.Ports {
		w.putIf(port.HostMode, kind, byte(i))
	}
}

func decodeHostMode(r *reader, s *Spec) {
	if i := int(r.byte()); i < len(s.Ports) {
		s.Ports[i].HostMode = true
	}
}

func encodeAutoPorts(w *tlvWriter, kind byte, s *Spec) {
	for i, port := range s.Ports {
		w.putIf(port.Auto, kind, byte(i))
	}
}

func decodeAutoPort(r *reader, s *Spec) {
	if i := int(r.byte()); i < len(s.Ports) {
		s.Ports[i].Auto = true
	}
}
