package move

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
)

// reach compares who can reach the services under Docker with who could after the move. The file says little about that: Docker
// may have had other variables, and its daemon and its networks have settings of their own.
type reach struct {
	*survey
	networks map[string]engine.Network // those that exist, by name
	// newBinding is the address of a port that names none, in a network that Docker has yet to create. It may be empty.
	newBinding string
	hasIPv6    bool
}

// checkReach refuses ports and networks that would be more open than Docker's.
func (m *Move) checkReach(ctx context.Context, _ *client.Session, p *proposal) ([]accept.Refusal, error) {
	addresses, _ := os.ReadFile("/proc/net/if_inet6") // it is missing or empty without IPv6
	r := reach{survey: m.survey, hasIPv6: len(addresses) > 0}

	var names []string
	for _, d := range m.Workloads {
		for _, name := range r.networksOf(d) {
			names = with(names, name)
		}
	}

	lacksContainer := func(d plan.Desired) bool { return len(r.containersOf(d)) == 0 && len(d.Spec.Ports) > 0 }
	needsDefaults := slices.ContainsFunc(m.Workloads, lacksContainer)
	if needsDefaults {
		names = with(names, "bridge")
	}

	var err error
	r.networks, err = m.docker.Networks(ctx, names)
	if err != nil {
		return nil, exit.Wrap("ask Docker for its networks", err)
	}
	if needsDefaults {
		r.newBinding = cmp.Or(m.configuredBinding(ctx), r.networks["bridge"].Options[engine.OptionDefaultBinding])
	}

	var messages []string
	messages, p.widerPorts = r.problems()
	return refusalsOf(messages...), nil
}

// configuredBinding returns the default binding that daemon.json gives new networks, or "". No command of Docker shows it.
func (m *Move) configuredBinding(ctx context.Context) string {
	var config struct {
		Options map[string]map[string]string `json:"default-network-opts"`
	}

	text, _ := m.app.AsRoot().Output(ctx, "cat", "/etc/docker/daemon.json") // the file is optional
	_ = json.Unmarshal(text, &config)                                       // Docker runs, so it is valid or empty
	return config.Options["bridge"][engine.OptionDefaultBinding]
}

func (r reach) problems() (messages []string, wider []publicPort) {
	for _, d := range r.workloads {
		// An isolated container has no ports either.
		if problem := r.checkIsolation(d); problem != "" {
			messages, wider = append(messages, problem), append(wider, portsBeyondLoopback([]plan.Desired{d})...)
			continue
		}

		for _, port := range d.Spec.Ports {
			if problem := r.checkBinding(d, port); problem != "" {
				messages, wider = append(messages, problem), append(wider, publicPort{port, d.Name()})
			}
		}
	}

	for i, a := range r.workloads {
		for _, b := range r.workloads[:i] {
			if problem := r.checkSeparation(b, a); problem != "" {
				messages = append(messages, problem)
			}
		}
	}
	return messages, wider
}

func (r reach) serviceOf(d plan.Desired) string { return r.project.ServiceOf(d.Name()) }

// declaredNetworks returns Docker's names for the networks that the file gives a service.
func (r reach) declaredNetworks(d plan.Desired) (names []string) {
	model := r.project.Model()
	for key := range model.Services[r.serviceOf(d)].Networks {
		names = append(names, model.Networks[key].Name)
	}

	slices.Sort(names)
	return names
}

// networksOf returns the networks that a service's container is in, or else those that Docker would put it in.
func (r reach) networksOf(d plan.Desired) []string {
	if containers := r.containersOf(d); len(containers) > 0 {
		return slices.Sorted(maps.Keys(containers[0].NetworkSettings.Networks))
	}
	return r.declaredNetworks(d)
}

// checkIsolation describes a service that Docker keeps from the outside, and that Colloid would not. It returns "" for any other.
func (r reach) checkIsolation(d plan.Desired) string {
	names := r.networksOf(d)
	isOpen := func(name string) bool { return !r.networks[name].Internal && name != "none" }
	staysIsolated := d.Spec.NetworkMode == workload.NetworkInternal || d.Spec.NetworkMode == workload.NetworkNone
	if len(names) == 0 || staysIsolated || slices.ContainsFunc(names, isOpen) {
		return ""
	}

	return fmt.Sprintf("Docker keeps %s from the outside, in the network %s, but the Compose file does not\n"+
		"  Give that network `internal: true`, in place of any `external`, and keep its `name`. Or use the files with which Docker runs the project.",
		r.serviceOf(d), strings.Join(names, " and "))
}

// checkSeparation describes two services that Docker keeps apart, and that Colloid would connect. It returns "" for any others.
func (r reach) checkSeparation(a, b plan.Desired) string {
	shared := func(first, second []string) []string {
		return slices.DeleteFunc(first, func(name string) bool { return !slices.Contains(second, name) })
	}
	connects := func(name string) bool { return r.networks[name].Options[engine.OptionICC] != "false" }

	isKnown := len(r.networksOf(a)) > 0 && len(r.networksOf(b)) > 0
	declared := shared(r.declaredNetworks(a), r.declaredNetworks(b))
	if !isKnown || len(declared) == 0 || slices.ContainsFunc(shared(r.networksOf(a), r.networksOf(b)), connects) {
		return ""
	}

	return fmt.Sprintf("%s and %s cannot reach each other under Docker, but the Compose file connects them through the network %s\n"+
		"  Give those services separate networks in the file. Or use the files with which Docker runs the project.",
		r.serviceOf(a), r.serviceOf(b), declared[0])
}

