package podnet

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/policy"
	"colloid.net/runnerd/record"
)

// lease is a container's address index and published ports.
type lease struct {
	number int // index of its addresses within the subnets
	ports  []workload.Port
	owner  string // owning container, if it differs from the lease's name
	// internal keeps the container from opening connections that leave the cluster.
	internal bool
	sealed   bool // see Request.Sealed
}

// pool is the persistent state of the container network.
type pool struct {
	path       string
	bridge     string // empty if the network is not set up
	ipv4, ipv6 netip.Prefix
	fixed      bool // host policy chose the subnets
	next       int  // next index to try, so that addresses are reused as late as possible
	leases     map[string]lease

	publication Publication
	// contested holds the numbers and protocols of the cluster ports that another program had when they were last tried.
	// It outlasts a reboot, after which runnerd may start before that program.
	contested map[workload.Port]bool
}

// isIdle reports whether nothing needs the bridge and the rules.
func (p *pool) isIdle() bool { return len(p.leases) == 0 && p.publication.IsEmpty() }

// ownPorts returns those of a container's published ports that it holds itself.
func (p *pool) ownPorts(ports []workload.Port) []workload.Port {
	if !p.publication.IsEnabled {
		return ports
	}
	return slices.DeleteFunc(slices.Clone(ports), func(port workload.Port) bool { return !port.HostMode })
}

// ErrFull means that every address is in use.
var ErrFull = errors.New("are in use")

// fileName is the pool's file in the state directory.
const fileName = "podnet"

// openPool loads the lease file, which need not exist. A corrupt file is an error, because an address could be assigned
// twice.
func openPool(directory string) (*pool, error) {
	p := &pool{path: filepath.Join(directory, fileName), leases: map[string]lease{}, contested: map[workload.Port]bool{}}
	r, err := record.Load(p.path)
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	}
	if err == nil {
		err = p.parse(r)
	}
	if err != nil && beforeBoot(p.path) { // the file is not synced, and a reboot cleared the kernel state
		return &pool{path: p.path, leases: map[string]lease{}, contested: map[workload.Port]bool{}}, nil
	}

	if err != nil {
		return nil, fmt.Errorf("read the addresses in %s: %w: stop all containers and remove the file", p.path, err)
	}
	if beforeBoot(p.path) {
		clear(p.publication.Ports) // they have no backends until meshd is up, and the host's own services come first
		p.publication.EdgeHolds = nil
	}

	return p, nil
}

// beforeBoot reports whether a file was last written before the host started, by its clock.
func beforeBoot(path string) bool {
	info, err := os.Stat(path)
	var up unix.Timespec
	if err != nil || unix.ClockGettime(unix.CLOCK_BOOTTIME, &up) != nil {
		return false
	}
	return info.ModTime().Before(time.Now().Add(-time.Duration(up.Nano())))
}

func (p *pool) parse(r record.Record) (err error) {
	p.publication = Publication{IsEnabled: r.Get("cluster_ports") == "true", Ports: map[workload.Port]string{}}
	p.contested = map[workload.Port]bool{}
	for _, word := range r["contested"] {
		port, err := parsePort(word)
		if err != nil {
			return fmt.Errorf("invalid contested port %.80q", word)
		}
		p.contested[port] = true
	}

	p.bridge = r.Get("bridge")
	if p.bridge == "" {
		if len(r["lease"]) > 0 {
			return errors.New("the file has leases but no bridge name")
		}
		return nil
	}

	if err := policy.CheckBridge(p.bridge); err != nil {
		return err
	}
	p.ipv4, err = netip.ParsePrefix(r.Get("ipv4"))
	if err != nil {
		return err
	}
	p.ipv6, err = netip.ParsePrefix(r.Get("ipv6"))
	if err != nil {
		return err
	}
	if !p.ipv4.Addr().Is4() || !p.ipv6.Addr().Is6() {
		return errors.New("an address range has the wrong IP family")
	}

	if err := cmp.Or(policy.CheckPrefix(p.ipv4), policy.CheckPrefix(p.ipv6)); err != nil {
		return err
	}

	p.next, p.fixed = int(r.Int("next")), r.Get("fixed") == "true"
	for i, text := range slices.Concat(r["published"], r["published_at_edge"]) {
		if err := p.publication.parsePublished(text, i >= len(r["published"])); err != nil {
			return err
		}
	}

	used := map[int]bool{}
	for _, text := range r["lease"] {
		name, l, err := parseLease(text)
		if err != nil || used[l.number] || l.number > p.capacity()+1 {
			return fmt.Errorf("invalid lease %.80q", text)
		}
		used[l.number] = true
		p.leases[name] = l
	}

	if len(p.leases) != len(r["lease"]) {
		return errors.New("an instance has two leases")
	}

	return nil
}

