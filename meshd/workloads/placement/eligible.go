package placement

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Labels that placement interprets.
const (
	// LabelZone names a cell's failure domain. Replicas are spread over its values.
	LabelZone = "zone"
	// LabelHostname is the cell's host name, unless the cell sets a label of this name.
	LabelHostname = "hostname"
)

// Presence is what the local cell knows about another cell being up.
type Presence uint8

// Presences. The instances of a cell count only while it is Up or Suspect.
const (
	Down        Presence = iota // dead, departed, degraded or unknown
	Unconfirmed                 // up according to a snapshot, which the booting local cell has yet to check
	Suspect
	Up
)

// Offer is the part of a cell's state that does not depend on its instances.
type Offer struct {
	Presence Presence
	Flags    uint32 // schema.Flag*
	Arch     string
	Hostname string
	Zone     string
	Capacity schema.CellCapacity
	// Trusted is set if the cell's instance records are known to be current.
	Trusted bool
	// Closed is set if the cell is cordoned, drained or leaving. Drained and Leaving also move its instances away.
	Closed, Drained, Leaving bool
	// Damped marks an unreliable cell. It receives only replicas that fit nowhere else.
	Damped bool
}

// Cell is a cell as placement sees it.
type Cell struct {
	ID wire.CellID
	Offer
	Labels    [][2]string // name, value
	Allocated Allocation
}

// Live reports whether the cell takes part in placement.
func (c *Cell) Live() bool { return c.Presence >= Suspect }

// Emptying reports whether the cell's instances should move away.
func (c *Cell) Emptying() bool { return c.Drained || c.Leaving }

// Unsupervised reports whether the cell has lost its runnerd, so that it can neither start nor stop anything.
func (c *Cell) Unsupervised() bool { return c.Flags&schema.FlagUnsupervised != 0 }

// Blocker is the reason why a cell cannot take an instance. The order is that of messages, most actionable first.
type Blocker uint8

// Blockers.
const (
	Nothing Blocker = iota
	HasReplica
	HasRival // it runs a workload that must not share a cell with this one
	LacksCPU
	LacksMemory
	LacksDisk
	LacksVolumeSpace
	ForbidsVolume
	LacksSlot
	PortTaken
	Denied
	Closed
	Unsupervised // it has lost its runnerd
	Forbidden    // host policy forbids the runtime
	LacksRuntime
	WrongArchitecture
	WrongLabels
	LacksPath // the workload mounts a path of another host, or a share that this host does not offer
	LacksDevice
	LacksAddress // the host lacks the address to which a port is bound
	Degraded
	blockerCount
)

// Refusal returns the reason why a cell cannot run a spec however much room it has, or Nothing.
func Refusal(cell *Cell, spec *workload.Spec) Blocker {
	runtime := &runtimes[spec.Runtime]
	if cell.Flags&runtime.offered == 0 {
		if cell.Flags&runtime.forbidden != 0 {
			return Forbidden
		}
		return LacksRuntime
	}

	if spec.Architecture != "" && spec.Architecture != cell.Arch {
		return WrongArchitecture
	}
	if unmet(cell, spec) != nil {
		return WrongLabels
	}
	if missingMount(cell, spec) != nil {
		return LacksPath
	}
	if missingDevice(cell, spec) != "" {
		return LacksDevice
	}

	if missingAddress(cell, spec).IsValid() {
		return LacksAddress
	}
	if cell.Flags&schema.FlagDegraded != 0 {
		return Degraded
	}

	return Nothing
}

// runtimes has an entry for every value of workload.Runtime. No cell offers those that this version does not know.
var runtimes = [256]struct {
	name               string
	offered, forbidden uint32
}{
	workload.RuntimeOCI:     {"oci", schema.FlagOCI, schema.FlagForbidsOCI},
	workload.RuntimeWasm:    {"wasm", schema.FlagWasm, schema.FlagForbidsWasm},
	workload.RuntimeProcess: {"process", schema.FlagProcess, schema.FlagForbidsProcess},
}

// Fetches reports whether a spec has an image or module to prefetch.
func Fetches(spec *workload.Spec) bool {
	return spec.Runtime == workload.RuntimeOCI || spec.Runtime == workload.RuntimeWasm
}

// Label returns the value of a label, or false if the list lacks it.
func Label(labels [][2]string, name string) (string, bool) {
	for i := range labels {
		if labels[i][0] == name {
			return labels[i][1], true
		}
	}
	return "", false
}

// unmet returns the first constraint that the cell violates, or nil. A missing label does not equal any value.
func unmet(cell *Cell, spec *workload.Spec) *workload.Constraint {
	for i := range spec.Constraints {
		constraint := &spec.Constraints[i]
		equal := slices.Contains(cell.Labels, [2]string{constraint.Label, constraint.Value})

		// The host name is an implicit label; see LabelHostname.
		if _, overridden := Label(cell.Labels, constraint.Label); constraint.Label == LabelHostname && !overridden {
			equal = cell.Hostname == constraint.Value
		}
		if equal == constraint.Negate {
			return constraint
		}
	}

	return nil
}

// missingMount returns a host mount whose files the cell does not have, or nil.
func missingMount(cell *Cell, spec *workload.Spec) *workload.HostMount {
	for i := range spec.HostMounts {
		m := &spec.HostMounts[i]
		isElsewhere := m.Host != "" && m.Host != cell.Hostname
		if isElsewhere || (m.Share != "" && !cell.Capacity.OffersShare(m.Share)) {
			return m
		}
	}
	return nil
}

