package sim

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	clusternetwork "colloid.net/meshd/network"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/decide"
	"colloid.net/meshd/workloads/runstate"
)

// faultsEndWithin is how long after the last fault has begun all are over, except those that last for good.
const faultsEndWithin = 5 * time.Minute

// awaitProgress lets the faults run out and checks the cluster as it is then, before anything is repaired. It reports
// whether the run may go on.
func (w *World) awaitProgress() bool {
	if w.Run(min(max(w.faultsEnd-w.now, 0), faultsEndWithin)) != nil {
		return false
	}

	w.Tracef("* the faults have ended")
	var agreed time.Duration // for how long the survivors have been one cluster
	for begin := w.now; w.now-begin < 2*workloadsWithin; {
		const poll = 2 * time.Second
		if w.survivorsAgree() {
			failing, err := w.unrepaired()
			agreed += poll
			if err != nil && agreed >= workloadsWithin {
				w.fail(failing.Name, "no progress without a repair: %w; %s", err, w.describe())
			}
			if err == nil || w.Failure != nil {
				return w.Failure == nil
			}
		} else if agreed == 0 && w.now-begin > stateWithin {
			break
		}

		if w.Run(poll) != nil {
			return false
		}
	}

	// Only an operator can reunite cells that have forgotten each other, or that were reachable only through a dead one.
	return w.exempt(true, "PROGRESS, the survivors are not one cluster")
}

func (w *World) unrepaired() (*Checker, error) {
	for _, check := range w.checks {
		if check.Unrepaired == nil {
			continue
		}
		if err := check.Unrepaired(w); err != nil {
			return check, err
		}
	}

	return nil, nil
}

// survivorsAgree reports whether the machines that are up form one working cluster with equal state.
func (w *World) survivorsAgree() bool {
	survivors := slices.DeleteFunc(slices.Clone(w.nodes), func(n *Node) bool { return !n.Up() && len(n.host.instances) == 0 })
	return len(survivors) > 0 && !slices.ContainsFunc(survivors, func(n *Node) bool {
		if !n.Up() || n.paused || n.host.away {
			return true
		}
		seesAll := n.cell.ClusterID() == w.cluster && n.cell.AliveCount() == len(survivors)
		return !seesAll || !n.cell.MayStart() || n.cell.Store().Root() != survivors[0].cell.Store().Root()
	})
}

// progress remembers with which revision each replica has served.
type progress struct {
	served  map[slotName]*workload.Spec
	written map[string][]*workload.Spec // by key
}

// checkProgress verifies that the cluster uses what is left of it. Every replica whose revision works and fits serves,
// while machines stay dead and bad updates stay applied.
func checkProgress() *Checker {
	p := &progress{served: map[slotName]*workload.Spec{}, written: map[string][]*workload.Spec{}}
	return &Checker{
		Name: "PROGRESS", Every: 5 * time.Second, Periodic: p.observe, Action: p.act, Write: p.write, Unrepaired: p.check,
		Decided: p.decided,
		Begin:   func(*World) { clear(p.served) },
		Lost: func(w *World, _ *Node) {
			if w.exempt(len(p.served) > 0, "PROGRESS, a lost disk takes records with it") {
				clear(p.served)
			}
		},
	}
}

// observe notes the replicas that all cells know to be serving.
func (p *progress) observe(w *World) error {
	if w.exempt(w.forgot, "PROGRESS, the records of a forgotten cell are deleted") {
		clear(p.served)
		return nil
	}
	if !w.survivorsAgree() {
		return nil
	}

	for _, one := range w.firstUp().wanted() {
		all := w.instancesOf(one.hash)
		for _, i := range all {
			rival := func(other *instance) bool {
				return other != i && other.id.Slot == i.id.Slot && !works(other.runs.Image)
			}
			desired := !one.frozen && !one.spec.EveryCell && i.id.Slot < one.spec.Replicas
			knownReady := works(i.runs.Image) && i.state == runstate.Ready && w.now-i.started > noticeWithin
			if desired && knownReady && !w.exempt(slices.ContainsFunc(all, rival), "PROGRESS, a bad revision runs in the same replica") {
				p.served[slotName{i.key, i.id.Slot}] = i.runs
			}
		}
	}

	return nil
}

