package schema

import (
	"encoding/binary"
	"math"
	"slices"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/workload"
)

// Resources is what one instance reserves on its cell.
type Resources struct {
	CPUMillicores, MemoryMiB, DiskMiB uint32
	Ports                             []uint32 // host ports as protocol<<16 | number, without duplicates
}

// ResourcesOf returns the resources that an instance of a spec reserves.
func ResourcesOf(s *workload.Spec) Resources {
	r := Resources{CPUMillicores: s.CPUMillicores, MemoryMiB: s.MemoryMiB, DiskMiB: s.DiskMiB}
	for _, port := range s.Ports {
		if key := uint32(port.Protocol)<<16 | uint32(port.Host); port.Host != 0 && !slices.Contains(r.Ports, key) {
			r.Ports = append(r.Ports, key)
		}
	}
	return r
}

// Plus returns the resources of two instances that run side by side. The sums saturate.
func (r Resources) Plus(other Resources) Resources {
	ports := slices.Concat(r.Ports, other.Ports)
	slices.Sort(ports)
	sum := func(a, b uint32) uint32 { return a + min(b, math.MaxUint32-a) }
	return Resources{sum(r.CPUMillicores, other.CPUMillicores), sum(r.MemoryMiB, other.MemoryMiB),
		sum(r.DiskMiB, other.DiskMiB), slices.Compact(ports)}
}

// Revision gives the resources of the instances with one digest.
type Revision struct {
	Digest uint64
	Resources
}

const (
	revisionsMax = 3  // per endpoint
	revisionSize = 20 // without ports
)

// Holds returns the resources of an instance with the digest. They are zero if the record does not list them.
func (e *CellEndpoint) Holds(digest uint64) Resources {
	for _, r := range e.Revisions {
		if r.Digest == digest {
			return r.Resources
		}
	}
	return Resources{}
}

func (e *CellEndpoint) appendPlacement(dst []byte) []byte {
	if e.Since != 0 {
		dst = appendTLV64(dst, tagSince, e.Since)
	}
	for _, r := range e.Revisions[:min(len(e.Revisions), revisionsMax)] {
		field := binary.BigEndian.AppendUint64(nil, r.Digest)
		ports := r.Ports[:min(len(r.Ports), EndpointPortsMax)]
		for _, v := range append([]uint32{r.CPUMillicores, r.MemoryMiB, r.DiskMiB}, ports...) {
			field = binary.BigEndian.AppendUint32(field, v)
		}
		dst = appendTLV(dst, tagRevision, field)
	}
	return dst
}

func (e *CellEndpoint) addRevision(field []byte) error {
	if len(field) < revisionSize || len(field) > revisionSize+4*EndpointPortsMax || len(field)%4 != 0 ||
		len(e.Revisions) == revisionsMax {
		return errTLV
	}
	word := func(at int) uint32 { return binary.BigEndian.Uint32(field[at:]) }
	r := Revision{binary.BigEndian.Uint64(field), Resources{word(8), word(12), word(16), nil}}
	for at := revisionSize; at < len(field); at += 4 {
		r.Ports = append(r.Ports, word(at))
	}
	e.Revisions = append(e.Revisions, r)
	return nil
}

// Assignment records that a slot passes from one cell to another. See RolloutOwner and RolloutMoves.
type Assignment struct {
	Slot     uint16
	From, To wire.CellID // either may be 0
	Since    uint64      // CellEndpoint.Since of the instance concerned
}

const assignmentSize = 26

// AssignmentsMax is the number of assignments that fit in one value.
const AssignmentsMax = (wire.ValueMax - 1) / assignmentSize

// AppendAssignments encodes the first AssignmentsMax entries of list.
func AppendAssignments(dst []byte, list []Assignment) []byte {
	dst = append(dst, valueVersion)
	for _, a := range list[:min(len(list), AssignmentsMax)] {
		dst = binary.BigEndian.AppendUint16(dst, a.Slot)
		dst = binary.BigEndian.AppendUint64(dst, uint64(a.From))
		dst = binary.BigEndian.AppendUint64(dst, uint64(a.To))
		dst = binary.BigEndian.AppendUint64(dst, a.Since)
	}
	return dst
}

// ParseAssignments decodes the output of AppendAssignments.
func ParseAssignments(value []byte) ([]Assignment, error) {
	if len(value)%assignmentSize != 1 || len(value) > wire.ValueMax || value[0] != valueVersion {
		return nil, errTLV
	}
	var list []Assignment
	for raw := range slices.Chunk(value[1:], assignmentSize) {
		list = append(list, Assignment{
			Slot: binary.BigEndian.Uint16(raw), From: wire.CellID(binary.BigEndian.Uint64(raw[2:])),
			To: wire.CellID(binary.BigEndian.Uint64(raw[10:])), Since: binary.BigEndian.Uint64(raw[18:]),
		})
	}
	return list, nil
}
