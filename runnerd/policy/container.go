package policy

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
	"colloid.net/runnerd/sandbox"
)

// Containers is the host's container policy. The zero value allows containers in a user namespace, with the default
// capabilities and no host paths.
type Containers struct {
	Denied       bool
	Binds        []Bind
	Paths        []PathGrant
	Shares       []string // the mount points of file systems that other hosts mount too
	Devices      []Device
	HostNetworks []string // the names with which a workload may say network_mode host
	Capabilities []string // capabilities that cap_add may add to the defaults
	Sysctls      []string // patterns allowed in addition to safeSysctls
	Network      Network
}

// Bind mounts a host directory into containers that have a volume with its name and host=true.
type Bind struct {
	Name, Path string
	ReadOnly   bool
	Root       bool // the container's root acts as the host's root in this directory
}

// Owners returns how file owners are mapped into containers.
func (b Bind) Owners() sandbox.Owners {
	if b.Root {
		return sandbox.OwnersHost
	}
	return sandbox.OwnersSquashed
}

// safeSysctls need no policy entry. Other network parameters can load kernel modules or affect the whole host.
var safeSysctls = []string{
	"kernel.*", "fs.mqueue.*", "net.core.somaxconn", "net.unix.*", "net.ipv[46].conf.*", "net.ipv4.ip_forward",
	"net.ipv4.ip_local_*", "net.ipv4.ip_unprivileged_port_start", "net.ipv4.ping_group_range",
	"net.ipv4.tcp_keepalive_*", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_syncookies", "net.ipv4.tcp_[rw]mem",
	"net.ipv4.tcp_tw_reuse", "net.ipv4.tcp_max_syn_backlog",
}

// offeredNamesMax limits the total length of the names in bind, device and share statements, counting two more bytes for
// each. The cell advertises them in one record.
const offeredNamesMax = 15 << 10

// mayOffer reports whether the cell can advertise one more name, and otherwise records an error.
func (p *parser) mayOffer(name syntax.Word) bool {
	p.offeredBytes += len(name.Text) + 2
	if p.offeredBytes > offeredNamesMax {
		p.errorf(name.Position, "the names of the bind, device and share statements exceed %d bytes: use fewer or shorter ones",
			offeredNamesMax)
		return false
	}

	return true
}

// bindNever lists paths that can never be mounted, because they would give a container root on the host.
var bindNever = []string{"/", "/proc", "/sys", "/dev", "/boot", "/etc", "/usr", "/bin", "/sbin", "/lib", "/root", "/run",
	"/var/lib/colloid", "/var/run"}

// sysctl reads a pattern of the kernel parameters that containers may set.
func (p *parser) sysctl(s *syntax.Statement) {
	if word := p.word(s, "a name or pattern such as net.ipv4.tcp_*"); word != nil {
		p.policy.Containers.Sysctls = append(p.policy.Containers.Sysctls, word.Text)
	}
}

func (p *parser) hostNetwork(s *syntax.Statement) {
	word := p.word(s, "the name of a workload")
	if word == nil {
		return
	}

	if !workload.ValidName(word.Text) {
		p.errorf(word.Position, "invalid name %s, expected that of a workload", syntax.Quote(word.Text))
	}
	p.policy.Containers.HostNetworks = append(p.policy.Containers.HostNetworks, word.Text)
}

func (p *parser) capability(s *syntax.Statement) {
	c := &p.policy.Containers
	for _, word := range p.words(s) {
		name := strings.TrimPrefix(word.Text, "CAP_")
		if err := sandbox.CheckCapability(name); err != nil {
			p.errorf(word.Position, "%v", err)
		} else if !slices.Contains(c.Capabilities, name) {
			c.Capabilities = append(c.Capabilities, name)
		}
	}
}

func (p *parser) bind(s *syntax.Statement) {
	words := s.Arguments
	options := words[min(2, len(words)):]
	has := func(name string) bool {
		return slices.ContainsFunc(options, func(w syntax.Word) bool { return w.Text == name })
	}

	unknown := func(w syntax.Word) bool { return w.Text != "read_only" && w.Text != "root" }
	if s.Block || len(words) < 2 || slices.ContainsFunc(options, unknown) {
		p.errorf(s.Position, "expected bind VOLUME /PATH [read_only] [root], as in bind media /srv/media")
		return
	}

	b := Bind{Name: words[0].Text, Path: words[1].Text, ReadOnly: has("read_only"), Root: has("root")}
	if !filepath.IsAbs(b.Path) || filepath.Clean(b.Path) != b.Path || slices.Contains(bindNever, b.Path) {
		p.errorf(words[1].Position, "path %s cannot be given to containers, expected a clean absolute path that is not a "+
			"system directory", syntax.Quote(b.Path))
		return
	}

	if _, twice := p.policy.Containers.Bind(b.Name); twice {
		p.errorf(words[0].Position, "bind %s is given twice", syntax.Quote(b.Name))
		return
	}
	if p.mayOffer(words[0]) {
		p.policy.Containers.Binds = append(p.policy.Containers.Binds, b)
	}
}

// BindNames returns the volume names for which the host offers a directory.
func (c *Containers) BindNames() (names []string) {
	for _, b := range c.Binds {
		names = append(names, b.Name)
	}
	return names
}

// checkDirectories requires a bind statement for each host directory. Without one, the workload would start without
// its data.
func (c *Containers) checkDirectories(spec *workload.Spec) error {
	for _, name := range spec.HostDirectories() {
		if _, listed := c.Bind(name); !listed {
			return fmt.Errorf("host policy has no directory for volume %s: %s", name, Advice("bind %s /PATH", name))
		}
	}
	return nil
}

// Bind returns the bind mount for a volume name.
func (c *Containers) Bind(name string) (Bind, bool) {
	i := slices.IndexFunc(c.Binds, func(b Bind) bool { return b.Name == name })
	if i < 0 {
		return Bind{}, false
	}
	return c.Binds[i], true
}

// CheckContainers returns an error if the host allows no containers, and therefore no images.
func (p *Policy) CheckContainers() error {
	if p.Containers.Denied {
		return errors.New("the host's policy allows no containers (containers none)")
	}
	return nil
}

// checkContainer compares the specification of a container with the policy.
func (p *Policy) checkContainer(spec *workload.Spec) (Permit, error) {
	if err := p.CheckContainers(); err != nil {
		return Permit{}, err
	}

	if err := p.checkNeeds(spec); err != nil {
		return Permit{}, err
	}
	if err := p.Containers.checkDirectories(spec); err != nil {
		return Permit{}, err
	}

	for _, words := range [][]string{spec.Command, spec.Arguments, spec.Health.Command} {
		if err := checkWords(words); err != nil {
			return Permit{}, err
		}
	}

	if spec.Health.Kind == workload.HealthExec && len(spec.Health.Command) == 0 {
		return Permit{}, errors.New("the exec health check has no command")
	}

	return Permit{Image: spec.Image, Containers: p.Containers}, nil
}