// act forgets a replica's revision when another one may take over.
func (p *progress) act(_ *World, n *Node, action runstate.Action) error {
	name := slotName{action.Key, action.ID.Slot}
	served := p.served[name]
	spec, err := workload.Decode(action.Spec)
	if served == nil || err != nil || action.ID.Digest == served.InstanceDigest() {
		return nil
	}

	inPlace := action.Kind == runstate.Prepare && reserves(n, action.Key, action.ID.Slot)
	startsSuccessor := action.Kind == runstate.Start && (works(spec.Image) || spec.Stateful)
	if n.world.exempt(inPlace || startsSuccessor, "PROGRESS, a successor may have taken over") {
		delete(p.served, name)
	}

	return nil
}

// decided forgets the revision of an instance that has made way for its successor. act has done so when the successor
// was prepared, but the instance has served since, and observe may have noted it again.
func (p *progress) decided(w *World, _ *Node, key string, _ schema.EndpointState, step decide.Step) error {
	if w.exempt(startsInPlace(step), "PROGRESS, a successor may have taken over") {
		delete(p.served, slotName{key, step.Record.Slot})
	}
	return nil
}

// write forgets the replicas that an operator removes.
func (p *progress) write(_ *World, _ *Node, record *wire.Record) error {
	key, value, ok := workloadIn(record)
	if !ok {
		return nil
	}

	spec, err := workload.Decode(value)
	if err == nil {
		p.written[key] = append(p.written[key], spec)
	}

	for name := range p.served {
		removed := err != nil || spec.EveryCell || name.slot >= spec.Replicas
		if name.key == key && removed {
			delete(p.served, name)
		}
	}

	return nil
}

func (p *progress) check(w *World) error {
	for _, one := range w.firstUp().wanted() {
		if w.exempt(one.frozen, "PROGRESS, the workload is frozen") {
			continue
		}

		for slot := range one.spec.Replicas {
			if err := p.checkReplica(w, &one, slot); err != nil {
				return err
			}
		}

		// A replica that is tied to a dead machine may hold up the update of the others.
		if !w.exempt(w.firstUp().awaitsCell(&one), "PROGRESS, tied to a cell that is down") {
			if err := w.placedKey(&one); err != nil {
				return err
			}
		}
	}

	return nil
}

// checkReplica verifies that a replica which has served still does, if a machine could run its revision.
func (p *progress) checkReplica(w *World, one *wanted, slot uint16) error {
	spec := p.served[slotName{one.key, slot}]
	hasFinished := slices.ContainsFunc(w.started[one.key], func(i *instance) bool { return i.id.Slot == slot && i.hasFinished })
	if spec == nil || spec.Job || w.exempt(hasFinished, "PROGRESS, the replica has finished before") { // placedKey checks both
		return nil
	}

	hasVolumes := len(spec.Volumes) > 0
	if w.exempt(hasVolumes && len(one.spec.Volumes) == 0, "PROGRESS, the update removes the volume") {
		return nil
	}
	if w.exempt(!hasVolumes && one.spec.NoFailover, "PROGRESS, no_failover") {
		return nil
	}
	if w.exempt(w.firstUp().terminal().isRetired(one, spec), "PROGRESS, the revision is no longer signed") {
		return nil
	}

	w.examined("PROGRESS")
	if slices.ContainsFunc(w.instancesOf(one.hash), func(i *instance) bool { return i.id.Slot == slot && i.state == runstate.Ready }) {
		return nil
	}

	machines := w.nodes
	if hasVolumes {
		var err error
		machines, err = w.volumeHosts(one, slot)
		if err != nil {
			return err
		}
	}

	for _, n := range machines {
		if p.mustTake(n, one, slot, spec) {
			return fmt.Errorf("%s/%d does not serve, although n%d could run %s", one.key, slot, n.Index, spec.Image)
		}
	}

	return nil
}

