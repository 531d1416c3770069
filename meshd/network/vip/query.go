package vip

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/gwpb"
	"colloid.net/ipc/vippool"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

const (
	queryInterval = 100 * time.Millisecond
	queryTimeout  = 2 * time.Second
	surveysMax    = 16
)

type question struct {
	to      wire.CellID
	subject string      // see gwpb.Query
	answer  *gwpb.Query // nil until it arrives
}

// survey asks gateways on behalf of one API request. Counters and probe results change too often for the store.
type survey struct {
	questions    []question
	started, due clock.Instant // the former is also the ID of its queries
	result       func() controller.Response
	reply        func(controller.Response)
}

// command serves api.CodeVIPs.
func (c *Controller) command(payload []byte, reply func(controller.Response)) {
	s := &survey{started: c.host.Now(), due: c.host.Now(), reply: reply}
	switch addresses := strings.Fields(string(payload)); {
	case len(c.surveys) == surveysMax:
		reply(controller.Failure(api.ErrorAgain, "too many VIP queries are in progress"))
		return
	case len(addresses) == 0:
		c.askOwners(s)
	default:
		c.askGateways(s, addresses[:min(len(addresses), vippool.PortsMax)])
	}

	if !c.advance(s) {
		c.surveys = append(c.surveys, s)
	}
}

// askOwners prepares a survey that lists the VIPs with their owners' counts.
func (c *Controller) askOwners(s *survey) {
	list := []api.VIPInfo{}
	type place struct{ vip, port int } // indexes into list and into its Ports
	var places []place                 // one for each question
	for i, a := range c.sorted {
		list = append(list, c.describe(a))
		for j, p := range a.ports {
			if a.owner != 0 {
				s.questions = append(s.questions, question{to: a.owner, subject: p.String()})
				places = append(places, place{vip: i, port: j})
			}
		}
	}

	s.result = func() controller.Response {
		for i, q := range s.questions {
			info, traffic := &list[places[i].vip], new(bpfpb.PortTraffic)
			if q.answer != nil && proto.Unmarshal(q.answer.Traffic, traffic) == nil {
				info.CountedBy, info.Drops = info.Owner, q.answer.Drops
				c.addTraffic(info, places[i].port, traffic)
			}
		}
		return controller.JSON(list)
	}
}

// askGateways prepares a survey that fails if a new address is in use. A silent gateway does not fail it, because gwd
// probes again before it announces an address.
func (c *Controller) askGateways(s *survey, addresses []string) {
	for _, text := range addresses {
		ip, _ := netip.ParseAddr(text)
		for _, id := range c.gatewaysOf(ip) {
			// An address that is a VIP already needs no check, and a dead gateway could not answer.
			if m, _ := c.host.Member(id); m.State != schema.Dead && c.addresses[ip] == nil {
				s.questions = append(s.questions, question{to: id, subject: ip.String()})
			}
		}
	}

	s.result = func() controller.Response {
		known := map[string]bool{} // a gateway may still answer for a VIP that was just deleted
		for _, q := range s.questions {
			known[q.subject] = known[q.subject] || q.answer.GetKnown()
		}

		for _, q := range s.questions {
			if problem := q.answer.GetProblem(); problem != "" && !known[q.subject] {
				return controller.Failure(api.ErrorInvalid, fmt.Sprintf(
					"vip %s: %s (reported by host %s)\n  Choose an unused address.", q.subject, problem, q.to))
			}
		}

		return controller.Response{Status: api.OK}
	}
}

// advance repeats a survey's open questions. Once all are answered or queryTimeout has passed, it replies and returns
// true.
func (c *Controller) advance(s *survey) (done bool) {
	now, open := c.host.Now(), false
	for i := range s.questions {
		q := &s.questions[i]
		switch query := (&gwpb.Query{Id: uint64(s.started), Subject: q.subject}); {
		case q.answer != nil: // answered
		case q.to == c.host.Self().ID:
			q.answer = c.answer(query)
		case s.due.Reached(now):
			c.send(q.to, wire.TypeGatewayQuery, query)
		}

		open = open || q.answer == nil
	}

	if !open || now.Sub(s.started) >= queryTimeout {
		s.reply(s.result())
		return true
	}
	if s.due.Reached(now) {
		s.due = now.Add(queryInterval)
	}

	c.due = min(c.due, s.due)
	return false
}

