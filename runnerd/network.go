package runnerd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/internal/notice"
	"colloid.net/internal/policyfile"
	edgepolicy "colloid.net/internal/policyfile/edge"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/clusternet"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/podnet"
	"colloid.net/runnerd/policy"
)

// networkState is the supervisor's view of the container network.
type networkState struct {
	notices   notice.Board
	workloads atomic.Pointer[map[netip.Addr]string] // the workload of each container address
	alarms    []api.Alarm                           // as of the last check
	edgePorts []workload.Port
}

func (n *networkState) workloadAt(address netip.Addr) string {
	if workloads := n.workloads.Load(); workloads != nil && (*workloads)[address] != "" {
		return (*workloads)[address]
	}
	return "the address " + address.String()
}

// openNetwork opens the container network if this host can run containers.
func (s *Supervisor) openNetwork() error {
	if s.options.Network != nil || s.containerImages() == nil {
		return nil
	}

	network, err := podnet.Open(podnet.Options{
		Directory: s.options.Directory, Changed: func() { go s.post(s.networkChanged) },
		Notices: &s.network.notices, WorkloadAt: s.network.workloadAt,
	})
	if err != nil {
		return fmt.Errorf("runnerd: %w", err)
	}

	s.options.Network = network
	return nil
}

// networkChanged notifies meshd of new resolver sockets, or of a publication that has taken effect.
func (s *Supervisor) networkChanged() {
	if s.session != nil {
		s.session.network = true
	}
}

// retainNetworks removes the networks of all but the named instances. It runs before any are adopted or started.
func (s *Supervisor) retainNetworks(names []string) {
	if s.options.Network == nil {
		return
	}
	if err := s.options.Network.Retain(names); err != nil {
		slog.Error("cannot restore the container network", "error", err) // checkNetwork tries again, and raises the alarm
	}
}

// checkNetwork verifies and repairs the container network in the background, and restarts the containers whose
// addresses are no longer in its subnets.
func (s *Supervisor) checkNetwork() {
	if s.options.Network == nil || s.checking {
		return
	}

	s.checking = true
	s.network.readEdgePorts(s.options.Process.Policy)
	var upcoming []string
	for _, id := range s.prefetch.Desired() {
		upcoming = append(upcoming, id.String())
	}

	workloads := map[netip.Addr]string{}
	for _, i := range s.instances {
		_, workloads[i.ownAddress], _ = strings.Cut(i.key, ".")
		if i.phase == phaseLaunching {
			upcoming = append(upcoming, i.id.String())
		}
	}

	s.network.workloads.Store(&workloads)
	s.work.Go(func() {
		repaired, err := s.options.Network.Check()
		err = errors.Join(err, s.options.Network.KeepReserved(upcoming))
		if repaired {
			s.network.notices.Post("another program deleted the firewall rules of the container network, and Colloid has restored them",
				`If /etc/nftables.conf has "flush ruleset", change that file to flush only its own tables.`)
		}

		skipped := s.options.Network.SkippedPorts()
		ipv4, ipv6 := s.options.Network.Subnets()
		outside := func(p netip.Prefix, a netip.Addr) bool { return p.IsValid() && a.IsValid() && !p.Contains(a) }

		s.post(func() {
			s.checking = false
			if s.network.updateAlarms(err, skipped) {
				s.relist()
			}

			for _, i := range s.instances {
				if outside(ipv4, i.ownAddress) || outside(ipv6, i.ownAddressIPv6) {
					s.forceRestart(i, "stopped because the host's container subnet changed")
				}
			}
		})
	})
}

// updateAlarms lists the notices and the results of a check, and reports whether they have changed.
func (n *networkState) updateAlarms(failure error, skipped []podnet.SkippedPort) bool {
	var alarms []api.Alarm
	if failure != nil {
		alarms = append(alarms, api.AlarmNetworkFailing.Critical("cannot repair the container network: "+failure.Error(), networkRemedy(failure)))
	}

	for _, port := range skipped[:min(len(skipped), portWarningsMax)] {
		alarms = append(alarms, portWarning(port))
	}

	for _, posted := range n.notices.List() {
		alarms = append(alarms, api.AlarmNetworkDegraded.Warning(posted.Text, posted.Hint))
	}

	if sameAlarms(alarms, n.alarms) {
		return false
	}

	n.alarms = alarms
	if failure != nil {
		slog.Error("cannot repair the container network", "error", failure)
	}

	return true
}

