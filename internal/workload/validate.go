package workload

import (
	"fmt"
	"math"
	"net/netip"
	"net/url"
	"path"
	"slices"
	"strings"
	"unicode/utf8"
)

// Limits of individual fields. SpecSizeMax limits the total.
const (
	PortsMax             = 128
	VIPsMax              = 16
	VolumesMax           = 128
	moduleVolumesMax     = 16 // each is a descriptor that the worker inherits
	ConstraintsMax       = 16
	ReplicationFactorMax = 16
	ImageLengthMax       = 255
	TextLengthMax        = 65535   // bytes of one argument or variable
	PathLengthMax        = 255     // bytes of a path or the name of a secret
	CPUMillicoresMax     = 4096000 // 4096 cores
	MemoryMiBMax         = math.MaxUint16 * memoryUnitMiB
	PidsLimitMax         = 4194304 // the kernel's own bound
	StopGraceSecondsMax  = 3600
	labelLengthMax       = 63
	userLengthMax        = 64
	healthIntervalMin    = 100 // milliseconds
	healthIntervalMax    = 3600 * 1000
	healthTimeoutMin     = 10
	healthTimeoutMax     = 600 * 1000
)

// problem is a validation error. The parser uses key, and index for a repeated key, to find the offending line.
type problem struct {
	key   string
	index int
	text  string
}

// problems collects validation errors.
type problems []problem

func (l *problems) add(key string, index int, format string, arguments ...any) {
	*l = append(*l, problem{key, index, fmt.Sprintf(format, arguments...)})
}

// need adds a problem unless ok.
func (l *problems) need(ok bool, key string, format string, arguments ...any) {
	if !ok {
		l.add(key, 0, format, arguments...)
	}
}

// Validate returns the first error that prevents s from being run or encoded. See also CheckKey.
func (s *Spec) Validate() error {
	if problems := s.check(); len(problems) > 0 {
		p := problems[0]
		if p.key == "" {
			return fmt.Errorf("workload: %s", p.text)
		}
		return fmt.Errorf("workload: %s: %s", p.key, p.text)
	}
	return nil
}

func (s *Spec) check() problems {
	var l problems
	s.checkImage(&l)
	s.checkPorts(&l)
	s.checkVIPs(&l)
	s.checkNetworks(&l)
	s.checkIngress(&l)
	s.checkSandbox(&l)
	s.checkVolumes(&l)
	s.checkVolumeOptions(&l)
	s.checkHostMounts(&l)
	s.checkWords(&l)
	s.checkHealth(&l)
	s.checkPolicies(&l)
	s.checkConstraints(&l)
	s.checkLimits(&l)
	s.checkContainer(&l)
	s.checkScheduling(&l)
	s.checkRestore(&l)
	s.checkRehearsal(&l)
	s.checkEdit(&l)
	s.checkDockerCompatible(&l)
	s.checkJournal(&l)
	s.checkReservation(&l)
	s.checkAccepted(&l)
	s.checkUnknown(&l)
	if len(l) == 0 {
		if size := EncodedSize(s); size > SpecSizeMax {
			l.add("", 0, "specification takes %d bytes, expected at most %d: shorten names, arguments or variables",
				size, SpecSizeMax)
		} else if head, _ := Split(s); pinnedSize(head) > RegisterSizeMax {
			l.add("", 0, "image, ports, volumes, networks, dependencies and constraints take %d bytes, "+
				"expected at most %d: use fewer or shorter names and paths", pinnedSize(head), RegisterSizeMax)
		}
	}

	return l
}