// send drops a message that does not fit in a datagram, or that is nil, as an answer is until it is ready.
func (c *Controller) send(to wire.CellID, kind wire.Type, m *gwpb.Query) {
	raw, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if len(raw) > 0 && len(raw) <= wire.SealedPayloadMax {
		c.host.Send(to, kind, raw)
	}
}

func (c *Controller) receiveQuery(from wire.CellID, payload []byte) {
	if query := new(gwpb.Query); proto.Unmarshal(payload, query) == nil {
		c.send(from, wire.TypeGatewayAnswer, c.answer(query))
	}
}

// receiveAnswer gives an answer to the survey with the matching open question.
func (c *Controller) receiveAnswer(from wire.CellID, payload []byte) {
	answer := new(gwpb.Query)
	if proto.Unmarshal(payload, answer) != nil {
		return
	}

	for _, s := range c.surveys {
		if i := slices.Index(s.questions, question{to: from, subject: answer.Subject}); i >= 0 && answer.Id == uint64(s.started) {
			s.questions[i].answer = answer
			c.changed()
		}
	}
}

// addressOf returns the address in ADDRESS:PORT[/udp].
func addressOf(port string) netip.Addr {
	parsed, _ := netip.ParseAddrPort(strings.TrimSuffix(port, "/udp"))
	return parsed.Addr()
}

// answer returns a port's traffic if the subject is a port of a VIP, and otherwise the result of answerCheck.
func (c *Controller) answer(query *gwpb.Query) *gwpb.Query {
	a := c.addresses[addressOf(query.Subject)]
	if a == nil {
		return c.answerCheck(query)
	}
	answer := &gwpb.Query{Id: query.Id, Subject: query.Subject}
	answer.Traffic, _ = proto.Marshal(c.traffic[query.Subject])
	answer.Drops = stateOf(c.bpfd.GetVips(), a).GetDrops()
	return answer
}

// answerCheck returns whether the subject, an address, is in use. That needs a check by gwd, so it starts one and
// returns nil until a repeated query finds the result.
func (c *Controller) answerCheck(query *gwpb.Query) *gwpb.Query {
	answer := &gwpb.Query{Id: query.Id, Subject: query.Subject}
	ip, _ := netip.ParseAddr(query.Subject)
	report := stateOf(c.gwd.GetVips(), &address{name: ip.String()})
	if c.addresses[ip] != nil || report.GetHeld() { // a VIP of this cluster, possibly just deleted
		answer.Known = true
		return answer
	}

	_, checking := c.checks[ip]
	if checking && report.GetChecked() {
		delete(c.checks, ip)
		answer.Problem = report.Problem
		return answer
	}

	// A check starts only after gwd has forgotten the previous one, so its result is never stale. Until gwd reports
	// on the address, a repeated query only extends the timeout. Checks travel in the lease, which holds PortsMax VIPs.
	mayStart := report == nil && len(c.checks) < vippool.PortsMax
	if mayStart && slices.Contains(c.gatewaysOf(ip), c.host.Self().ID) {
		c.checks[ip] = c.host.Now().Add(queryTimeout)
		if !checking {
			c.changed() // the next lease asks gwd for the check
		}
	}

	return nil
}

// addChecks asks gwd to probe the addresses in c.checks. It forgets those that have timed out or have become VIPs.
func (c *Controller) addChecks(lease *gwpb.Lease) {
	for _, ip := range slices.SortedFunc(maps.Keys(c.checks), netip.Addr.Compare) {
		if c.checks[ip].Reached(c.host.Now()) || c.addresses[ip] != nil {
			delete(c.checks, ip)
		} else if len(lease.Vips) < vippool.PortsMax {
			lease.Vips = append(lease.Vips, &gwpb.VIP{Address: ip.String(), Check: true})
		}
	}
}