// networkRemedy returns the remedy for a failure to set up the container network.
func networkRemedy(failure error) string {
	if errors.Is(failure, podnet.ErrResolverPortTaken) {
		return fmt.Sprintf("Give another port to the program that `ss -tulpn sport = %d` shows on the host.", clusternet.ResolverPort)
	}
	return "Fix that cause on the host. Colloid keeps trying."
}

// probeTimeout is how long the daemons have to make a name resolve.
const probeTimeout = 10 * time.Second

// probeNetwork fails unless a container could resolve the names of the cluster. It must not run on the loop.
func (s *Supervisor) probeNetwork(ctx context.Context) error {
	var settings policy.Network
	s.do(func() { settings = s.policy.Containers.Network })
	if s.options.Network == nil || settings.None {
		return nil // there is no network to test, and host policy decides which containers may run without one
	}

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	err := s.options.Network.Probe(ctx, settings)
	_, hasRemedy := errors.AsType[*podnet.Refusal](err)
	switch {
	case err == nil || hasRemedy:
		return err
	case errors.Is(err, podnet.ErrOutsideSubnet):
		return fmt.Errorf("%w\n  Run `colloid cluster policy rm runnerd pod_network`.", err)
	case errors.Is(err, podnet.ErrResolverPortTaken):
		return fmt.Errorf("%w\n  %s", err, networkRemedy(err))
	}
	return fmt.Errorf("%w\n  To check the host's firewall and daemons, run `colloid doctor` there.", err)
}

// readEdgePorts finds the ports on which this host is an edge. Containers may reach them, as everyone else can.
// options locates runnerd's own policy, which is beside edged's.
func (n *networkState) readEdgePorts(options policyfile.Options) {
	path := filepath.Join(filepath.Dir(options.Path), "edged.policy")
	text, _ := policyfile.Read(path, options.Owners) // most hosts have none
	edge, err := edgepolicy.Parse(path, text)
	if err != nil {
		return // edged reports it, and keeps its listeners too
	}

	n.edgePorts = nil
	for _, listener := range edge.Listeners {
		port := workload.Port{Host: listener.Address.Port()}
		if address := listener.Address.Addr(); !address.IsUnspecified() {
			port.Address = address.Unmap()
		}
		n.edgePorts = append(n.edgePorts, port)
	}
}

// networkMessage describes the container network to meshd.
func (s *Supervisor) networkMessage() *runnerpb.Network {
	m := &runnerpb.Network{Published: s.publisher.published}
	if s.options.Network == nil {
		return m
	}

	ranges, generation := s.options.Network.Resolver()
	for _, r := range ranges {
		m.Ranges = append(m.Ranges, &runnerpb.Range{Address: r.Addr().AsSlice(), Bits: uint32(r.Bits())})
	}

	m.Generation = generation
	return m
}

// attachResolver passes a DNS socket to meshd.
func (s *Supervisor) attachResolver(from *session, channel uint64, m *runnerpb.Resolver) {
	network := s.options.Network
	switch err := from.Admit(); {
	case err != nil:
		from.Reply(channel, err)
	case network == nil:
		from.Reply(channel, errors.New("the container network is not set up"))
	default:
		from.Pass(channel, func() (*os.File, error) { return network.ResolverSocket(m.Ipv6, m.Stream) })
	}
}

// allowPorts lets containers reach the ports of host processes and of the edge, and those in host policy. The rest of
// the host's network stays blocked.
func (s *Supervisor) allowPorts() {
	if s.options.Network == nil {
		return
	}

	var ports []workload.Port
	for _, i := range s.instances {
		if i.phase != phaseRunning {
			continue
		}

		isContainer := i.ownAddress.IsValid() || i.spec.Runtime == workload.RuntimeOCI
		if isContainer {
			continue
		}

		for _, port := range i.spec.Ports {
			ports = append(ports, workload.Port{Host: port.Host, Protocol: port.Protocol})
		}
	}

	slices.SortFunc(ports, func(a, b workload.Port) int {
		return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.Protocol, b.Protocol))
	})
	ports = slices.Compact(ports)
	access := podnet.Access{Ports: ports, Metadata: s.policy.Containers.Network.Metadata, MeshPort: s.meshPort}
	access.Services = s.policy.Containers.Network.HostPorts

	access.Edge = s.network.edgePorts
	// Only one update runs at a time. The loop calls allowPorts again when it ends, which applies any later change.
	if reflect.DeepEqual(access, s.allowed) || s.allowing {
		return
	}

	s.allowed = access
	s.allowing = true
	s.work.Go(func() {
		defer s.post(func() { s.allowing = false })
		if err := s.options.Network.Allow(access); err != nil {
			slog.Error("cannot open process ports to containers", "error", err)
		}
	})
}
