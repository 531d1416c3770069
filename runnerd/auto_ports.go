package runnerd

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/health"
	"colloid.net/runnerd/podnet"
)

// autoPorts leads each port of the form PORT:auto to the newest ready process that declares it. Each process listens on a
// port of its own, so an update can start the new one before it stops the old one.
//
// A port is open only while a process is ready. Otherwise the kernel refuses a client, which can safely try another host.
// Only the supervisor goroutine accesses it.
type autoPorts struct {
	open map[uint16]*autoPort
}

type autoPort struct {
	*podnet.Forwarder
	listensOn string
	key       string // of the workload that has the port
}

// update brings the ports in line with the instances. It must run before their states are reported, so that an instance
// counts as ready only once its ports lead to it.
func (a *autoPorts) update(s *Supervisor) {
	claimants := map[uint16][]*instance{}
	for _, i := range s.instances {
		if i.phase != phaseRunning || i.ready != readinessReady {
			continue
		}
		for number := range i.ownPorts {
			claimants[number] = append(claimants[number], i)
		}
	}

	for number, port := range a.open {
		isOwner := func(i *instance) bool { return i.key == port.key && s.listenAddress(i, number) == port.listensOn }
		if !slices.ContainsFunc(claimants[number], isOwner) {
			port.Close()
			delete(a.open, number)
		}
	}

	failures := map[*instance]string{}
	for _, number := range slices.Sorted(maps.Keys(claimants)) {
		err := a.serve(s, number, claimants[number])
		for _, i := range claimants[number] {
			if err != nil {
				failures[i] = err.Error()
			} else if owner := a.open[number].key; owner != i.key {
				failures[i] = fmt.Sprintf("port %d is in use on this host by %s", number, owner)
			}
		}
	}

	for _, i := range s.instances {
		if i.portFailure == failures[i] {
			continue
		}

		i.portFailure, i.dirty = failures[i], true
		if i.portFailure != "" {
			slog.Warn("instance unready", "instance", i.id, "workload", i.key, "reason", i.portFailure)
		}
	}
}

// serve opens a port or updates its target. If several workloads claim it, the one that has it keeps it.
func (a *autoPorts) serve(s *Supervisor, number uint16, claimants []*instance) error {
	port := a.open[number]
	if port == nil {
		port = &autoPort{listensOn: s.listenAddress(claimants[0], number), key: claimants[0].key}
	}

	// An edge reaches a process and its successor at the same address. If a connection meant for the successor led to the old
	// process, the edge would still send requests on it while that process stops.
	var newest *instance
	for _, i := range claimants {
		isNewer := newest == nil || i.process.StartTicks > newest.process.StartTicks
		if i.key == port.key && isNewer {
			newest = i
		}
	}

	target := netip.AddrPortFrom(health.Local(newest.address), newest.ownPorts[number])
	if port.Forwarder != nil {
		port.Retarget(target)
		return nil
	}

	var err error
	port.Forwarder, err = podnet.Forward(port.listensOn, target)
	if errors.Is(err, unix.EADDRINUSE) {
		return fmt.Errorf("port %d is in use on this host by another program", number)
	} else if err != nil {
		return err
	}

	if a.open == nil {
		a.open = map[uint16]*autoPort{}
	}
	a.open[number] = port
	return nil
}

// listenAddress returns where a port is opened: on every address, like a container's. The exception is a cell that is
// reachable only at a loopback address, because several of them can share a host.
func (s *Supervisor) listenAddress(i *instance, number uint16) string {
	if i.address.IsLoopback() && s.options.Network == nil {
		return netip.AddrPortFrom(i.address, number).String()
	}
	return fmt.Sprintf(":%d", number)
}

func (a *autoPorts) close() {
	for _, port := range a.open {
		port.Close()
	}
}

// chooseOwnPorts finds a free port for each PORT:auto of an instance. Another program may take one before the process
// does, so every launch chooses again.
func (s *Supervisor) chooseOwnPorts(i *instance) error {
	// The kernel does not know the ports of processes that have yet to listen.
	isPromised := map[uint16]bool{}
	for _, other := range s.instances {
		for _, own := range other.ownPorts {
			isPromised[own] = true
		}
	}

	i.ownPorts = map[uint16]uint16{}
	for _, port := range i.spec.Ports {
		for port.Auto && i.ownPorts[port.Host] == 0 {
			listener, err := net.ListenTCP("tcp", nil)
			if err != nil {
				return fmt.Errorf("find a free port for %s: %w", port, err)
			}
			defer listener.Close() // not before, or the kernel could offer the port again

			if own := listener.Addr().(*net.TCPAddr).AddrPort().Port(); !isPromised[own] {
				i.ownPorts[port.Host] = own
			}
		}
	}

	return nil
}

// ownPort returns the TCP port on which an instance's process serves a declared one.
func (i *instance) ownPort(declared uint16) uint16 {
	if own, isAuto := i.ownPorts[declared]; isAuto {
		return own
	}
	return declared
}

// checkOwnPorts aims a health check at the process itself. The declared port may lead to its predecessor.
func (i *instance) checkOwnPorts(check *health.Check) {
	spec := *check.Spec
	spec.Health.Port = i.ownPort(spec.Health.Port)
	spec.Ports = slices.Clone(spec.Ports)
	for n, port := range spec.Ports {
		if port.Auto {
			spec.Ports[n] = workload.Port{Host: i.ownPort(port.Host), Container: i.ownPort(port.Host)}
		}
	}

	check.Spec = &spec
	check.RoutePorts = slices.Clone(check.RoutePorts)
	for n, port := range check.RoutePorts {
		check.RoutePorts[n] = i.ownPort(port)
	}
}
