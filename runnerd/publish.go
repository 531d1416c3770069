package runnerd

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"

	"colloid.net/internal/audit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/podnet"
	"colloid.net/runnerd/policy"
)

// Bounds on what meshd may ask for.
const (
	publishersMax   = 16384 // workloads
	clusterPortsMax = 16384 // ports, each of which takes a socket
	portWarningsMax = 8
)

// publisher admits the ports that every cell publishes, whether or not an instance runs here, and hands them to podnet.
// Only the supervisor goroutine accesses it.
type publisher struct {
	s         *Supervisor
	receiving []*runnerpb.Publisher // the parts of an incomplete list

	// What meshd asks for. Until it does, this is what the previous runnerd had admitted.
	hasNetwork bool
	requests   []portRequest
	serial     uint64 // of meshd's list

	applied     podnet.Publication
	published   uint64 // the serial of the list that is in effect
	isApplying  bool
	isWithdrawn bool
	failure     error // of the last attempt to apply
	refusals    []api.Alarm
}

// portRequest is the cluster ports of one workload.
type portRequest struct {
	key   string
	spec  []byte
	ports []workload.Port

	proxyPorts    []workload.Port // see workload.Spec.ProxyPorts
	proxyProtocol bool
	isDirect      bool
	isStopped     bool // the workload leaves its ports to the host's programs
}

func newPortRequest(w *runnerpb.Publisher, spec *workload.Spec) portRequest {
	return portRequest{
		key: w.Key, spec: w.Spec, ports: spec.ClusterPorts(), isStopped: spec.Replicas == 0,
		proxyPorts: spec.ProxyPorts(), proxyProtocol: spec.ProxyProtocol, isDirect: spec.IsDirectProxy(),
	}
}

// open takes over the ports of the previous runnerd, so that they stay published until meshd sends its list.
func (p *publisher) open(s *Supervisor) {
	p.s = s
	if s.options.Network == nil {
		return
	}

	s.network.readEdgePorts(s.options.Process.Policy)
	p.applied = s.options.Network.Publication()
	p.hasNetwork = p.applied.IsEnabled
	for _, port := range p.applied.SortedPorts() {
		r := portRequest{key: p.applied.Ports[port], ports: []workload.Port{port}}
		if p.applied.EdgeHolds[port] {
			r.proxyPorts, r.isDirect = r.ports, true
		}
		p.requests = append(p.requests, r)
	}
}

// receive handles one part of meshd's list.
func (p *publisher) receive(m *runnerpb.Publish) error {
	if m.First {
		p.receiving = nil
	}

	p.receiving = append(p.receiving, m.Workloads...)
	if len(p.receiving) > publishersMax {
		p.receiving = nil
		return fmt.Errorf("more than %d workloads publish ports", publishersMax)
	}
	if !m.Last {
		return nil
	}

	p.hasNetwork, p.serial = m.ClusterNetwork, m.Serial
	p.requests = nil
	for _, w := range p.receiving {
		spec, err := workload.Decode(w.Spec)
		if _, name, _ := workload.SplitKey(w.Key); err == nil && workload.ValidName(name) {
			p.requests = append(p.requests, newPortRequest(w, spec))
		}
	}

	p.receiving = nil
	p.update()
	return nil
}

// update applies the requests that the host allows, in the background. It is also called every second.
func (p *publisher) update() {
	s := p.s
	if s.options.Network == nil {
		p.confirm(p.serial)
		return
	}
	if p.isApplying {
		return
	}

	next, refusals := p.admit()
	if !sameAlarms(refusals, p.refusals) {
		p.refusals = refusals
		s.relist()
	}
	if p.failure == nil && reflect.DeepEqual(next, p.applied) {
		p.confirm(p.serial)
		return
	}

	opensPorts := p.audit(next)
	p.isApplying = true
	settings, serial := s.policy.Containers.Network, p.serial

	s.work.Go(func() {
		if opensPorts {
			s.audit.Flush()
		}

		err := s.options.Network.Publish(next, settings)
		s.post(func() {
			// The Hello carries both IsEnabled and the failure.
			if next.IsEnabled != p.applied.IsEnabled || fmt.Sprint(err) != fmt.Sprint(p.failure) {
				s.relist()
			}

			p.applied, p.failure, p.isApplying = next, err, false
			p.confirm(serial) // no failure keeps a socket open
			if err != nil {
				slog.Error("cannot publish ports", "error", err)
				return
			}

			s.checkNetwork() // it reports the ports that are in use, for which a deploy may be about to look
			p.update()       // the requests may have changed meanwhile
		})
	})
}

// confirm tells meshd that a list is in effect, so that `colloid stop` can return.
func (p *publisher) confirm(serial uint64) {
	if p.published != serial {
		p.published = serial
		p.s.networkChanged()
	}
}

// audit logs the ports that next adds, with one entry for each workload, and reports whether there are any.
func (p *publisher) audit(next podnet.Publication) bool {
	added := map[string]int{}
	for port, key := range next.Ports {
		if p.applied.Ports[port] != key {
			added[key]++
		}
	}

	for _, key := range slices.Sorted(maps.Keys(added)) {
		p.s.audit.Record(audit.Source{}, fmt.Sprintf("publish %d ports of %s", added[key], quoteKey(key)), "allowed")
	}

	return len(added) > 0
}