// mustTake reports whether a machine has no reason to leave a replica down that has served with a spec.
func (p *progress) mustTake(n *Node, one *wanted, slot uint16, spec *workload.Spec) bool {
	suits, _ := n.offers(spec)
	fits := n.room(spec, func(*instance) bool { return true }) == nil
	if !suits || !fits || !n.takesWork() || n.runsRival(one.key, one.spec) {
		return false // the operator's own settings exclude it
	}

	// Constraints are not part of a revision, so any that were written with it may apply.
	wasExcluded := slices.ContainsFunc(p.written[one.key], func(other *workload.Spec) bool {
		ok, _ := n.offers(other)
		return !ok && other.InstanceDigest() == spec.InstanceDigest()
	})
	isOccupied := slices.ContainsFunc(n.host.sorted(), func(i *instance) bool { return i.key == one.key && i.id.Slot != slot })

	switch w := n.world; {
	case w.exempt(wasExcluded, "PROGRESS, other constraints of the revision exclude the machine"):
	case w.exempt(isOccupied, "PROGRESS, the machine has another replica"):
	case w.exempt(n.awaitsVolume(one.key), "PROGRESS, the machine keeps capacity for a replica that waits for its volume"):
	default:
		return true
	}
	return false
}

// volumeHosts returns the machine that has the volumes of a replica, if it is up. They must have an owner that is up,
// unless too much is lost or the operator has forbidden a failover, and status says so.
func (w *World) volumeHosts(one *wanted, slot uint16) ([]*Node, error) {
	h, name := w.volumeOf(one.key, one.spec, slot), one.spec.VolumeGroup(one.key, slot)
	isPinned := slices.ContainsFunc(w.firstUp().wanted(), func(other wanted) bool {
		return isRelated(one, &other) && (other.frozen || other.spec.NoFailover)
	})

	isReported := slices.ContainsFunc(w.firstUp().status().Volumes, func(v api.VolumeStatus) bool {
		return v.Name == name && v.State == "unavailable"
	})
	if w.exempt(isReported && (isPinned || w.mayBeUnavailable(h)), "PROGRESS, the volume is unavailable") {
		return nil, nil
	}

	hosts := slices.DeleteFunc(slices.Clone(w.nodes), func(n *Node) bool { return !n.Up() || n.ID() != h.owner })
	if len(hosts) == 0 {
		return nil, fmt.Errorf("no machine that is up owns the volume %s (status reports that: %t)", name, isReported)
	}

	return hosts, nil
}

// checkRouting verifies that every cell routes to each serving instance, at the port on which its revision listens.
func checkRouting() *Checker {
	look := func(w *World) error {
		if w.options.NetworkRange == "" {
			return nil
		}

		for _, one := range w.firstUp().wanted() {
			if w.exempt(one.frozen, "ROUTING, the workload is frozen") || len(one.spec.Ingress) == 0 {
				continue
			}
			for _, n := range w.nodes {
				if err := n.routes(&one); err != nil {
					return err
				}
			}
		}

		return nil
	}

	return &Checker{Name: "ROUTING", Unrepaired: look, Settled: (*World).servicesAreCurrent}
}

