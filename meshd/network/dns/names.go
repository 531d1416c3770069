// Package dns answers containers' DNS queries for the names of workloads. It is a function of a query and a Table;
// package resolver owns the sockets.
//
// A client sees the workloads that share a network with it. NAME is a workload's name or alias:
//
//	NAME                      A: the service address
//	NAME.colloid              A and AAAA: the service address; SRV: the ready instances
//	INDEX.NAME.colloid        A and AAAA: one replica of a stateful workload
//	_PORT._tcp.NAME.colloid   SRV: the ready instances, for one port
//
// The short name has no AAAA record because many applications listen on IPv4 only, while their clients prefer IPv6.
package dns

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/net/dns/dnsmessage"

	"colloid.net/internal/hostnet/resolvconf"
	"colloid.net/ipc/clusternet"
)

// Bounds.
const (
	QuerySizeMax = 1024
	AnswersMax   = 64
	TTL          = 2 // seconds
	// SizeMax is the UDP response limit that avoids fragmentation. SizePlain applies without EDNS.
	SizeMax   = 1232
	SizePlain = 512
)

// Zone is the DNS zone of workload names.
const Zone = "colloid."

// EdgeName is the name at which a container in any network reaches the edge of its own host.
const EdgeName = clusternet.EdgeName

// Target is one ready instance.
type Target struct {
	Label     string // instance label, unique within the workload
	Addresses []netip.Addr
	Ports     []Port
	Near      bool // on this host
}

// Port maps a container port to the port that clients connect to.
type Port struct {
	Service, Number uint16
	UDP             bool
}

// Forwarding says where a container's queries for other names go.
type Forwarding struct {
	Workload   string       // the container's
	Servers    []netip.Addr // empty for those of the host
	IsInternal bool         // they go nowhere, even if the Table does not list the container yet
}

// Outcome is the action to take for a query.
type Outcome uint8

// Outcomes of Respond.
const (
	Drop    Outcome = iota // not a query; do not respond
	Answer                 // send the response
	Forward                // forward it to an upstream resolver
	Retry                  // the table lacks the client; try a newer one, or send the response
)

// query is a parsed DNS query.
type query struct {
	header   dnsmessage.Header
	question dnsmessage.Question
	edns     bool
	dnssec   bool // the client wants signatures
	size     int  // the client's maximum UDP response size
}

// Respond appends the response to a query to buffer. stream is true for TCP, which lifts the size limit. turn rotates
// the addresses.
func Respond(t *Table, raw []byte, stream bool, turn uint32, buffer []byte) ([]byte, Outcome) {
	q, failure, ok := parse(raw)
	if !ok {
		return nil, Drop
	}
	if failure != dnsmessage.RCodeSuccess {
		return q.reply(buffer, failure, nil, nil, stream), Answer
	}

	name, short := t.workloadName(&q)
	isUnknownClient := t.networks == nil
	mayBeWorkload := !short || t.services[name] != nil // in any network
	switch {
	case isUnknownClient && mayBeWorkload:
		// The answer depends on the client's networks, and a new container may not be in the table yet.
		return q.reply(buffer, dnsmessage.RCodeServerFailure, nil, nil, stream), Retry
	case short && t.lookup(name) == nil && t.client.IsInternal:
		// A forwarded query could carry data out of the cluster.
		return q.reply(buffer, dnsmessage.RCodeNameError, nil, nil, stream), Answer
	case short && t.lookup(name) == nil:
		return nil, Forward
	case short && q.question.Type == dnsmessage.TypeAAAA:
		// The name exists, but has no AAAA record; see the package comment.
		return q.reply(buffer, dnsmessage.RCodeSuccess, nil, nil, stream), Answer
	}

	switch q.question.Type {
	case dnsmessage.TypeALL, dnsmessage.TypeAXFR, typeIXFR: // ANY invites amplification, and the others transfer the zone
		return q.reply(buffer, dnsmessage.RCodeRefused, nil, nil, stream), Answer
	}

	answers, extra, found := t.answers(name, q.question, turn)
	code := dnsmessage.RCodeSuccess
	if !found {
		code = dnsmessage.RCodeNameError
	}

	return q.reply(buffer, code, answers, extra, stream), Answer
}

// Fail builds an error or truncated response to a query.
func Fail(raw []byte, code dnsmessage.RCode, truncated bool, buffer []byte) ([]byte, bool) {
	q, failure, ok := parse(raw)
	if !ok || failure != dnsmessage.RCodeSuccess {
		return nil, false
	}
	q.header.Truncated = truncated
	return q.reply(buffer, code, nil, nil, true), true
}