// parseLease reads "NUMBER NAME HOST:CONTAINER/PROTOCOL ... internal sealed =OWNER", where the last three may be absent.
func parseLease(text string) (name string, l lease, err error) {
	words := strings.Fields(text)
	if len(words) < 2 || len(words) > 5+PortsMax {
		return "", l, errors.New("malformed")
	}
	l.number, err = strconv.Atoi(words[0])
	if err != nil || l.number < 2 || l.number > LeasesMax+1 {
		return "", l, errors.New("lease number out of range")
	}
	if owner, named := strings.CutPrefix(words[len(words)-1], "="); named {
		l.owner, words = owner, words[:len(words)-1]
	}

	if len(words) < 2 {
		return "", l, errors.New("missing name")
	}

	for _, word := range words[2:] {
		if word == "internal" || word == "sealed" {
			l.internal, l.sealed = l.internal || word == "internal", l.sealed || word == "sealed"
			continue
		}

		port, err := parsePort(word)
		if err != nil {
			return "", l, err
		}

		l.ports = append(l.ports, port)
	}

	if l.text(words[1]) != text {
		return "", l, errors.New("not in canonical form")
	}

	return words[1], l, nil
}

// parsePort reads HOST:CONTAINER/PROTOCOL[@ADDRESS][+host].
func parsePort(word string) (port workload.Port, err error) {
	word, port.HostMode = strings.CutSuffix(word, "+host")
	word, address, _ := strings.Cut(word, "@")
	bound, _ := netip.ParseAddr(address) // the caller compares the text
	port.Bind(bound)
	_, err = fmt.Sscanf(word, "%d:%d/%d", &port.Host, &port.Container, &port.Protocol)
	return port, err
}

// portText is the inverse of parsePort.
func portText(port workload.Port) string {
	text := fmt.Sprintf("%d:%d/%d", port.Host, port.Container, port.Protocol)
	if address := port.BoundTo(); address.IsValid() {
		text += "@" + address.String()
	}
	if port.HostMode {
		text += "+host"
	}
	return text
}

// text is the inverse of parseLease.
func (l *lease) text(name string) string {
	text := strconv.Itoa(l.number) + " " + name
	for _, port := range l.ports {
		text += " " + portText(port)
	}

	if l.internal {
		text += " internal"
	}
	if l.sealed {
		text += " sealed"
	}
	if l.owner != "" {
		text += " =" + l.owner
	}

	return text
}

func (p *pool) record() record.Record {
	r := record.Record{}
	r.Set("bridge", p.bridge)
	if p.bridge != "" {
		r.Set("ipv4", p.ipv4.String())
		r.Set("ipv6", p.ipv6.String())
		r.Set("fixed", strconv.FormatBool(p.fixed))
	}

	if p.publication.IsEnabled {
		r.Set("cluster_ports", "true")
	}

	for _, port := range p.publication.SortedPorts() {
		field := "published"
		if p.publication.EdgeHolds[port] {
			field = "published_at_edge"
		}
		r.Add(field, p.publication.Ports[port]+" "+portText(port))
	}

	for _, port := range slices.SortedFunc(maps.Keys(p.contested), comparePorts) {
		r.Add("contested", portText(port))
	}

	r.SetInt("next", int64(p.next))
	for _, name := range p.names() {
		l := p.leases[name]
		r.Add("lease", l.text(name))
	}

	return r
}