// servicesAreCurrent verifies that the network controllers have missed no change: all machines use the same service
// addresses and publish the same ports, every ready container is a backend, and no address belongs to a container that is gone.
func (w *World) servicesAreCurrent() error {
	containers := map[uint32]bool{} // whether one with that address is ready
	for _, host := range w.nodes {
		for _, i := range host.host.sorted() {
			if address := host.bpfd.address(i); address.IsValid() {
				isReady := i.state == runstate.Ready && i.runs.Runtime == workload.RuntimeOCI
				containers[clusternet.Number(address)] = containers[clusternet.Number(address)] || isReady
			}
		}
	}

	sameAddress := func(a, b *bpfpb.Service) bool { return a.Address == b.Address }
	for _, n := range w.nodes {
		if !n.Up() || n.bpfd.applied == nil {
			continue
		}

		w.examined("ROUTING")
		services := n.bpfd.applied.Services
		if first := w.firstUp(); !slices.EqualFunc(services, first.bpfd.applied.GetServices(), sameAddress) {
			return fmt.Errorf("n%d and n%d have different service addresses", n.Index, first.Index)
		}

		sameKey := func(a, b clusternetwork.Publisher) bool { return a.Key == b.Key }
		if first := w.firstUp(); !slices.EqualFunc(n.host.published.Workloads, first.host.published.Workloads, sameKey) {
			return fmt.Errorf("n%d and n%d publish the ports of different workloads", n.Index, first.Index)
		}

		var backends []uint32
		for _, s := range services {
			backends = append(backends, s.Backends...)
		}

		for _, address := range slices.Sorted(maps.Keys(containers)) {
			if containers[address] && !slices.Contains(backends, address) {
				return fmt.Errorf("n%d sends no connections to the ready container %s", n.Index, clusternet.Addr(address))
			}
		}

		for _, address := range backends {
			if _, exists := containers[address]; !exists && address != clusternet.Gateway(clusternet.SubnetOf(address)) {
				return fmt.Errorf("n%d sends connections to %s, which no container has", n.Index, clusternet.Addr(address))
			}
		}
	}

	return nil
}

func (n *Node) routes(one *wanted) error {
	if !n.Up() {
		return nil
	}

	endpoints := n.assembly.Network.RouteEndpoints(schema.WorkloadName(one.key), one.spec, one.spec.Ingress[0])
	for _, host := range n.world.nodes {
		for _, i := range host.host.sorted() {
			if i.key != one.key || i.state != runstate.Ready || len(i.runs.Ingress) == 0 {
				continue
			}

			isLastResort := func(e controller.Endpoint) bool {
				return e.Digest == i.id.Digest && e.Spec == nil && e.State == schema.EndpointDraining
			}
			known := n.Orchestrator().Endpoints(schema.WorkloadName(one.key))
			if n.world.exempt(slices.ContainsFunc(known, isLastResort), "ROUTING, a deleted workload has left the instance") {
				continue
			}

			n.world.examined("ROUTING")
			id := fmt.Sprintf("%s-%d-%x-", host.ID(), i.id.Slot, i.id.Digest)
			want := netip.AddrPortFrom(host.bpfd.address(i), i.runs.Ingress[0].Port).String()
			if err := n.forwards(one, host, i); err != nil {
				return err
			}
			if !slices.ContainsFunc(endpoints, func(e api.RouteEndpoint) bool { return strings.HasPrefix(e.ID, id) && e.Address == want }) {
				return fmt.Errorf("n%d does not route %s to %s on n%d: %+v", n.Index, one.key, want, host.Index, endpoints)
			}
		}
	}

	return nil
}

// forwards verifies that the machine, as a gateway, sends the workload's VIP to the port on which an instance listens.
func (n *Node) forwards(one *wanted, host *Node, i *instance) error {
	address := clusternet.Number(host.bpfd.address(i))
	for _, v := range n.bpfd.applied.GetVips() {
		if v.Port != uint32(one.spec.VIPs[0].Port) || i.runs.Runtime != workload.RuntimeOCI {
			continue
		}

		isBackend := slices.ContainsFunc(n.bpfd.applied.Services, func(s *bpfpb.Service) bool {
			return s.Address == v.Service && slices.Contains(s.Backends, address)
		})
		port := v.Target
		if at := slices.IndexFunc(v.OtherTargets, func(t *bpfpb.Target) bool { return t.Instance == address }); at >= 0 {
			port = v.OtherTargets[at].Port
		}
		if want := uint32(i.runs.TargetOf(i.runs.VIPs[0])); isBackend && port != want {
			return fmt.Errorf("n%d forwards the VIP of %s to port %d on n%d, want %d", n.Index, one.key, port, host.Index, want)
		}
	}

	return nil
}