// missingDevice returns a device that a spec needs and the cell does not offer, or "".
func missingDevice(cell *Cell, spec *workload.Spec) string {
	for _, device := range spec.Container.Devices {
		if !cell.Capacity.OffersDevice(device.Path) {
			return device.Path
		}
	}
	return ""
}

// missingAddress returns an address to which a spec binds a port and that the host lacks, or the zero address.
func missingAddress(cell *Cell, spec *workload.Spec) netip.Addr {
	for _, port := range spec.Ports {
		if port.Address.IsValid() && !cell.Capacity.OffersAddress(port.Address) {
			return port.Address
		}
	}
	return netip.Addr{}
}

// Describe explains an obstacle in one lower-case sentence. The cell is the one on which it was found.
func (o Obstacle) Describe(cell *Cell) string {
	spec := o.spec
	switch o.Blocker {
	case HasReplica:
		return "already runs a replica"
	case HasRival:
		return "runs a workload that must not share a host with this one"
	case LacksCPU:
		return fmt.Sprintf("needs %d more millicores of cpu", o.missing)
	case LacksMemory:
		return fmt.Sprintf("needs %d MiB more memory", o.missing)
	case LacksDisk:
		return fmt.Sprintf("needs %d MiB more disk", o.missing)
	case LacksVolumeSpace:
		return "its disk has too little free space for the volume"
	case ForbidsVolume:
		return "its host accepts no new synchronous volume"
	case LacksSlot:
		return fmt.Sprintf("all %d instance slots taken", cell.Capacity.InstancesMax)
	case PortTaken:
		return describePort(cell, spec)
	case Denied:
		return "refused by the host"
	case Closed:
		return describeClosed(cell)
	case Unsupervised:
		return "it has lost its runnerd"
	case Forbidden:
		return fmt.Sprintf("runtime %s not offered: its host's policy forbids it", runtimes[spec.Runtime].name)
	case LacksRuntime:
		return fmt.Sprintf("runtime %s not offered: runnerd does not support it or is not running", runtimes[spec.Runtime].name)
	case WrongArchitecture:
		return fmt.Sprintf("needs architecture %s, but the host is %s", spec.Architecture, cell.Arch)
	case WrongLabels:
		return "constraint " + formatConstraints(*unmet(cell, spec)) + " not met"
	case LacksPath:
		m := missingMount(cell, spec)
		if m.Host != "" {
			return m.Path + " is on " + m.Host
		}
		return fmt.Sprintf("its host has not mounted %s, or its policy has no `share %[1]s`", m.Share)
	case LacksDevice:
		return fmt.Sprintf("its host lacks %s, or its policy has no `device %[1]s`", missingDevice(cell, spec))
	case LacksAddress:
		return fmt.Sprintf("its host lacks the address %v", missingAddress(cell, spec))
	case Degraded:
		return "its store is full"
	}

	return ""
}

// formatConstraints returns a text such as "disk=ssd and zone!=a".
func formatConstraints(constraints ...workload.Constraint) string {
	var texts []string
	for _, c := range constraints {
		operator := "="
		if c.Negate {
			operator = "!="
		}
		texts = append(texts, c.Label+operator+c.Value)
	}

	return strings.Join(texts, " and ")
}

func describeClosed(cell *Cell) string {
	switch {
	case cell.Capacity.Cordoned:
		return "cordoned"
	case cell.Drained:
		return "drained"
	}
	return "leaving"
}

// describePort names the first host port of a spec that is taken on a cell.
func describePort(cell *Cell, spec *workload.Spec) string {
	for _, port := range schema.ResourcesOf(spec).On(cell.Flags).Ports {
		if cell.Allocated.ports[port] == 0 {
			continue
		}

		// The upper half of a port is its protocol; see schema.Resources.
		if port>>16 == schema.ProtocolHostNetwork {
			return "another instance uses the host's network as " + spec.HostNetwork
		}

		protocol := "tcp"
		if workload.Protocol(port>>16) == workload.UDP {
			protocol = "udp"
		}

		return fmt.Sprintf("host port %d/%s taken", uint16(port), protocol)
	}

	return "host port taken" // by an instance that is not in the allocation yet
}

// Tally counts cells by blocker.
type Tally [blockerCount]int32

var tallyPhrases = [blockerCount]string{
	HasReplica:        "already running a replica",
	HasRival:          "running a workload that it avoids",
	LacksCPU:          "short of cpu",
	LacksMemory:       "short of memory",
	LacksDisk:         "short of disk",
	LacksVolumeSpace:  "without free space for the volume",
	ForbidsVolume:     "not accepting the volume",
	LacksSlot:         "without a free instance slot",
	PortTaken:         "with the host port taken",
	Denied:            "whose host refused the workload",
	Closed:            "leaving or drained",
	Unsupervised:      "without runnerd",
	Forbidden:         "whose policy forbids the runtime",
	LacksRuntime:      "without the runtime",
	WrongArchitecture: "with a different architecture",
	WrongLabels:       "not matching the constraint",
	LacksPath:         "without the path or share",
	LacksDevice:       "without the device",
	LacksAddress:      "without the port's address",
	Degraded:          "with a full store",
}

// Describe lists the counts of the cells that cannot run spec, for example "2 short of memory, 1 leaving or drained".
func (t *Tally) Describe(spec *workload.Spec) string {
	text := ""
	for b := Nothing + 1; b < blockerCount; b++ {
		if t[b] == 0 {
			continue
		}

		text += fmt.Sprintf(", %d %s", t[b], tallyPhrases[b])
		if b == WrongLabels {
			text += " " + formatConstraints(spec.Constraints...)
		}
	}

	if text == "" {
		return "no host is healthy"
	}

	return text[len(", "):]
}