// checkBinding describes a port that Colloid would publish at more addresses than Docker does. It returns "" for any other.
func (r reach) checkBinding(d plan.Desired, port workload.Port) string {
	containers := r.containersOf(d)
	hasAllPorts := len(containers) > 0 && containers[0].HostConfig.NetworkMode == "host"
	if port.Host == 0 || hasAllPorts {
		return ""
	}

	for _, single := range (&workload.Spec{Ports: []workload.Port{port}}).EachPort() {
		bound := r.bindingsOf(d, single)
		if r.isWithin(single, bound) {
			r.warnOfLostAddresses(d, single, bound)
			continue
		}

		const applyFirst = "If you mean the change, first apply it under Docker, with `docker compose up -d`."
		if len(bound) == 0 {
			return fmt.Sprintf("Docker does not publish port %s of %s, but the Compose file does\n"+
				"  Use the files and the variables with which Docker runs the project. %s", single.HostString(), r.serviceOf(d), applyFirst)
		}

		var lines []string
		for _, b := range bound {
			same := port
			same.Bind(b.BoundTo())
			lines = append(lines, strconv.Quote(same.String()))
		}

		remedy := "To keep Docker's addresses, write " + strings.Join(lines, " and ") + " in the service's `ports`."
		if len(containers) > 0 {
			remedy += " Or use the variables with which Docker runs the project.\n  " + applyFirst
		}
		return fmt.Sprintf("Docker publishes port %d of %s only on %s, and Colloid would open that port on other addresses\n  %s",
			single.Host, r.serviceOf(d), addressesOf(bound), remedy)
	}
	return ""
}

// isWithin reports whether each address of a single port is among those of some bindings.
func (r reach) isWithin(port workload.Port, bound []workload.Port) bool {
	if !port.Address.IsValid() && port.Families == 0 {
		port.Families = workload.BothFamilies
	}

	for _, part := range port.Lines() {
		isMoot := part.Families == workload.IPv6 && !r.hasIPv6
		if !isMoot && !slices.ContainsFunc(bound, func(b workload.Port) bool { return b.Covers(part) }) {
			return false
		}
	}
	return true
}

// warnOfLostAddresses names the addresses of Docker's that no line of the file keeps. Closing a port is often the operator's remedy.
func (r reach) warnOfLostAddresses(d plan.Desired, port workload.Port, bound []workload.Port) {
	lost := slices.DeleteFunc(slices.Clone(bound), func(b workload.Port) bool {
		return slices.ContainsFunc(d.Spec.Ports, func(kept workload.Port) bool { return kept.Collides(b) && kept.Covers(b) })
	})
	if len(lost) > 0 {
		r.warn("%s no longer publishes port %d on %s", r.serviceOf(d), port.Host, addressesOf(lost))
	}
}

func addressesOf(ports []workload.Port) string {
	var texts []string
	for _, port := range ports {
		texts = append(texts, port.BoundTo().String())
	}
	return strings.Join(texts, " and ")
}

// bindingsOf returns the sockets that Docker has, or would have, for a single port of a service. Each has one IP version.
func (r reach) bindingsOf(d plan.Desired, port workload.Port) (bound []workload.Port) {
	add := func(addresses ...string) {
		for _, text := range addresses {
			if address, err := netip.ParseAddr(text); err == nil {
				b := workload.Port{Host: port.Host, Protocol: port.Protocol}
				b.Bind(address.Unmap())
				bound = with(bound, b)
			}
		}
	}

	containers := r.containersOf(d)
	if len(containers) == 0 {
		for _, config := range r.project.Model().Services[r.serviceOf(d)].Ports {
			if isBindingOf(port, config.Protocol, config.Published) {
				add(r.withDefault(d, config.HostIP)...)
			}
		}
	}

	for _, c := range containers {
		// Only a running container shows what Docker has made of its request.
		bindings := c.HostConfig.PortBindings
		if c.State.Running && !c.State.Restarting {
			bindings = c.NetworkSettings.Ports
		}

		for _, inner := range slices.Sorted(maps.Keys(bindings)) {
			_, protocol, _ := strings.Cut(inner, "/")
			for _, b := range bindings[inner] {
				if isBindingOf(port, protocol, b.HostPort) {
					add(r.withDefault(d, b.HostIP)...)
				}
			}
		}
	}
	return bound
}

func isBindingOf(port workload.Port, protocol, number string) bool {
	return number == strconv.Itoa(int(port.Host)) && (protocol == "udp") == (port.Protocol == workload.UDP)
}

// withDefault returns the addresses to which Docker binds a port of a service. The requested one may be empty.
func (r reach) withDefault(d plan.Desired, requested string) []string {
	if requested != "" {
		return []string{requested}
	}

	for _, name := range r.networksOf(d) {
		network, exists := r.networks[name]
		address := network.Options[engine.OptionDefaultBinding]
		if !exists {
			address = r.newBinding
		}

		// As a default, 0.0.0.0 stands for both IP versions.
		if address != "" && address != "0.0.0.0" && !network.Internal {
			return []string{address}
		}
	}
	return []string{"0.0.0.0", "::"}
}
