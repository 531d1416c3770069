// Package portcheck decides whether a workload's ports still answer after a release. The user's own proxy hides a broken
// application from the edge's probes, and a process that listens counts as ready whatever it serves.
//
// A release is identified by a hash of its project's definitions, because a new database or a migration can break a container
// that has not changed. Time is an argument, and the caller sends the requests and stores the record.
package portcheck

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/clock"
)

const (
	// answerWait covers runnerd's limit for a request. After it, the command or its answer has been lost.
	answerWait = 35 * time.Second
	// retryInterval is the pause before a port is asked again, and slowInterval the same for a port that nobody waits for.
	retryInterval = 2 * time.Second
	slowInterval  = 15 * time.Second
)

// Record is what the cluster stores about a workload's ports.
type Record struct {
	// Passed is the release to which Answers belong. They outlast any number of failed releases.
	Passed  uint64           `json:"passed"`
	Answers []api.PortAnswer `json:"-"`

	// Failed is the release in which a port has last given the worse answer Failure, or 0.
	Failed    uint64         `json:"failed,omitempty"`
	Failure   api.PortAnswer `json:"failure,omitzero"`
	IsOverdue bool           `json:"overdue,omitempty"`
}

// stored is the form of a Record that fits a small value.
type stored struct {
	Record
	Statuses map[uint16]int `json:"ports"`
}

// Encode returns the value to store, which is empty if no port has answered.
func (r Record) Encode() []byte {
	if len(r.Answers) == 0 {
		return nil
	}

	s := stored{Record: r, Statuses: map[uint16]int{}}
	for _, a := range r.Answers {
		s.Statuses[a.Port] = a.Status
	}
	value, _ := json.Marshal(s) // it has only numbers
	return value
}

// Decode is the inverse of Encode. Any member can write the value, and an invalid one counts as none.
func Decode(value []byte) Record {
	var s stored
	if len(value) == 0 || json.Unmarshal(value, &s) != nil || len(s.Statuses) > runnerpb.CheckedPortsMax {
		return Record{}
	}

	for port, status := range s.Statuses {
		s.Answers = append(s.Answers, api.PortAnswer{Port: port, Status: status})
	}
	slices.SortFunc(s.Answers, func(a, b api.PortAnswer) int { return cmp.Compare(a.Port, b.Port) })
	return s.Record
}

// Working returns the answers that a release has to keep.
func (r Record) Working() []api.PortAnswer {
	return slices.DeleteFunc(slices.Clone(r.Answers), func(a api.PortAnswer) bool { return !a.Works() })
}

// Describe returns the status of a release. isAsked is false while no host asks the ports.
func (r Record) Describe(release uint64, isAsked bool) *api.PortCheck {
	check := &api.PortCheck{State: api.PortsWaiting, Answers: r.Working()}
	if len(check.Answers) == 0 {
		return nil
	}
	if r.Failed == release {
		check.Failure = r.Failure.Describe(find(r.Answers, r.Failure.Port))
	}

	switch {
	case r.Passed == release:
		check.State = api.PortsPassed
	case r.Failed == release && r.IsOverdue:
		check.State = api.PortsFailed
	case isAsked:
		check.State = api.PortsPending
	}
	return check
}

// find returns the answer of a port, or the zero value.
func find(answers []api.PortAnswer, port uint16) api.PortAnswer {
	if at := slices.IndexFunc(answers, func(a api.PortAnswer) bool { return a.Port == port }); at >= 0 {
		return answers[at]
	}
	return api.PortAnswer{}
}

// otherProtocols lists the ports, besides those of databases, whose servers log a request as an attack or a failed login, or
// print it.
var otherProtocols = []uint16{
	22, 2222, // SSH
	25, 110, 143, 465, 587, 993, 995, 4190, // mail
	515, 631, 9100, // printers
	1521, 33060, // further databases
	1883, 8883, // MQTT
}

func isSkipped(number uint16) bool {
	return slices.Contains(otherProtocols, number) || workload.Port{Container: number}.Database() != ""
}

// Ports returns the container ports that may be asked: those that a spec publishes, and those that it or its image only exposes.
// The edges probe the ports of routes.
func Ports(spec *workload.Spec, ofImage []uint16) (published, exposed []uint16) {
	// Such a port refuses a request that has not come through an edge.
	needsProxyHeader := func(port workload.Port) bool {
		return spec.ProxyProtocol && slices.ContainsFunc(spec.ProxyPorts(), func(p workload.Port) bool { return p.Container == port.Container })
	}

	taken := spec.RoutePorts()
	for _, port := range spec.Ports {
		switch {
		case needsProxyHeader(port):
			taken = append(taken, port.Container)
		case port.Protocol != workload.TCP || port.Following > 0 || isSkipped(port.Container):
		case isSkipped(port.Host):
			taken = append(taken, port.Container)
		case port.Host != 0:
			published = append(published, port.Container)
		default:
			exposed = append(exposed, port.Container)
		}
	}

	slices.Sort(published)
	exposed = slices.DeleteFunc(slices.Sorted(slices.Values(slices.Concat(exposed, ofImage))), func(port uint16) bool {
		return isSkipped(port) || slices.Contains(taken, port) || slices.Contains(published, port)
	})
	return slices.Compact(published), slices.Compact(exposed)
}

