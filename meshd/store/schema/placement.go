package schema

import (
	"encoding/binary"
	"hash/crc32"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
)

// Resources is what one instance reserves on its cell.
type Resources struct {
	CPUMillicores, MemoryMiB, DiskMiB uint32
	Ports                             []uint32 // host ports as protocol<<16 | number, without duplicates
	// clusterPorts are like Ports, but reserved only on a cell without FlagClusterPorts. They are never encoded.
	clusterPorts []uint32
}

// On returns the resources that an instance reserves on a cell with the given flags.
func (r Resources) On(flags uint32) Resources {
	if flags&FlagClusterPorts == 0 {
		for _, port := range r.clusterPorts {
			if !slices.Contains(r.Ports, port) {
				r.Ports = append(slices.Clip(r.Ports), port)
			}
		}
	}

	r.clusterPorts = nil
	return r
}

// ProtocolHostNetwork marks the entry of Resources.Ports that stands for the unknown ports of a container on the host's
// network. Its number is a hash of the grant's name, so an update stops the old instance before it starts the new one.
const ProtocolHostNetwork = 2

// AutoPort returns the entry of Resources.Ports that a port of the form PORT:auto has in addition to its own. It marks
// the port as runnerd's, which leads it to every instance of the replica that has this entry.
func AutoPort(port uint32) uint32 {
	const autoFlag = 0x80 << 16 // in the protocol
	return port | autoFlag
}

// ResourcesOf returns the resources that an instance of a spec reserves. Its ports depend on the cell; see [Resources.On].
func ResourcesOf(s *workload.Spec) Resources {
	reserved := s.Reserved()
	r := Resources{CPUMillicores: reserved.CPUMillicores, MemoryMiB: reserved.MemoryMiB, DiskMiB: s.DiskMiB}
	for _, port := range s.Ports {
		list := &r.Ports
		if s.IsOnEveryCell(port) {
			list = &r.clusterPorts
		}

		// A record has no room for every port of a range. runnerd refuses the overlaps that its two ends do not reveal.
		for _, number := range [...]uint16{port.Host, port.Host + port.Following} {
			if key := uint32(port.Protocol)<<16 | uint32(number); number != 0 && !slices.Contains(*list, key) {
				*list = append(*list, key)
			}
		}
		if port.Auto {
			r.Ports = append(r.Ports, AutoPort(uint32(workload.TCP)<<16|uint32(port.Host)))
		}
	}

	// The ports of a container on the host's network are unknown, so it reserves a stand-in port for its grant. A job of
	// `colloid run` does not, because it has to fit beside the service on which it is based.
	isRunJob := s.Client != ""
	if s.NetworkMode == workload.NetworkHost && !isRunJob {
		number := crc32.ChecksumIEEE([]byte(s.HostNetwork)) & 0xffff
		r.Ports = append(r.Ports, ProtocolHostNetwork<<16|number)
	}

	return r
}

// Assignment records that a slot passes from one cell to another. See RolloutFetched and RolloutMoves.
type Assignment struct {
	Slot     uint16
	From, To wire.CellID // either may be 0
	Since    uint64      // EndpointInstance.Since of the instance concerned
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