// Size returns the maximum UDP response size for a query.
func Size(raw []byte) int {
	q, _, _ := parse(raw)
	return max(q.size, SizePlain)
}

// typeIXFR is the query type of an incremental zone transfer (RFC 1995).
const typeIXFR dnsmessage.Type = 251

// workloadName returns the queried name in lower case, without the zone and the final dot. short is set for a name
// outside the zone, such as "db", which may belong to a workload or to the outside world.
func (t *Table) workloadName(q *query) (name string, short bool) {
	name = strings.ToLower(q.question.Name.String())
	if !q.inZone() {
		return strings.TrimSuffix(name, "."), true
	}

	// A container's first search domain turns "db" into "db.short.colloid", which is answered like "db".
	if stem, found := strings.CutSuffix(name, "."+resolvconf.ShortNames+"."); found && t.lookup(stem) != nil {
		return strings.TrimSuffix(stem, "."), true
	}

	return strings.TrimSuffix(strings.TrimSuffix(name, Zone), "."), false
}

// Normalize returns a query for which Respond returned Forward in the form to send upstream. It drops the EDNS options,
// such as cookies, which concern only one hop and would keep the response from being cached.
func Normalize(raw []byte) []byte {
	q, _, _ := parse(raw)
	header := dnsmessage.Header{
		RecursionDesired: q.header.RecursionDesired, AuthenticData: q.header.AuthenticData,
		CheckingDisabled: q.header.CheckingDisabled,
	}

	message := dnsmessage.Message{Header: header, Questions: []dnsmessage.Question{q.question}}
	if q.edns {
		var option dnsmessage.ResourceHeader
		_ = option.SetEDNS0(SizeMax, dnsmessage.RCodeSuccess, q.dnssec) // never fails
		message.Additionals = []dnsmessage.Resource{{Header: option, Body: &dnsmessage.OPTResource{}}}
	}

	normal, err := message.Pack()
	if err != nil {
		panic("dns: cannot pack a query that was parsed: " + err.Error())
	}

	return normal
}

// Matches reports whether a response belongs to a query.
func Matches(raw, response []byte) bool {
	q, failure, ok := parse(raw)
	var p dnsmessage.Parser
	header, err := p.Start(response)
	validQuery := ok && failure == dnsmessage.RCodeSuccess

	validResponse := err == nil && header.Response
	if !validQuery || !validResponse || header.ID != q.header.ID {
		return false
	}

	question, err := p.Question()
	if err != nil {
		return false
	}

	sameKind := question.Type == q.question.Type && question.Class == q.question.Class
	return sameKind && strings.EqualFold(question.Name.String(), q.question.Name.String())
}

// parse decodes a query. If ok is false it must be dropped; a non-zero failure is the response code.
func parse(raw []byte) (q query, failure dnsmessage.RCode, ok bool) {
	if len(raw) > QuerySizeMax {
		return q, 0, false
	}

	var p dnsmessage.Parser
	var err error
	q.header, err = p.Start(raw)
	if err != nil || q.header.Response {
		return q, 0, false
	}

	q.size = SizePlain
	if q.header.OpCode != 0 {
		return q, dnsmessage.RCodeNotImplemented, true
	}
	q.question, err = p.Question()
	if err != nil {
		return q, dnsmessage.RCodeFormatError, true
	}
	if _, err := p.Question(); err != dnsmessage.ErrSectionDone { // only one question is allowed
		return q, dnsmessage.RCodeFormatError, true
	}

	if q.question.Class != dnsmessage.ClassINET {
		return q, dnsmessage.RCodeRefused, true
	}
	if p.SkipAllAnswers() != nil || p.SkipAllAuthorities() != nil {
		return q, dnsmessage.RCodeFormatError, true
	}

	for {
		resource, err := p.AdditionalHeader()
		if err == dnsmessage.ErrSectionDone {
			return q, dnsmessage.RCodeSuccess, true
		}
		if err != nil || p.SkipAdditional() != nil {
			return q, dnsmessage.RCodeFormatError, true
		}

		if resource.Type == dnsmessage.TypeOPT {
			// EDNS puts the client's UDP size in the class field (RFC 6891).
			q.edns, q.size = true, min(max(int(resource.Class), SizePlain), SizeMax)
			q.dnssec = resource.DNSSECAllowed()
		}
	}
}

// parseService reads "_80" and "_tcp".
func parseService(port, protocol string) (Port, bool) {
	number, err := strconv.ParseUint(strings.TrimPrefix(port, "_"), 10, 16)
	validPort := err == nil && strings.HasPrefix(port, "_")
	validProtocol := protocol == "_tcp" || protocol == "_udp"
	ok := validPort && validProtocol
	return Port{Service: uint16(number), UDP: protocol == "_udp"}, ok
}