// Subject is the instance that a Checker asks.
type Subject struct {
	Release            uint64
	Published, Exposed []uint16
	// IsReachable reports whether a proxy could send visitors to the exposed ports.
	IsReachable func() bool
	Deadline    time.Duration
}

// Checker is the state of the one cell that asks a workload's ports.
type Checker struct {
	// Serial identifies the latest request.
	Serial uint64

	release  uint64
	began    clock.Instant
	next     clock.Instant // before which nothing is asked
	isAsking bool

	answers    []api.PortAnswer         // the latest of each port in this release
	firstAsked map[uint16]clock.Instant // for the ports that the record lacks
}

// Take notes the answers to a request.
func (c *Checker) Take(now clock.Instant, serial uint64, answers []api.PortAnswer) {
	if !c.isAsking || serial != c.Serial {
		return
	}

	c.isAsking, c.next = false, now.Add(retryInterval)
	for _, a := range answers[:min(len(answers), runnerpb.CheckedPortsMax)] {
		c.answers = append(slices.DeleteFunc(c.answers, func(old api.PortAnswer) bool { return old.Port == a.Port }), a)
	}
}

// Step updates the record from the answers so far. It returns the ports to ask now, and when it must be called again.
func (c *Checker) Step(now clock.Instant, s Subject, r *Record) (ask []uint16, due clock.Instant) {
	if c.release != s.Release || c.firstAsked == nil {
		*c = Checker{Serial: c.Serial, release: s.Release, began: now, firstAsked: map[uint16]clock.Instant{}}
	}

	pause := time.Duration(0)
	if r.Passed != s.Release {
		ask = c.judge(now, s, r)
	}
	if r.Passed == s.Release {
		ask = c.survey(now, s, r)
	}
	if len(ask) == 0 {
		return nil, clock.Never
	}

	if isUrgent := r.Passed != s.Release && !r.IsOverdue; !isUrgent && !c.isAsking && len(c.answers) > 0 {
		pause = slowInterval
	}
	due = c.next.Add(pause)
	if c.next != 0 && !due.Reached(now) {
		return nil, due
	}

	c.Serial++
	c.isAsking, c.next = true, now.Add(answerWait)
	return ask, c.next
}

// judge compares the answers with those of the last release that has passed, and returns the ports that still have to answer.
func (c *Checker) judge(now clock.Instant, s Subject, r *Record) (owing []uint16) {
	var kept, worse []api.PortAnswer
	for _, earlier := range r.Answers {
		switch answer := find(c.answers, earlier.Port); {
		case !slices.Contains(s.Published, earlier.Port) && !slices.Contains(s.Exposed, earlier.Port):
		case !earlier.Works(): // it speaks another protocol, and is never asked again
			kept = append(kept, earlier)
		case answer.Keeps(earlier):
			kept = append(kept, answer)
		case answer.Port != 0:
			worse = append(worse, answer)
			fallthrough
		default:
			owing = append(owing, earlier.Port)
		}
	}

	switch {
	case len(owing) == 0:
		*r = Record{Passed: s.Release, Answers: kept}
	case len(worse) > 0:
		wasOverdue := r.Failed == s.Release && r.IsOverdue
		r.Failed, r.Failure, r.IsOverdue = s.Release, worse[0], wasOverdue || now.Sub(c.began) >= s.Deadline
	}
	return owing
}

// survey adds new ports to the record, and returns those that are still worth asking. A server may need some time after its
// probation, so a port without a working answer is asked until the deadline.
func (c *Checker) survey(now clock.Instant, s Subject, r *Record) (unknown []uint16) {
	for _, port := range slices.Concat(s.Published, s.Exposed) {
		first, wasAsked := c.firstAsked[port]
		switch answer := find(c.answers, port); {
		case find(r.Answers, port).Port != 0 || len(r.Answers)+len(unknown) >= runnerpb.CheckedPortsMax:
		case answer.Works() || answer.Status == api.StatusNotHTTP:
			r.Answers = append(r.Answers, answer)
		case wasAsked && now.Sub(first) >= s.Deadline:
		case wasAsked:
			unknown = append(unknown, port)
		case slices.Contains(s.Published, port) || s.IsReachable():
			c.firstAsked[port] = now
			unknown = append(unknown, port)
		}
	}
	return unknown
}
