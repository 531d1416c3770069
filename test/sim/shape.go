package sim

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/secret"
	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

// Shape holds the optional fields of a scenario's workload spec. The kind and runtime follow from the key and program.
type Shape struct {
	CPU, Memory, Disk uint32                // millicores, MiB, MiB
	Ports             []workload.Port       // ports=80:80,53/udp: one published, one not
	Where             []workload.Constraint // where=zone=a,disk!=ssd
	Arch              string
	Priority          int8
	Unavailable       uint8  // max_unavailable during an update
	MinReady          uint16 // seconds
	Deadline          uint16 // seconds
	Grace             uint16 // seconds that a stop may take
	Restart           workload.RestartPolicy
	Pile              bool // several replicas on one machine, if need be (oversubscribe)
	Volume            bool
	Shared            bool // the volume belongs to a group
	Share             bool // it mounts sharePath, and writes there if it has a volume
	StopFirst         bool
	Every             uint8 // minutes between the runs of a job
	Everywhere        bool  // replicas all
	Pinned            bool  // no_failover
	Project           string
	Avoid             string // name of a workload
	After             string // name of a workload that must have started
	Route             uint16 // port to which an ingress route and a VIP lead
	Variable          int    // one plain variable with this value
	Secret            int    // size of the sealed environment in units of secretSize; also varies its content
	Files             bool   // the sealed environment has a file, which Edit changes
}

// routeAddress is the VIP of all workloads with Shape.Route.
var routeAddress = netip.MustParseAddr("192.0.2.100")

// everyMax limits Shape.Every.
const everyMax = 3

// secretSize is the unit of Shape.Secret, in bytes.
const secretSize = 150

// spec builds the workload spec of a fault. Keys under "wasm." are modules, absolute paths are processes, and the rest
// are images.
func (f *Fault) spec() *workload.Spec {
	s := &f.Shape
	spec := &workload.Spec{
		Runtime: workload.RuntimeProcess, Replicas: uint16(f.Replicas), Image: f.Image,
		Stateful:      strings.HasPrefix(f.Key, schema.PrefixStateful),
		CPUMillicores: s.CPU, MemoryMiB: s.Memory, DiskMiB: s.Disk, Ports: slices.Clone(s.Ports),
		Constraints: slices.Clone(s.Where), Architecture: s.Arch, Priority: s.Priority,
		Update: workload.Update{UnavailableMax: s.Unavailable, MinReadySeconds: s.MinReady,
			DeadlineSeconds: s.Deadline, AutoRollback: f.Rollback, StopFirst: s.StopFirst},
		StopGraceSeconds: s.Grace, Restart: s.Restart, Oversubscribe: s.Pile, EveryCell: s.Everywhere, NoFailover: s.Pinned,
		Project: s.Project,
	}

	switch {
	case strings.HasPrefix(f.Key, schema.PrefixWasm):
		spec.Runtime, spec.Image = workload.RuntimeWasm, "file://"+f.Image+".wasm"
	case !strings.HasPrefix(f.Image, "/"):
		spec.Runtime = workload.RuntimeOCI
	}

	if s.Volume {
		spec.Volumes = []workload.Volume{{Name: "data", MountPath: "/data"}}
	}
	if strings.HasPrefix(f.Key, schema.PrefixJob) {
		spec.Job, spec.Stateful, spec.Restart = true, s.Volume, max(s.Restart, workload.RestartOnFailure)
	}
	if s.Share {
		spec.HostMounts = []workload.HostMount{{Path: sharePath, Target: "/media", Share: sharePath, ReadOnly: !s.Volume}}
	}
	if s.Shared {
		spec.Group = "shared"
	}
	if s.Every != 0 {
		spec.Schedule = fmt.Sprintf("*/%d * * * *", s.Every)
	}

	if s.Avoid != "" {
		spec.Avoid = []string{s.Avoid}
	}
	if s.After != "" {
		spec.DependsOn = []workload.Dependency{{Name: s.After}}
	}

	if s.Route != 0 {
		name := schema.WorkloadName(f.Key)
		spec.Ingress = []workload.Ingress{{Host: name + ".example.com", Port: s.Route, TLS: workload.TLSNone}}
		spec.VIPs = []workload.VIP{{Address: routeAddress.As16(), Port: 1000 + uint16(name[0]), Target: s.Route}}
	}

	if s.Variable != 0 {
		spec.Environment = []string{"LEVEL=" + strconv.Itoa(s.Variable)}
	}

	return spec
}

// environment returns the secret environment that the shape describes.
func (s *Shape) environment() *workload.Environment {
	part := fmt.Sprintf("%d.", s.Secret)
	e := &workload.Environment{Variables: []workload.Variable{
		{Name: "TOKEN", Value: secret.Text(strings.Repeat(part, s.Secret*secretSize/len(part)+1))},
	}}
	if s.Files {
		e.Files = []workload.File{{Path: editedPath, Mode: workload.FileModeDefault}}
	}
	return e
}