// preferred returns the local targets, or all if there are none. Remote targets use different ports.
func preferred(targets []Target) []Target {
	near := slices.DeleteFunc(slices.Clone(targets), func(t Target) bool { return !t.Near })
	if len(near) > 0 {
		return near
	}
	return targets
}

func header(name dnsmessage.Name, kind dnsmessage.Type) dnsmessage.ResourceHeader {
	return dnsmessage.ResourceHeader{Name: name, Type: kind, Class: dnsmessage.ClassINET, TTL: TTL}
}

func typeOf(a netip.Addr) dnsmessage.Type {
	if a.Is4() {
		return dnsmessage.TypeA
	}
	return dnsmessage.TypeAAAA
}

func bodyOf(a netip.Addr) dnsmessage.ResourceBody {
	if a.Is4() {
		return &dnsmessage.AResource{A: a.As4()}
	}
	return &dnsmessage.AAAAResource{AAAA: a.As16()}
}

// services returns the SRV records of the targets, and their address records. If wanted is not nil, it selects one
// port.
func services(targets []Target, name dnsmessage.Name, workload string, wanted *Port) (answers, extra []dnsmessage.Resource) {
	for _, target := range targets {
		priority := uint16(10)
		if target.Near {
			priority = 0 // clients try the lowest first
		}

		label, err := dnsmessage.NewName(target.Label + "." + workload + "." + Zone)
		if err != nil {
			continue // the name is too long
		}

		used := false
		for _, port := range target.Ports {
			otherService := wanted != nil && (port.Service != wanted.Service || port.UDP != wanted.UDP)
			if otherService || len(answers) >= AnswersMax {
				continue
			}
			used = true
			answers = append(answers, dnsmessage.Resource{Header: header(name, dnsmessage.TypeSRV),
				Body: &dnsmessage.SRVResource{Priority: priority, Weight: 1, Port: port.Number, Target: label}})
		}

		for _, a := range target.Addresses {
			if used && len(extra) < AnswersMax {
				extra = append(extra, dnsmessage.Resource{Header: header(label, typeOf(a)), Body: bodyOf(a)})
			}
		}
	}

	return answers, extra
}

// reply builds a response. If it is too large, the additional records are dropped, then the answers, which makes the
// client retry over TCP.
func (q *query) reply(buffer []byte, code dnsmessage.RCode, answers, extra []dnsmessage.Resource, stream bool) []byte {
	limit := q.size
	if stream {
		limit = 1<<16 - 1
	}

	truncated := q.header.Truncated // Fail sets this to ask for a truncated response
	for {
		response := q.build(buffer, code, answers, extra, truncated)
		switch {
		case len(response)-len(buffer) <= limit:
			return response
		case len(extra) > 0:
			extra = nil
		default:
			answers, truncated = nil, true
		}
	}
}

// build appends a response to buffer, whatever its size.
func (q *query) build(buffer []byte, code dnsmessage.RCode, answers, extra []dnsmessage.Resource, truncated bool) []byte {
	message := dnsmessage.Message{
		Header: dnsmessage.Header{
			ID: q.header.ID, Response: true, OpCode: q.header.OpCode, RecursionDesired: q.header.RecursionDesired,
			RecursionAvailable: true, RCode: code, Truncated: truncated, Authoritative: len(answers) > 0,
		},
		Answers: answers, Additionals: extra,
	}
	if q.question.Name.Length > 0 { // a rejected query may have no question to echo
		message.Questions = []dnsmessage.Question{q.question}
	}

	if len(answers) == 0 && !truncated && q.inZone() {
		// The SOA record limits negative caching (RFC 2308).
		zone := dnsmessage.MustNewName(Zone)
		message.Authoritative = true
		message.Authorities = []dnsmessage.Resource{{Header: header(zone, dnsmessage.TypeSOA), Body: &dnsmessage.SOAResource{
			NS: zone, MBox: zone, Serial: 1, Refresh: 60, Retry: 60, Expire: 60, MinTTL: TTL,
		}}}
	}

	if q.edns {
		var option dnsmessage.ResourceHeader
		_ = option.SetEDNS0(SizeMax, code, false) // never fails
		message.Additionals = append(slices.Clone(message.Additionals),
			dnsmessage.Resource{Header: option, Body: &dnsmessage.OPTResource{}})
	}

	response, err := message.AppendPack(buffer)
	if err != nil {
		panic("names: cannot pack response: " + err.Error())
	}

	return response
}

func (q *query) inZone() bool {
	name := strings.ToLower(q.question.Name.String())
	return name == Zone || strings.HasSuffix(name, "."+Zone)
}
