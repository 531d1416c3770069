package workload

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"colloid.net/internal/secret"
	"colloid.net/internal/workload/syntax"
)

// line is one statement of a block as Format writes it.
type line struct {
	key   string
	text  string      // the arguments, without anything that may be secret
	whole secret.Text // all arguments, if text leaves some out
}

// String returns the statement as a message may show it.
func (l line) String() string { return strings.TrimSpace(l.key + " " + l.text) }

// Format returns a workload as a block that Parse converts back to an equal Spec. Statements are in a fixed order, one
// per line, with defaults omitted. s must pass Validate and CheckKey. The result has the values of the variables, so use
// [Diff] or [Summary] for a message.
func Format(key string, s *Spec) string {
	kind, name, _ := strings.Cut(key, ".")
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s {\n", kind, quoteName(name))
	for _, l := range s.lines() {
		fmt.Fprintf(&b, "    %s %s\n", l.key, cmp.Or(l.whole.Reveal(), l.text))
	}
	b.WriteString("}\n")
	return b.String()
}

// quoteName quotes a block name that starts with "-", as Parse requires.
func quoteName(name string) string {
	if strings.HasPrefix(name, "-") {
		return `"` + name + `"` // names never need escaping
	}
	return syntax.Quote(name)
}

// lineWriter collects the lines of a Spec.
type lineWriter []line

func (w *lineWriter) put(key string, words ...string) {
	*w = append(*w, line{key: key, text: strings.Join(words, " ")})
}

// putSecret writes a line whose words may contain a secret, unless there are none. Messages have only shown in their place.
func (w *lineWriter) putSecret(key, shown string, words ...string) {
	if len(words) > 0 {
		*w = append(*w, line{key, shown, secret.Text(strings.Join(words, " "))})
	}
}

// putIf writes a line if present is true.
func (w *lineWriter) putIf(present bool, key string, words ...string) {
	if present {
		w.put(key, words...)
	}
}

func (s *Spec) lines() []line {
	var w lineWriter
	quote, decimal := syntax.Quote, func(n uint32) string { return strconv.FormatUint(uint64(n), 10) }
	w.putIf(s.Project != "", "project", strings.TrimSpace(s.Project+" "+s.ProjectSpelling))
	w.put(runtimeKey(s.Runtime), quote(s.Image))
	w.putIf(s.ImageDigest != [32]byte{}, "sha256", hex.EncodeToString(s.ImageDigest[:]))
	w.putSecret("command", "", quoteAll(s.Command)...)
	w.putSecret("args", "", quoteAll(s.Arguments)...)

	for _, variable := range s.Environment {
		name, value, _ := strings.Cut(variable, "=")
		w.putSecret("env", name, name, quote(value))
	}

	w.putIf(s.EnvironmentDigest != [32]byte{}, "env_digest", hex.EncodeToString(s.EnvironmentDigest[:]))
	w.putIf(!s.EveryCell, "replicas", decimal(uint32(s.Replicas)))
	w.putIf(s.EveryCell, "replicas", "all")
	w.putIf(s.Schedule != "", "schedule", quote(s.Schedule))
	w.putIf(s.TimeZone != "", "time_zone", quote(s.TimeZone))
	w.putIf(s.TimeoutSeconds != 0, "timeout", decimal(s.TimeoutSeconds)+"s")

	for _, d := range s.DependsOn {
		w.put("depends_on", d.Words()...)
	}

	w.putIf(len(s.Accepted) > 0, "accepted", s.Accepted...)
	w.putIf(len(s.Avoid) > 0, "avoid", s.Avoid...)
	s.networkLines(&w)
	w.putIf(s.CPUMillicores != 0, "cpu", formatCPU(s.CPUMillicores))
	w.putIf(s.MemoryMiB != 0, "mem", formatUnits(s.MemoryMiB, memoryUnits))
	w.putIf(s.Reserve.CPUMillicores != 0, "reserve_cpu", formatCPU(s.Reserve.CPUMillicores))
	w.putIf(s.Reserve.MemoryMiB != 0, "reserve_mem", formatUnits(s.Reserve.MemoryMiB, memoryUnits))
	w.putIf(s.DiskMiB != 0, "disk", formatUnits(s.DiskMiB, memoryUnits))
	w.putIf(s.PidsMax != 0, "pids", decimal(s.PidsMax))

	for _, volume := range s.Volumes {
		w.put("volume", volume.words()...)
	}
	for _, m := range s.HostMounts {
		w.put("mount", m.words()...)
	}

	w.putIf(s.Group != "", "group", s.Group)
	w.putIf(s.Replication != ReplicationDefault, "replication", s.Replication.String())
	w.putIf(s.ReplicationFactor != 0, "replication_factor", decimal(uint32(s.ReplicationFactor)))
	w.putIf(s.Capabilities != 0, "capabilities", CapabilityNames(s.Capabilities))
	w.putIf(s.Deterministic, "deterministic", "true")
	s.policyLines(&w)
	w.putIf(s.User != "", "user", quote(s.User))
	w.putIf(s.ReadOnlyRoot, "read_only", "true")
	s.Container.lines(&w)
	w.putIf(s.DockerCompatible, "docker_compatible", "true")
	w.putIf(len(s.ImageVolumes) > 0, "image_volumes", quoteAll(s.ImageVolumes)...)

	for _, record := range s.UnknownInformative {
		w.put("extension", hex.EncodeToString(record))
	}

	return w
}

func (s *Spec) networkLines(w *lineWriter) {
	for _, port := range s.Ports {
		if s.Runtime == RuntimeProcess {
			port.Host = 0
		}
		for _, line := range port.Lines() {
			w.put("port", line.Words()...)
		}
	}

	for _, vip := range s.VIPs {
		w.put("vip", vip.words()...)
	}

	w.putIf(len(s.Networks) > 0, "network", s.Networks...)
	w.putIf(s.NetworkMode != NetworkCluster, "network_mode", strings.TrimSpace(s.NetworkMode.String()+" "+s.HostNetwork))
	for _, route := range s.Ingress {
		w.putSecret("ingress", strings.Join(route.masked().words(), " "), route.words()...)
	}
	w.putIf(s.ProxyProtocol, "proxy_protocol", "true")

	for _, alias := range s.Aliases {
		w.put("alias", alias.words()...)
	}
}

// words returns the arguments of the vip key.
func (v VIP) words() []string {
	address := netip.AddrPortFrom(netip.AddrFrom16(v.Address).Unmap(), v.Port)
	words := []string{address.String() + v.Protocol.suffix()}
	if v.Mode != VIPModeDefault {
		words = append(words, "mode="+nameOf(int(v.Mode), "", "l2", "l3", "both", "hook"))
	}
	if v.Path != VIPPathDefault {
		words = append(words, "path="+[...]string{"", "dsr", "nat", "tunnel"}[v.Path&3])
	}
	if v.Edges {
		words = append(words, "to=edges")
	}

	if v.Target != 0 {
		words = append(words, "target="+strconv.Itoa(int(v.Target)))
	}

	return words
}

func (s *Spec) policyLines(w *lineWriter) {
	if !s.Health.isZero() {
		w.putSecret("health", "", s.Health.words()...)
	}
	w.putIf(s.Restart != RestartAlways, "restart", s.restartWord())
	w.putIf(s.DiscardsOutput, "discard_output", "true")
	w.putIf(s.Journal != Journal{}, "journal", syntax.Quote(s.Journal.Name), syntax.Quote(s.Journal.Tag))
	w.putIf(s.Update != Update{}, "update", s.Update.words()...)
	w.putIf(s.Failover != FailoverDefault, "failover", s.Failover.String())
	w.putIf(s.FailoverAfterSeconds != 0, "failover_after", formatSeconds(s.FailoverAfterSeconds))
	w.putIf(s.MaxLossSeconds != 0, "max_loss", formatSeconds(s.MaxLossSeconds))
	w.putIf(s.NoFailover, "no_failover", "true")
	w.putIf(s.Oversubscribe, "oversubscribe", "true")
	w.putIf(s.StopGraceSeconds != 0, "stop_grace", strconv.Itoa(int(s.StopGraceSeconds))+"s")
	w.putIf(s.StopSignal != 0, "stop_signal", signalName(s.StopSignal))
	w.putIf(s.Priority != 0, "priority", strconv.Itoa(int(s.Priority)))
	w.putIf(s.Architecture != "", "arch", syntax.Quote(s.Architecture))

	for _, c := range s.Constraints {
		operator := "="
		if c.Negate {
			operator = "!="
		}
		w.put("constraint", syntax.Quote(c.Label+operator+c.Value))
	}
}

// words returns the arguments of the health key.
func (h *Health) words() []string {
	words := []string{h.Kind.String()}
	if h.Port != 0 {
		words = append(words, strconv.Itoa(int(h.Port)))
	}
	if h.Path != "" {
		words = append(words, syntax.Quote(h.Path))
	}

	for _, word := range h.Command {
		quoted := syntax.Quote(word)
		if healthOption(word) && !strings.HasPrefix(quoted, `"`) {
			quoted = `"` + quoted + `"`
		}
		words = append(words, quoted)
	}

	if h.IntervalMillisecond != 0 {
		words = append(words, "interval="+formatUnits(h.IntervalMillisecond, durationUnits))
	}
	if h.TimeoutMillisecond != 0 {
		words = append(words, "timeout="+formatUnits(h.TimeoutMillisecond, durationUnits))
	}
	if h.FailuresMax != 0 {
		words = append(words, "failures="+strconv.Itoa(int(h.FailuresMax)))
	}
	if h.StartPeriodMillisecond != 0 {
		words = append(words, "start_period="+formatUnits(h.StartPeriodMillisecond, durationUnits))
	}

	return words
}

// words returns the arguments of the update key.
func (u Update) words() []string {
	var words []string
	if u.UnavailableMax != 0 {
		words = append(words, "max_unavailable="+strconv.Itoa(int(u.UnavailableMax)))
	}
	if u.MinReadySeconds != 0 {
		words = append(words, "min_ready="+strconv.Itoa(int(u.MinReadySeconds))+"s")
	}
	if u.AutoRollback {
		words = append(words, "rollback=true")
	}
	if u.StopFirst {
		words = append(words, "stop_first=true")
	}
	if u.SkipsPorts {
		words = append(words, "check_ports=false")
	}

	if u.DeadlineSeconds != 0 {
		words = append(words, "deadline="+strconv.Itoa(int(u.DeadlineSeconds))+"s")
	}

	return words
}

func quoteAll(list []string) []string {
	quoted := make([]string, len(list))
	for i, text := range list {
		quoted[i] = syntax.Quote(text)
	}
	return quoted
}

// nameOf returns names[value], or "invalid" if value is out of range.
func nameOf(value int, names ...string) string {
	if value < len(names) {
		return names[value]
	}
	return "invalid"
}

// String returns the keyword used in configuration files.
func (k HealthKind) String() string {
	return nameOf(int(k), "default", "tcp", "http", "exec", "none")
}

// String returns the keyword used in configuration files.
func (p RestartPolicy) String() string { return nameOf(int(p), "always", "on-failure", "never") }

// String returns the keyword used in configuration files.
func (f Failover) String() string { return nameOf(int(f), "default", "quorum", "none", "ap") }

// String returns the name of the runtime class.
func (r Runtime) String() string { return nameOf(int(r), "invalid", "oci", "wasm", "process") }

// String returns "tcp" or "udp".
func (p Protocol) String() string { return nameOf(int(p), "tcp", "udp") }
