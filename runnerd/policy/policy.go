// Package policy implements runnerd's host policy, the root-owned file /etc/colloid/runnerd.policy that limits the
// workloads the cluster may run on a host. Without the file, no host process may run.
//
// A parsed Policy is immutable. Check returns either a Permit or an error that names the setting to change.
package policy

import (
	"time"

	"colloid.net/internal/workload"
)

// Defaults and bounds.
const (
	InstancesDefault = 250 // fits in a cell's container subnet
	InstancesMax     = 1024
	LogRateDefault   = 256 << 10 // bytes per second and instance
	PortMinDefault   = 1024
	ProcessesMax     = 1024
	digestsMax       = 16
	portsMax         = 64
	usersMax         = 16
)

// Policy is a parsed host policy.
type Policy struct {
	// LogRetention is how long the log of a removed instance is kept; 0 selects the default.
	LogRetention time.Duration

	Instances       int    // instances at a time
	CPUMillicores   uint32 // cap on the sum of requests, 0 = the host's
	MemoryMiB       uint32 // cap on all instances together, 0 = see MemoryCapacity
	LogRate         int    // bytes per second and instance
	AuditsArguments bool   // the audit log has the arguments of an exec
	Journal         bool   // copy the output of instances to journald
	PortMin         uint16 // no instance publishes a port below it
	Processes       []Process
	Wasm            *Wasm // nil: no modules
	Containers      Containers
	// AllowUnlimited allows containers even if this host cannot enforce their limits.
	AllowUnlimited bool
	Registries     []Registry
	ImagesAllowed  []string // patterns, see CheckImage; none = every image
	ImagesDenied   []string
	ImagesShared   Sharing

	Exec      []string // patterns of workloads that allow exec; empty allows none
	Operators []Operator

	paths map[string]int
}

// Wasm is the host's policy for modules.
type Wasm struct {
	Files        []string // paths allowed in file: URLs
	Addresses    bool     // allow http, https and oci URLs that are pinned by digest
	Capabilities uint32   // capabilities that a module may request
	MemoryMiB    uint32   // maximum per instance
}

// Process is one host binary that may run.
type Process struct {
	Path      string
	Digests   [][32]byte // sha256 of the file; empty only with AnyDigest
	AnyDigest bool
	Users     []User // the first is the default
	Arguments bool   // the specification may pass arguments
	Variables bool   // the specification may set environment variables
	Ports     []Range
}

// User is an account a process may run as.
type User struct {
	Name     string
	UID, GID uint32
}

// Range is a range of ports, both ends included.
type Range struct{ First, Last uint16 }

// Empty returns the default policy, which equals an empty file.
func Empty() *Policy {
	return &Policy{Instances: InstancesDefault, LogRate: LogRateDefault, PortMin: PortMinDefault,
		Wasm: &Wasm{Addresses: true, Capabilities: workload.CapabilitiesKnown, MemoryMiB: wasmMemoryMost}}
}

func (p *Policy) process(path string) *Process {
	if i, listed := p.paths[path]; listed {
		return &p.Processes[i]
	}
	return nil
}

// CPUCapacity returns the millicores available to instances, given the host's.
func (p *Policy) CPUCapacity(host uint32) uint32 {
	if p.CPUMillicores == 0 {
		return host
	}
	return min(p.CPUMillicores, host)
}

// Bounds of the memory that is kept for the system and the daemons, in MiB. Debian 13 with an idle cell needs about 360.
const (
	systemMemoryMin = 448
	systemMemoryMax = 2048
)

// MemoryCapacity returns the MiB available to instances, given the host's. Unless the policy names less than the host
// has, a tenth is kept for the system: at least 448 MiB, but at most 2 GiB and at most half.
func (p *Policy) MemoryCapacity(host uint32) uint32 {
	if p.MemoryMiB > 0 && p.MemoryMiB < host {
		return p.MemoryMiB
	}
	return host - min(max(host/10, systemMemoryMin), systemMemoryMax, host/2)
}