// admit returns the ports that this host publishes, and warnings about the others.
func (p *publisher) admit() (next podnet.Publication, refusals []api.Alarm) {
	policy := p.s.policy

	// Containers in a subnet of the host's choice are not in the cluster network.
	settings := policy.Containers.Network
	isOutside := settings.None || settings.IPv4.IsValid() || settings.IPv6.IsValid()
	next = podnet.Publication{IsEnabled: p.hasNetwork && !isOutside, Ports: map[workload.Port]string{}}
	if !next.IsEnabled || p.isWithdrawn || p.s.forbids()&runnerpb.ForbidsOCI != 0 {
		return next, nil
	}

	for _, r := range p.requests {
		if r.isStopped {
			next.Vacate(r.ports)
			continue
		}

		var refusal *podnet.SkippedPort
		for _, port := range r.ports {
			if skipped := p.admitPort(&next, r, port); refusal == nil {
				refusal = skipped
			}
		}

		if refusal != nil && len(refusals) < portWarningsMax {
			refusals = append(refusals, portWarning(*refusal))
		}
	}

	return next, refusals
}

// admitPort adds one port of a request to a publication, or returns the reason not to.
func (p *publisher) admitPort(next *podnet.Publication, r portRequest, port workload.Port) *podnet.SkippedPort {
	port.Container = 0 // bpfd knows it, and a change must not close the port

	var listeners []workload.Port
	if slices.ContainsFunc(r.proxyPorts, port.Collides) {
		listeners = slices.DeleteFunc(slices.Clone(p.s.network.edgePorts), func(l workload.Port) bool { return !port.Collides(l) })
	}
	if len(listeners) > 0 && !r.isDirect {
		return nil // the edge passes its clients on
	}

	if hint, cause := p.check(r, port, len(next.Ports)); cause != nil {
		return &podnet.SkippedPort{Port: port, Workload: r.key, Cause: cause, Hint: hint}
	}
	if len(listeners) == 0 {
		next.Ports[port] = r.key
	}

	// A direct proxy gets the edge's clients. Another program may have the port on the host's other addresses.
	for _, listener := range listeners {
		taken := port
		taken.Address = cmp.Or(listener.Address, port.Address)
		next.PublishAtEdge(taken, r.key)
	}
	return nil
}

// check returns the remedy and the cause if a port may not be published in addition to count others.
func (p *publisher) check(r portRequest, port workload.Port, count int) (hint string, cause error) {
	s := p.s

	// Like a running instance, a port outlives the revision that it came with, and only a valid policy file closes it.
	isPublished := p.applied.Ports[port] == r.key
	isPolicyValid := s.policyFile.Err() == nil
	switch {
	case count >= clusterPortsMax:
		return "Publish fewer ports, or use mode=host.", fmt.Errorf("the cluster publishes more than %d ports", clusterPortsMax)
	case port.Host < s.policy.PortMin && (isPolicyValid || !isPublished):
		return "To allow the port, " + policy.Advice("port_min %d", port.Host) + ".",
			fmt.Errorf("the port is below port_min %d", s.policy.PortMin)
	case slices.ContainsFunc(s.network.edgePorts, port.Collides) && !slices.ContainsFunc(r.proxyPorts, port.Collides):
		return "Choose another port, or use an ingress route. " +
				"A workload can share only ports 80 and 443 with the edge, and only without an address.",
			errors.New("the edge listens on it")
	case r.proxyProtocol && slices.ContainsFunc(r.proxyPorts, port.Collides):
		// Clients could otherwise send a PROXY header of their own.
		return "To turn on the edge, run `colloid cluster policy add edged 'listen http :80' 'listen https :443'`.",
			errors.New("proxy_protocol needs an edge that listens on it")
	case isPublished:
		return "", nil
	case s.verifier.pinned():
		return "Apply the workload with an operator's key.", s.verifier.trustStore.Permits(r.key, r.spec)
	}

	// No signature is needed, so the port is allowed unless the trust policy cannot be read.
	return "Repair /etc/colloid/trust.policy on that host.", s.verifier.err
}

func portWarning(p podnet.SkippedPort) api.Alarm {
	_, name, _ := workload.SplitKey(p.Workload)
	text := fmt.Sprintf("this host does not publish port %s of %s: %v", p.Port.HostString(), name, p.Cause)
	if errors.Is(p.Cause, podnet.ErrRecentlyUsed) {
		return api.AlarmPortPending.Warning(text, "Wait for 30 seconds.").ForWorkload(p.Workload).ForItem(p.Port.HostString())
	}
	return api.AlarmPortUnpublished.Warning(text, p.Hint).ForWorkload(p.Workload).ForItem(p.Port.HostString())
}

func (p *publisher) alarms() []api.Alarm {
	if p.failure == nil {
		return p.refusals
	}
	return append(slices.Clip(p.refusals), api.AlarmNetworkFailing.Critical("cannot publish ports: "+p.failure.Error(),
		"Fix that cause on the host. Colloid tries again every second."))
}

// withdraw closes the ports when the service stops, and reports whether that is done.
func (p *publisher) withdraw() bool {
	p.isWithdrawn = true
	isDone := !p.isApplying && p.applied.IsEmpty()
	if !isDone {
		p.update()
	}
	return isDone
}
