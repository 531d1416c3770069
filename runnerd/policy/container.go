package policy

import (
	"errors"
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
	Paths        []PathGrant
	Shares       []string // the mount points of file systems that other hosts mount too
	Devices      []Device
	HostNetworks []string // the names with which a workload may say network_mode host
	Capabilities []string // capabilities that cap_add may add to the defaults
	Sysctls      []string // patterns allowed in addition to safeSysctls
	Network      Network
}

// safeSysctls need no policy entry. Other network parameters can load kernel modules or affect the whole host.
var safeSysctls = []string{
	"kernel.*", "fs.mqueue.*", "net.core.somaxconn", "net.unix.*", "net.ipv[46].conf.*", "net.ipv4.ip_forward",
	"net.ipv4.ip_local_*", "net.ipv4.ip_unprivileged_port_start", "net.ipv4.ping_group_range",
	"net.ipv4.tcp_keepalive_*", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_syncookies", "net.ipv4.tcp_[rw]mem",
	"net.ipv4.tcp_tw_reuse", "net.ipv4.tcp_max_syn_backlog",
}

// offeredNamesMax limits the total length of the names in device and share statements, counting two more bytes for
// each. The cell advertises them in one record.
const offeredNamesMax = 15 << 10

// mayOffer reports whether the cell can advertise one more name, and otherwise records an error.
func (p *parser) mayOffer(name syntax.Word) bool {
	p.offeredBytes += len(name.Text) + 2
	if p.offeredBytes > offeredNamesMax {
		p.errorf(name.Position, "the names of the device and share statements exceed %d bytes: use fewer or shorter ones",
			offeredNamesMax)
		return false
	}

	return true
}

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