func (s *Spec) checkImage(l *problems) {
	key := runtimeKey(s.Runtime)
	if key == "" {
		l.add("", 0, "runtime class %d is unknown, expected image, module or process", s.Runtime)
		return
	}
	if len(s.Image) > ImageLengthMax {
		l.add(key, 0, "reference has %d bytes, expected at most %d", len(s.Image), ImageLengthMax)
		return
	}

	switch s.Runtime {
	case RuntimeOCI:
		l.need(validReference(s.Image), key, "invalid image reference %q, expected [HOST[:PORT]/]NAME[:TAG] with the name "+
			"in lower case, for instance docker.io/nginx:1.27", s.Image)
	case RuntimeWasm:
		l.need(validModule(s.Image), key, "invalid module address %q, expected an http, https or oci URL, or "+
			"file:///PATH", s.Image)
	case RuntimeProcess:
		l.need(validPath(s.Image) && s.Image != "/", key, "invalid executable path %q, expected a clean absolute path",
			s.Image)
	}
}

// isAlphanumeric reports whether c is an ASCII letter or digit.
func isAlphanumeric(c byte) bool {
	lower := 'a' <= c && c <= 'z'
	upper := 'A' <= c && c <= 'Z'
	digit := '0' <= c && c <= '9'
	return lower || upper || digit
}

// validModule checks a module URL. Credentials are not allowed, because specs are visible to the whole cluster.
func validModule(module string) bool {
	if strings.ContainsFunc(module, func(r rune) bool { return r <= ' ' || r >= 0x7f }) {
		return false
	}

	u, err := url.Parse(module)
	if err != nil || u.User != nil || u.Fragment != "" {
		return false
	}

	switch u.Scheme {
	case "http", "https", "oci":
		return u.Host != ""
	case "file":
		return u.Host == "" && validPath(u.Path)
	}

	return false
}

// validPath accepts an absolute path in its shortest form, without control characters.
func validPath(p string) bool {
	clean := strings.HasPrefix(p, "/") && path.Clean(p) == p
	isControl := func(r rune) bool { return r < ' ' || r == 0x7f }
	printable := validText(p) && !strings.ContainsFunc(p, isControl)
	return clean && printable && len(p) <= PathLengthMax
}

// validText reports whether text is valid both as a C string and as a configuration word.
func validText(text string) bool {
	return len(text) <= TextLengthMax && utf8.ValidString(text) && strings.IndexByte(text, 0) < 0
}

func (s *Spec) checkPorts(l *problems) {
	if len(s.Ports) > PortsMax {
		l.add("port", PortsMax, "%d ports, expected at most %d", len(s.Ports), PortsMax)
		return
	}

	s.checkPortRanges(l)
	s.checkFamilies(l)
	s.checkProxyProtocol(l)
	for i, port := range s.Ports {
		if port.Protocol > UDP || port.Container == 0 {
			l.add("port", i, "port %s is invalid, expected [HOST:]CONTAINER with 1 to 65535, or the same with /udp",
				port)
		}
		if s.Runtime == RuntimeProcess && port.Host != port.Container {
			l.add("port", i, "cannot remap port %s, expected a single number or PORT:auto: a process shares the host's network",
				port)
		}
		if port.Auto && (s.Runtime != RuntimeProcess || port.Protocol != TCP) {
			l.add("port", i, "port %s cannot be relayed: auto is for the TCP ports of a process", port)
		}
		if s.Runtime == RuntimeWasm && port.Host == 0 {
			l.add("port", i, "port %s of a module is not published, expected a host port", port)
		}

		mayBind := port.Host != 0 && s.Runtime != RuntimeProcess
		if port.Address.IsValid() && (!mayBind || !validBindAddress(port.Address)) {
			l.add("port", i, "cannot bind port %s, expected ADDRESS:HOST:CONTAINER with a unicast address, "+
				"for a container or module", port)
		}
		if port.HostMode && port.Host == 0 {
			l.add("port", i, "port %s is not published, so it has no mode; write HOST:%[1]s, or remove mode=host", port)
		}
		if slices.ContainsFunc(s.Ports[:i], port.Collides) {
			l.add("port", i, "port %s is given twice; remove one", port)
		}
	}
}

// validBindAddress reports whether a is a unicast address in its plain form.
func validBindAddress(a netip.Addr) bool {
	unicast := !a.IsMulticast() && !a.IsUnspecified()
	return unicast && !a.Is4In6() && a.Zone() == ""
}

