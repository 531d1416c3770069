package sim

import (
	"cmp"
	"fmt"
	"runtime"
	"strconv"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/meshd/store/schema"
)

// Machine is a machine's configuration. The zero value has ample capacity.
type Machine struct {
	CPU, Memory, Disk, Instances uint32 // millicores, MiB, MiB; 0 = plenty
	Labels                       [][2]string
	Arch                         string // "" selects the native architecture
	Runtimes                     uint32 // schema.Flag*, 0 = all
	Deny                         string // program that its policy refuses, "" = none
	Share                        bool   // it has mounted sharePath
}

// sharePath is the mount point of the one share.
const sharePath = "/mnt/nas"

// plenty is the default capacity.
var plenty = schema.CellCapacity{CPUMillicores: 64000, MemoryMiB: 65536, InstancesMax: 1000}

// capacity returns the capacity that runnerd reports.
func (m *Machine) capacity() schema.CellCapacity {
	var shares string
	if m.Share {
		shares = sharePath + "\n"
	}

	return schema.CellCapacity{
		CPUMillicores: cmp.Or(m.CPU, plenty.CPUMillicores), MemoryMiB: cmp.Or(m.Memory, plenty.MemoryMiB),
		DiskMiB: m.Disk, InstancesMax: cmp.Or(m.Instances, plenty.InstancesMax), Shares: shares,
	}
}

// equip reconfigures a machine, effective at the next start of meshd and runnerd.
func (n *Node) equip(m Machine) {
	n.machine = m
	n.arch = m.Arch
	n.host.Flags = cmp.Or(m.Runtimes, defaultRuntimes)
	n.host.Deny = nil
	if m.Deny != "" {
		n.host.Deny = func(s *workload.Spec) string {
			if bare(s.Image) == m.Deny {
				return "the policy refuses " + m.Deny
			}
			return ""
		}
	}
}

const defaultRuntimes = schema.FlagProcess | schema.FlagOCI | schema.FlagWasm

// reequip changes the configuration and restarts colloid. Instances keep running.
func (w *World) reequip(n *Node, m Machine) {
	if n.reserved || n.host.away {
		return
	}

	n.equip(m)
	if n.cell == nil {
		return
	}

	n.reserved = true
	n.host.forget()
	n.Kill()
	w.After(restartTime, func() {
		n.reserved = false
		n.Boot()
	})
}

// offers checks whether a machine's configuration allows it to run a spec, and returns the reason if not.
func (n *Node) offers(s *workload.Spec) (ok bool, why string) {
	m := &n.machine
	flag := map[workload.Runtime]uint32{workload.RuntimeProcess: schema.FlagProcess,
		workload.RuntimeOCI: schema.FlagOCI, workload.RuntimeWasm: schema.FlagWasm}[s.Runtime]
	if cmp.Or(m.Runtimes, defaultRuntimes)&flag == 0 {
		return false, "runtime"
	}
	if s.Architecture != "" && s.Architecture != cmp.Or(m.Arch, runtime.GOARCH) {
		return false, "architecture"
	}
	if len(s.HostMounts) > 0 && !m.Share {
		return false, "share"
	}

	for _, c := range s.Constraints {
		has := c.Label == "hostname" && c.Value == fmt.Sprint("n", n.Index)
		for _, label := range m.Labels {
			if label[0] == c.Label && label[1] == c.Value {
				has = true
			}
		}

		if has == c.Negate {
			return false, "label " + c.Label
		}
	}

	if m.Deny != "" && m.Deny == bare(s.Image) {
		return false, "policy"
	}

	return true, ""
}

var runtimeNames = []struct {
	name string
	flag uint32
}{{"process", schema.FlagProcess}, {"oci", schema.FlagOCI}, {"wasm", schema.FlagWasm}}

// String renders the machine as the options of an equip fault.
func (m *Machine) String() string {
	var b strings.Builder
	for _, field := range []struct {
		name  string
		value uint32
	}{{"cpu", m.CPU}, {"memory", m.Memory}, {"disk", m.Disk}, {"instances", m.Instances}} {
		if field.value != 0 {
			fmt.Fprintf(&b, " %s=%d", field.name, field.value)
		}
	}

	if len(m.Labels) > 0 {
		texts := make([]string, 0, len(m.Labels))
		for _, label := range m.Labels {
			texts = append(texts, label[0]+"="+label[1])
		}
		b.WriteString(" labels=" + strings.Join(texts, ","))
	}

	if m.Arch != "" {
		b.WriteString(" arch=" + m.Arch)
	}

	if m.Runtimes != 0 {
		var texts []string
		for _, r := range runtimeNames {
			if m.Runtimes&r.flag != 0 {
				texts = append(texts, r.name)
			}
		}
		b.WriteString(" runtimes=" + strings.Join(texts, ","))
	}

	if m.Deny != "" {
		b.WriteString(" deny=" + m.Deny)
	}
	if m.Share {
		b.WriteString(" share=true")
	}

	return b.String()
}

// parse reads one option of an equip fault.
func (m *Machine) parse(name, value string) error {
	var field *uint32
	switch name {
	case "cpu":
		field = &m.CPU
	case "memory":
		field = &m.Memory
	case "disk":
		field = &m.Disk
	case "instances":
		field = &m.Instances
	case "labels":
		for text := range strings.SplitSeq(value, ",") {
			label, is, ok := strings.Cut(text, "=")
			if !ok || label == "" || is == "" {
				return fmt.Errorf("labels=%q: want labels like zone=a,disk=ssd", value)
			}
			m.Labels = append(m.Labels, [2]string{label, is})
		}
		return nil
	case "arch":
		m.Arch = value
		return nil
	case "runtimes":
		for text := range strings.SplitSeq(value, ",") {
			before := m.Runtimes
			for _, r := range runtimeNames {
				if r.name == text {
					m.Runtimes |= r.flag
				}
			}

			if m.Runtimes == before {
				return fmt.Errorf("runtimes=%q: want some of process,oci,wasm", value)
			}
		}

		return nil
	case "share":
		var err error
		m.Share, err = strconv.ParseBool(value)
		return err
	case "deny":
		m.Deny = value
		return nil
	default:
		return fmt.Errorf("unknown option %q", name+"="+value)
	}

	number, err := strconv.ParseUint(value, 10, 32)
	*field = uint32(number)
	return err
}