// String renders the shape as the options of a write.
func (s *Shape) String() string {
	var b strings.Builder
	number := func(name string, value int) {
		if value != 0 {
			fmt.Fprintf(&b, " %s=%d", name, value)
		}
	}

	number("cpu", int(s.CPU))
	number("memory", int(s.Memory))
	number("disk", int(s.Disk))
	if len(s.Ports) > 0 {
		texts := make([]string, 0, len(s.Ports))
		for _, p := range s.Ports {
			texts = append(texts, strings.Join(p.Words(), "+"))
		}
		b.WriteString(" ports=" + strings.Join(texts, ","))
	}

	if len(s.Where) > 0 {
		texts := make([]string, 0, len(s.Where))
		for _, c := range s.Where {
			sign := "="
			if c.Negate {
				sign = "!="
			}
			texts = append(texts, c.Label+sign+c.Value)
		}

		b.WriteString(" where=" + strings.Join(texts, ","))
	}

	if s.Arch != "" {
		b.WriteString(" arch=" + s.Arch)
	}

	number("priority", int(s.Priority))
	number("unavailable", int(s.Unavailable))
	number("minready", int(s.MinReady))
	number("deadline", int(s.Deadline))
	number("grace", int(s.Grace))
	number("restart", int(s.Restart))
	number("every", int(s.Every))

	for _, flag := range []struct {
		name string
		set  bool
	}{
		{"pile", s.Pile}, {"volume", s.Volume}, {"everywhere", s.Everywhere}, {"pinned", s.Pinned},
		{"shared", s.Shared}, {"share", s.Share}, {"stopfirst", s.StopFirst}, {"files", s.Files},
	} {
		if flag.set {
			b.WriteString(" " + flag.name + "=true")
		}
	}

	if s.Project != "" {
		b.WriteString(" project=" + s.Project)
	}
	if s.Avoid != "" {
		b.WriteString(" avoid=" + s.Avoid)
	}
	if s.After != "" {
		b.WriteString(" after=" + s.After)
	}

	number("route", int(s.Route))
	number("variable", s.Variable)
	number("secret", s.Secret)
	return b.String()
}

// parse parses one option. known is false if it is not a Shape option.
func (s *Shape) parse(name, value string) (known bool, err error) {
	number := func(least, most int64) int64 {
		n, problem := strconv.ParseInt(value, 10, 64)
		valid := problem == nil && least <= n && n <= most
		if err == nil && !valid {
			err = fmt.Errorf("%s=%q: want a number from %d to %d", name, value, least, most)
			return 0
		}
		return n
	}

	switch name {
	case "cpu":
		s.CPU = uint32(number(0, workload.CPUMillicoresMax))
	case "memory":
		s.Memory = uint32(number(0, workload.MemoryMiBMax))
	case "disk":
		s.Disk = uint32(number(0, 1<<31))
	case "ports":
		s.Ports, err = parsePorts(value)
	case "where":
		s.Where, err = parseConstraints(value)
	case "arch":
		s.Arch = value
	case "priority":
		s.Priority = int8(number(-128, 127))
	case "unavailable":
		s.Unavailable = uint8(number(0, 255))
	case "minready":
		s.MinReady = uint16(number(0, 65535))
	case "deadline":
		s.Deadline = uint16(number(0, 65535))
	case "grace":
		s.Grace = uint16(number(0, workload.StopGraceSecondsMax))
	case "restart":
		s.Restart = workload.RestartPolicy(number(0, int64(workload.RestartNever)))
	case "pile":
		s.Pile, err = strconv.ParseBool(value)
	case "volume":
		s.Volume, err = strconv.ParseBool(value)
	case "shared":
		s.Shared, err = strconv.ParseBool(value)
	case "share":
		s.Share, err = strconv.ParseBool(value)
	case "stopfirst":
		s.StopFirst, err = strconv.ParseBool(value)
	case "files":
		s.Files, err = strconv.ParseBool(value)
	case "every":
		s.Every = uint8(number(0, everyMax))
	case "everywhere":
		s.Everywhere, err = strconv.ParseBool(value)
	case "pinned":
		s.Pinned, err = strconv.ParseBool(value)
	case "project":
		s.Project = value
	case "avoid":
		s.Avoid = value
	case "after":
		s.After = value
	case "route":
		s.Route = uint16(number(0, 65535))
	case "variable":
		s.Variable = int(number(0, 1<<20))
	case "secret":
		s.Secret = int(number(0, workload.EnvironmentSizeMax/secretSize-1))
	default:
		return false, nil
	}

	return true, err
}

// parsePorts parses a list such as 8080:80,53/udp,90:90+mode=host. A single number is not published.
func parsePorts(text string) (ports []workload.Port, err error) {
	for field := range strings.SplitSeq(text, ",") {
		field, hostMode := strings.CutSuffix(field, "+mode=host")
		numbers, udp := strings.CutSuffix(field, "/udp")
		host, container, mapped := strings.Cut(numbers, ":")
		if !mapped {
			host, container = "0", host
		}

		from, wrong := strconv.ParseUint(host, 10, 16)
		to, wrongTo := strconv.ParseUint(container, 10, 16)
		if wrong != nil || wrongTo != nil || to == 0 {
			return nil, fmt.Errorf("ports=%q: want ports like 80:80,8080:80,53/udp", text)
		}

		port := workload.Port{Host: uint16(from), Container: uint16(to), HostMode: hostMode}
		if udp {
			port.Protocol = workload.UDP
		}

		ports = append(ports, port)
	}

	return ports, nil
}

func parseConstraints(text string) (list []workload.Constraint, err error) {
	for field := range strings.SplitSeq(text, ",") {
		label, value, ok := strings.Cut(field, "=")
		if !ok || label == "" || value == "" {
			return nil, fmt.Errorf("where=%q: want labels like zone=a,disk!=ssd", text)
		}
		label, negate := strings.CutSuffix(label, "!")
		list = append(list, workload.Constraint{Label: label, Value: value, Negate: negate})
	}

	return list, nil
}