// suffix returns the protocol suffix for a port number.
func (p Protocol) suffix() string {
	if p == UDP {
		return "/udp"
	}
	return ""
}

func (s *Spec) checkVIPs(l *problems) {
	if len(s.VIPs) > VIPsMax {
		l.add("vip", VIPsMax, "%d service addresses, expected at most %d", len(s.VIPs), VIPsMax)
		return
	}

	for i, vip := range s.VIPs {
		address := netip.AddrFrom16(vip.Address).Unmap()
		if !validVIP(address) || vip.Port == 0 {
			l.add("vip", i, "address %s is invalid, expected a unicast ADDRESS:PORT that is not local to one host",
				netip.AddrPortFrom(address, vip.Port))
		}
		if vip.Mode > VIPModeHook || vip.Path > VIPPathTunnel || vip.Protocol > UDP {
			l.add("vip", i, "mode %d, path %d or protocol %d is unknown, expected mode=l2|l3|both|hook and "+
				"path=tunnel|dsr|nat", vip.Mode, vip.Path, vip.Protocol)
		}

		same := func(other VIP) bool {
			return other.Address == vip.Address && other.Port == vip.Port && other.Protocol == vip.Protocol
		}
		if slices.ContainsFunc(s.VIPs[:i], same) {
			l.add("vip", i, "address %s is given twice; remove one", netip.AddrPortFrom(address, vip.Port))
		}
	}
}

func validVIP(address netip.Addr) bool {
	broadcast := netip.AddrFrom4([4]byte{255, 255, 255, 255})
	unicast := !address.IsUnspecified() && !address.IsMulticast() && address != broadcast
	return unicast && !address.IsLoopback() && !address.IsLinkLocalUnicast()
}

// TargetOf returns the container port for a VIP: its explicit target, or else the container port published under the
// VIP's port number, or else that number itself. For example, `port 80:8080` with `vip A:80` reaches 8080.
func (s *Spec) TargetOf(vip VIP) uint16 {
	if vip.Target != 0 {
		return vip.Target
	}

	for _, port := range s.Ports {
		if port.Host == vip.Port && port.Protocol == vip.Protocol && !vip.Edges {
			return port.Container
		}
	}

	return vip.Port
}

// checkSandbox checks the Wasm-only settings.
func (s *Spec) checkSandbox(l *problems) {
	if s.Runtime != RuntimeWasm {
		l.need(s.Capabilities == 0, "capabilities", "only a module has capabilities; remove this setting")
		l.need(!s.Deterministic, "deterministic", "only a module can be deterministic; remove this setting")
		return
	}

	l.need(s.Capabilities&^CapabilitiesKnown == 0, "capabilities", "bits %#x are reserved, expected only %s",
		s.Capabilities&^CapabilitiesKnown, CapabilityNames(CapabilitiesKnown))
	if denied := s.Capabilities & CapabilitiesNondeterministic; s.Deterministic && denied != 0 {
		l.add("capabilities", 0, "%s is not allowed in a deterministic module, expected only deterministic capabilities",
			CapabilityNames(denied))
	}
}

func (s *Spec) checkVolumes(l *problems) {
	l.need(len(s.Volumes) == 0 || s.Stateful, "volume", "only a stateful workload has volumes; use a stateful block")
	l.need(s.ReplicationFactor == 0 || s.Stateful, "replication_factor",
		"only a stateful workload replicates volumes; remove this setting")
	l.need(s.ReplicationFactor <= ReplicationFactorMax, "replication_factor", "%d copies, expected 1 to %d",
		s.ReplicationFactor, ReplicationFactorMax)

	limit := VolumesMax
	if s.Runtime == RuntimeWasm {
		limit = moduleVolumesMax
	}
	if len(s.Volumes) > limit {
		l.add("volume", limit, "%d volumes, expected at most %d", len(s.Volumes), limit)
		return
	}

	for i, volume := range s.Volumes {
		if !ValidName(volume.Name) {
			l.add("volume", i, "invalid volume name %q, expected 1 to %d of a-z, 0-9 and -", volume.Name,
				NameLengthMax)
		}

		coversRoot := volume.MountPath == "/" && s.Runtime != RuntimeWasm
		if !validPath(volume.MountPath) || coversRoot {
			l.add("volume", i, "invalid mount path %q, expected a clean absolute path other than /",
				volume.MountPath)
		}

		isValidSubpath := validPath("/"+volume.Subpath) && s.Runtime == RuntimeOCI
		if volume.Subpath != "" && !isValidSubpath {
			l.add("volume", i, "invalid subpath %q, expected a clean relative path in a container's volume", volume.Subpath)
		}

		same := func(other Volume) bool {
			// A container may mount one volume at several paths.
			isSecondMount := s.Runtime == RuntimeOCI && other.VolumeOptions == volume.VolumeOptions
			return (other.Name == volume.Name && !isSecondMount) || other.MountPath == volume.MountPath
		}
		if slices.ContainsFunc(s.Volumes[:i], same) {
			l.add("volume", i, "name or path of volume %s is given twice; both must be unique", volume.Name)
		}
	}
}