func (p *pool) save() error {
	if err := record.Keep(p.path, p.record()); err != nil {
		return fmt.Errorf("save the address leases: %w", err)
	}
	return nil
}

// names returns the lease holders in a fixed order.
func (p *pool) names() []string {
	names := make([]string, 0, len(p.leases))
	for name := range p.leases {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

func (p *pool) capacity() int { return min(capacity(p.ipv4), capacity(p.ipv6)) }

// take returns a container's lease with the desired settings, assigning a number if necessary.
func (p *pool) take(name string, desired lease) (lease, error) {
	ports := desired.ports
	l, known := p.leases[name]
	isEquallyConfined := l.internal == desired.internal && l.sealed == desired.sealed
	isSame := slices.Equal(l.ports, ports) && l.owner == desired.owner && isEquallyConfined
	if known && isSame {
		return l, nil
	}
	if err := p.checkPorts(name, p.ownPorts(ports)); err != nil {
		return lease{}, err
	}

	before := p.next
	if !known {
		var err error
		l.number, err = p.free()
		if err != nil {
			return lease{}, err
		}
		p.next = l.number + 1
	}

	old := l
	l.ports = slices.Clone(ports)
	l.owner = desired.owner
	l.internal, l.sealed = desired.internal, desired.sealed

	p.leases[name] = l
	if err := p.save(); err != nil {
		p.next = before
		delete(p.leases, name)
		if known {
			p.leases[name] = old
		}
		return lease{}, err
	}

	return l, nil
}

func (p *pool) free() (int, error) {
	room := p.capacity()
	if len(p.leases) >= room {
		remedy := "run fewer containers on this host" // with pod_network, they would leave the cluster network
		if p.fixed {
			remedy = "give containers a larger range with pod_network"
		}
		return 0, fmt.Errorf("all %d addresses of %s and %s %w: %s", room, p.ipv4, p.ipv6, ErrFull, remedy)
	}

	used := make(map[int]bool, len(p.leases))
	for _, l := range p.leases {
		used[l.number] = true
	}

	n := p.next
	for range room + 1 {
		if n < 2 || n > room+1 {
			n = 2
		}
		if !used[n] {
			return n, nil
		}
		n++
	}

	panic(fmt.Sprintf("podnet: none of the %d addresses is free, but there are only %d leases", room, len(p.leases)))
}

// checkPorts refuses a port that another container publishes.
func (p *pool) checkPorts(name string, ports []workload.Port) error {
	for _, other := range p.names() {
		if other == name {
			continue
		}

		for _, taken := range p.ownPorts(p.leases[other].ports) {
			for _, port := range ports {
				if port.Collides(taken) {
					return fmt.Errorf("port %d/%s is published by container %s of this host", port.Host,
						protocolName(port.Protocol), cmp.Or(p.leases[other].owner, other))
				}
			}
		}
	}

	return nil
}

// drop releases a lease. Its kernel state must already be removed.
func (p *pool) drop(name string) {
	delete(p.leases, name)
	p.saveRemoval()
}

// saveRemoval is like save, but cannot fail, because removing a container is how a full disk gets space again. The next
// runnerd releases whatever the file has too much.
func (p *pool) saveRemoval() {
	if err := p.save(); err != nil {
		slog.Warn("cannot record a removal from the container network", "error", err)
	}
}

func protocolName(p workload.Protocol) string {
	if p == workload.UDP {
		return "udp"
	}
	return "tcp"
}

// published returns the ports that have a host port.
func published(ports []workload.Port) []workload.Port {
	var list []workload.Port
	for _, port := range ports {
		if port.Host != 0 {
			list = append(list, port)
		}
	}
	return list
}
