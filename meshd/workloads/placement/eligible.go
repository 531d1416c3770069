package placement

import (
	"math/bits"
	"slices"
	"strings"

	"colloid.net/meshd/store/schema"
	"colloid.net/workload"
)

// blocker is the reason a cell cannot take a replica.
type blocker uint8

const (
	blockNothing blocker = iota
	// Blockers that depend on the cell and the class of the workload only.
	blockRuntime
	blockForbidden // host policy forbids the runtime
	blockArchitecture
	blockConstraint
	blockDirectory // the host lacks a directory that the workload mounts
	blockDegraded
	blockNoNew
	blockHeldBack
	// Blockers that depend on the workload or on earlier placements.
	blockDenied
	blockHolds   // it has a replica of this workload already
	blockPerCell // it has as many replicas of this workload as it can publish
	blockCPU
	blockMemory
	blockDisk
	blockInstances
	blockPort
	blockerCount
)

// class is the set of workloads that may run on the same cells: equal runtime, architecture, host
// directories and constraints. Membership is a bit per node, kept up to date as cells change.
type class struct {
	runtime      workload.Runtime
	architecture string
	constraints  []workload.Constraint
	directories  []string

	name string // className

	members []uint64 // bit per node
	count   int
	// Membership changes in this Compute, used to repair rankings.
	shrunk bool
	added  []int32
	used   uint64 // number of the last Compute that saw a workload of this class
	// The member nodes and their hash input blocks, built on demand so that all can be scored in one loop.
	list     []int32
	blocks   []uint64
	gathered bool

	// A request that fit on no member in this placement pass. Capacity only shrinks during a pass, so larger requests
	// can be skipped.
	fullFill uint64
	full     request
	// The blocker counts for the first such request, reused for the rest of the pass.
	fullTally     *tally
	fullTallyFill uint64
}

func (c *class) has(node int32) bool {
	return c.members[node>>6]&(1<<(node&63)) != 0
}

func (c *class) set(node int32, member bool) {
	bit := uint64(1) << (node & 63)
	word := &c.members[node>>6]
	if (*word&bit != 0) == member {
		return
	}
	*word ^= bit
	c.gathered = false
	if member {
		c.count++
		c.added = append(c.added, node)
	} else {
		c.count--
		c.shrunk = true
	}
}

// gather builds the class's list and blocks fields.
func (c *class) gather(blocks []uint64) {
	if c.gathered {
		return
	}
	c.list, c.blocks, c.gathered = c.list[:0], c.blocks[:0], true
	for i, word := range c.members {
		for ; word != 0; word &= word - 1 {
			n := int32(i<<6 + bits.TrailingZeros64(word))
			c.list, c.blocks = append(c.list, n), append(c.blocks, blocks[n])
		}
	}
}

// matches reports whether a spec belongs to the class.
func (c *class) matches(s *workload.Spec) bool {
	return c.runtime == s.Runtime && c.architecture == s.Architecture &&
		slices.Equal(c.constraints, s.Constraints) && slices.Equal(c.directories, s.HostDirectories())
}

// className returns a key that is equal for two specs exactly when they belong to the same class.
func className(dst []byte, s *workload.Spec) []byte {
	dst = append(dst, byte(s.Runtime))
	dst = append(dst, s.Architecture...)
	for _, constraint := range s.Constraints {
		dst = append(dst, 0, 0)
		if constraint.Negate {
			dst[len(dst)-1] = 1
		}
		dst = append(dst, byte(len(constraint.Label)>>8), byte(len(constraint.Label)))
		dst = append(dst, constraint.Label...)
		dst = append(dst, byte(len(constraint.Value)>>8), byte(len(constraint.Value)))
		dst = append(dst, constraint.Value...)
	}
	for _, name := range s.HostDirectories() {
		dst = append(append(dst, 0, 2), name...)
	}
	return dst
}

// runtimeFlag returns the contact flag that offers a runtime; 0 for a runtime this version does not know.
func runtimeFlag(r workload.Runtime) uint32 {
	switch r {
	case workload.RuntimeOCI:
		return schema.FlagOCI
	case workload.RuntimeWasm:
		return schema.FlagWasm
	case workload.RuntimeProcess:
		return schema.FlagProcess
	}
	return 0
}

// forbidFlag returns the contact flag for a runtime that host policy forbids.
func forbidFlag(r workload.Runtime) uint32 {
	switch r {
	case workload.RuntimeOCI:
		return schema.FlagForbidsOCI
	case workload.RuntimeWasm:
		return schema.FlagForbidsWasm
	case workload.RuntimeProcess:
		return schema.FlagForbidsProcess
	}
	return 0
}

func runtimeName(r workload.Runtime) string {
	switch r {
	case workload.RuntimeOCI:
		return "oci"
	case workload.RuntimeWasm:
		return "wasm"
	case workload.RuntimeProcess:
		return "process"
	}
	return "unknown"
}

// refusal returns the reason why the cell cannot run workloads of the class. NoNew and Damped are checked last, because
// they do not apply to replicas that are pinned to the cell.
func (c *class) refusal(cell *Cell) blocker {
	if cell.Flags&runtimeFlag(c.runtime) == 0 {
		if cell.Flags&forbidFlag(c.runtime) != 0 {
			return blockForbidden
		}
		return blockRuntime
	}
	if c.architecture != "" && c.architecture != cell.Arch {
		return blockArchitecture
	}
	for i := range c.constraints {
		if !satisfies(cell.Labels, &c.constraints[i]) {
			return blockConstraint
		}
	}
	if c.missingDirectory(cell) != "" {
		return blockDirectory
	}
	if cell.Flags&schema.FlagDegraded != 0 {
		return blockDegraded
	}
	if cell.NoNew {
		return blockNoNew
	}
	if cell.Damped {
		return blockHeldBack
	}
	return blockNothing
}

// missingDirectory returns a host directory that the class needs and the cell does not offer, or "".
func (c *class) missingDirectory(cell *Cell) string {
	for _, name := range c.directories {
		if !cell.Capacity.OffersDirectory(name) {
			return name
		}
	}
	return ""
}

// satisfies reports whether the labels meet the constraint. A cell without the label does not equal
// any value.
func satisfies(labels [][2]string, constraint *workload.Constraint) bool {
	found := false
	for i := range labels {
		if labels[i][0] == constraint.Label && labels[i][1] == constraint.Value {
			found = true
			break
		}
	}
	return found != constraint.Negate
}

// sameOffer reports whether two versions of a cell are eligible for the same workloads.
func sameOffer(a, b *Cell) bool {
	return a.Flags == b.Flags && a.NoNew == b.NoNew && a.Damped == b.Damped && a.Arch == b.Arch &&
		slices.Equal(a.Labels, b.Labels) && a.Capacity.HostDirectories == b.Capacity.HostDirectories
}

func constraintText(constraint *workload.Constraint) string {
	var b strings.Builder
	b.WriteString(constraint.Label)
	if constraint.Negate {
		b.WriteByte('!')
	}
	b.WriteString("=")
	b.WriteString(constraint.Value)
	return b.String()
}

// Suits reports whether the cell has the runtime, architecture, labels and host directories that a spec needs.
func Suits(cell *Cell, spec *workload.Spec) bool {
	c := class{runtime: spec.Runtime, architecture: spec.Architecture, constraints: spec.Constraints,
		directories: spec.HostDirectories()}
	b := c.refusal(cell)
	return b == blockNothing || b == blockNoNew || b == blockHeldBack
}