// checkWords checks command, arguments, environment and user.
func (s *Spec) checkWords(l *problems) {
	l.need(len(s.Command) == 0 || s.Runtime == RuntimeOCI, "command",
		"command applies only to containers; use args")
	l.need(len(s.Command) == 0 || s.Command[0] != "", "command", "command is empty, expected an executable name")
	l.need(!slices.ContainsFunc(s.Command, invalidText), "command",
		"invalid argument, expected text of at most %d bytes",
		TextLengthMax)
	l.need(!slices.ContainsFunc(s.Arguments, invalidText), "args",
		"invalid argument, expected text of at most %d bytes",
		TextLengthMax)

	last := ""
	for i, variable := range s.Environment {
		name, _, assigned := strings.Cut(variable, "=")
		switch {
		case !assigned || !validVariable(name):
			l.add("env", i, "invalid variable %q, expected a name of letters, digits and _ and a value", name)
		case invalidText(variable):
			l.add("env", i, "variable %s is invalid, expected text of at most %d bytes, the name included", name,
				TextLengthMax)
		case i > 0 && name == last:
			l.add("env", i, "variable %s is given twice; remove one", name)
		case i > 0 && name < last:
			l.add("env", i, "variable %s comes after %s, expected them sorted by name", name, last)
		}

		last = name
	}

	l.need(s.User == "" || validUser(s.User), "user",
		"invalid user %q, expected NAME, UID, NAME:GROUP or UID:GID", s.User)
}

func invalidText(text string) bool { return !validText(text) }

// validVariable accepts more than a shell does, because images use names such as discovery.type.
func validVariable(name string) bool { return validToken(name, ".-:/@[]") }

func validUser(user string) bool {
	name, group, split := strings.Cut(user, ":")
	validGroup := !split || validToken(group, "_.-")
	return len(user) <= userLengthMax && validToken(name, "_.-") && validGroup
}

// validToken reports whether text is a non-empty string of letters, digits and characters in others. Of those in
// others, only "_" may come first.
func validToken(text, others string) bool {
	for i, r := range []byte(text) {
		mayLead := isAlphanumeric(r) || r == '_'
		if !mayLead && (i == 0 || strings.IndexByte(others, r) < 0) {
			return false
		}
	}
	return text != ""
}

// checkUnknown checks that the preserved unknown records are ones that Decode would preserve.
func (s *Spec) checkUnknown(l *problems) {
	last := byte(0)
	for i, record := range s.UnknownInformative {
		r := reader{rest: record}
		wellFormed := slices.Equal(appendText([]byte{r.byte()}, string(r.text())), record)
		if !wellFormed || record[0] < last || !preservedType(record[0]) {
			l.add("extension", i, "record %x is malformed, expected type, length and value of an unknown type in "+
				"ascending order", record)
			return
		}
		last = record[0]
	}
}

// preservedType reports whether Decode keeps a record of this type without understanding it.
func preservedType(kind byte) bool {
	return kind != 0 && kind&tlvCritical == 0 && !tlvKnown(kind)
}
