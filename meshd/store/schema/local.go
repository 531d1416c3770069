package schema

import (
	"encoding/binary"
	"net/netip"
	"strings"

	"colloid.net/meshd/mesh/wire"
	"colloid.net/workload"
)

// CellCapacity is the value of health.<id>.capacity: the resources available to workloads. It depends on configuration,
// not on load.
type CellCapacity struct {
	CPUMillicores  uint32
	MemoryMiB      uint32
	DiskMiB        uint32
	InstancesMax   uint32
	LimitsEnforced bool // false if the host lacks the cgroup controllers
	// Cordoned is set if the cell accepts no new replicas.
	Cordoned bool
	// HostDirectories names the volumes that host policy backs with a directory of the host, separated by spaces.
	HostDirectories string
}

// OffersDirectory reports whether the cell has a host directory for volumes with this name.
func (c *CellCapacity) OffersDirectory(name string) bool {
	for offered := range strings.FieldsSeq(c.HostDirectories) {
		if offered == name {
			return true
		}
	}
	return false
}

const (
	tagCPU       = 1
	tagMemory    = 2
	tagDisk      = 3
	tagInstances = 4
	tagBits      = 5
	tagDirectory = 6
	bitEnforced  = 1 << 0
	bitCordoned  = 1 << 1

	capacitySingle tags = 1<<tagCPU | 1<<tagMemory | 1<<tagDisk | 1<<tagInstances | 1<<tagBits
)

// AppendCellCapacity encodes c. It omits host directories that have an invalid name or exceed the size of a value.
func AppendCellCapacity(dst []byte, c CellCapacity) []byte {
	start := len(dst)
	dst = append(dst, valueVersion)
	dst = appendTLV32(dst, tagCPU, c.CPUMillicores)
	dst = appendTLV32(dst, tagMemory, c.MemoryMiB)
	dst = appendTLV32(dst, tagDisk, c.DiskMiB)
	dst = appendTLV32(dst, tagInstances, c.InstancesMax)
	var bits uint32
	if c.LimitsEnforced {
		bits |= bitEnforced
	}
	if c.Cordoned {
		bits |= bitCordoned
	}
	dst = appendTLV32(dst, tagBits, bits)
	for name := range strings.FieldsSeq(c.HostDirectories) {
		if workload.ValidName(name) && len(dst)-start+2+len(name) <= wire.ValueMax {
			dst = appendTLV(dst, tagDirectory, []byte(name))
		}
	}
	return dst
}

// ParseCellCapacity is the inverse of AppendCellCapacity.
func ParseCellCapacity(value []byte) (CellCapacity, error) {
	var c CellCapacity
	err := eachTLV(value, capacitySingle, func(tag byte, field []byte) (err error) {
		var bits uint32
		switch tag {
		case tagCPU:
			c.CPUMillicores, err = uint32Of(field)
		case tagMemory:
			c.MemoryMiB, err = uint32Of(field)
		case tagDisk:
			c.DiskMiB, err = uint32Of(field)
		case tagInstances:
			c.InstancesMax, err = uint32Of(field)
		case tagBits:
			bits, err = uint32Of(field)
			c.LimitsEnforced, c.Cordoned = bits&bitEnforced != 0, bits&bitCordoned != 0
		case tagDirectory:
			if !workload.ValidName(string(field)) {
				return errTLV
			}
			c.HostDirectories = strings.TrimSpace(c.HostDirectories + " " + string(field))
		}
		return err
	})
	if err != nil {
		return CellCapacity{}, err
	}
	return c, nil
}

// EndpointState is the published state of an instance.
type EndpointState uint8

// States of an endpoint.
const (
	EndpointStarting EndpointState = 1
	EndpointReady    EndpointState = 2
	EndpointUnready  EndpointState = 3 // runs, but its health check fails
	EndpointDraining EndpointState = 4
	EndpointBackoff  EndpointState = 5 // exited and waiting to restart
	EndpointExited   EndpointState = 6 // exited and will not be restarted
	EndpointPending  EndpointState = 7 // not running; keeps its place during a restart or an update
)

var endpointNames = [...]string{"unknown", "starting", "ready", "unready", "draining", "backoff", "exited", "pending"}

// String returns the name used in status output.
func (s EndpointState) String() string {
	if int(s) < len(endpointNames) {
		return endpointNames[s]
	}
	return "invalid"
}

// EndpointInstance is one instance of a workload on a cell. Slot is 0 unless the workload
// oversubscribes or is stateful (then it is the replica index).
type EndpointInstance struct {
	Slot     uint16
	Digest   uint64 // workload.InstanceDigest of the specification it runs
	State    EndpointState
	Restarts uint16
	ExitCode int32 // set for EndpointExited; -1 = unknown
	// Reason optionally explains why the instance exited or is not ready.
	Reason string
	Ports  []uint16 // ports published on Address, in spec order
	// Pod is the instance's address on the container network, if it has one.
	Pod netip.Addr
	// DataOn is the cell that previously ran the replica and has its volume data, or 0.
	DataOn wire.CellID
}

// EndpointInstancesMax and EndpointPortsMax bound one endpoint value.
const (
	EndpointInstancesMax = 16
	EndpointPortsMax     = 16
	EndpointReasonMax    = 120 // bytes; three or four fit in a value
)

// CellEndpoint is the value of ep.<cell>.<workload>.
type CellEndpoint struct {
	KeyHash   uint64 // hash of the workload key, since two kinds may share a name
	Address   netip.Addr
	Instances []EndpointInstance
	// Since is when the workload arrived on this cell, in Unix seconds. It is raised above that of every record known
	// at the time, so a replacement is younger than the original even if clocks differ.
	Since uint64
	// Revisions lists the resources that one instance of each digest holds.
	Revisions []Revision
}

const (
	tagKeyHash  = 1
	tagAddress  = 2
	tagInstance = 3
	tagExit     = 4 // slot, digest and exit code of an instance that has exited
	tagPod      = 5 // index and address of an instance; compact, because one without it has no network
	tagDataOn   = 7 // slot, digest and the other cell that has the volume data
	tagWhy      = 6 // slot, digest and exit reason
	tagNotReady = 8 // slot, digest and text: why an instance that runs is not ready
	tagSince    = 9
	tagRevision = 10

	endpointSingle tags = 1<<tagSince | 1<<tagKeyHash | 1<<tagAddress
)

// AppendCellEndpoint appends the encoding of e to dst. It omits instances and ports beyond the limits, and anything
// that does not fit in 512 bytes, reasons first. It panics on an unspecified or multicast address.
func AppendCellEndpoint(dst []byte, e CellEndpoint) []byte {
	trailer := e.appendPlacement(nil)
	start := len(dst) - len(trailer) // the trailer counts towards the size limit
	dst = append(dst, valueVersion)
	dst = appendTLV64(dst, tagKeyHash, e.KeyHash)
	if e.Address.IsValid() {
		if !answerable(e.Address) {
			panic("state: invalid endpoint address " + e.Address.String())
		}
		raw := e.Address.As16()
		dst = appendTLV(dst, tagAddress, raw[:])
	}
	var exits []byte
	listed := 0
	for i, instance := range e.Instances {
		if i == EndpointInstancesMax {
			break
		}
		var field, exit []byte
		field = binary.BigEndian.AppendUint16(field, instance.Slot)
		field = binary.BigEndian.AppendUint64(field, instance.Digest)
		field = append(field, byte(instance.State))
		field = binary.BigEndian.AppendUint16(field, instance.Restarts)
		for j, port := range instance.Ports {
			if j == EndpointPortsMax {
				break
			}
			field = binary.BigEndian.AppendUint16(field, port)
		}
		if instance.State == EndpointExited {
			exit = binary.BigEndian.AppendUint16(nil, instance.Slot)
			exit = binary.BigEndian.AppendUint64(exit, instance.Digest)
			exit = binary.BigEndian.AppendUint32(exit, uint32(instance.ExitCode))
			exit = appendTLV(nil, tagExit, exit)
		}
		if len(dst)-start+2+len(field)+len(exits)+len(exit) > wire.ValueMax {
			break
		}
		dst, exits = appendTLV(dst, tagInstance, field), append(exits, exit...)
		listed++
	}
	dst = append(dst, exits...)
	return append(appendEndpointDetails(dst, start, e.Instances[:listed]), trailer...)
}

// appendEndpointDetails appends the optional fields, by priority, while they fit in the value that begins at start.
func appendEndpointDetails(dst []byte, start int, instances []EndpointInstance) []byte {
	head := func(instance *EndpointInstance) []byte {
		field := binary.BigEndian.AppendUint16(nil, instance.Slot)
		return binary.BigEndian.AppendUint64(field, instance.Digest)
	}
	var tail []byte // tags ascend, so the most important comes last
	room := func(field []byte) bool { return len(dst)-start+2+len(field)+len(tail) <= wire.ValueMax }
	for i := range instances {
		if instance := &instances[i]; instance.DataOn.Valid() {
			field := binary.BigEndian.AppendUint64(head(instance), uint64(instance.DataOn))
			if !room(field) {
				break
			}
			tail = appendTLV(tail, tagDataOn, field)
		}
	}
	for i := range instances {
		if instance := &instances[i]; instance.Pod.IsValid() && answerable(instance.Pod) {
			field := append([]byte{byte(i)}, instance.Pod.Unmap().AsSlice()...)
			if !room(field) {
				break
			}
			dst = appendTLV(dst, tagPod, field)
		}
	}
	for i := range instances {
		if instance := &instances[i]; instance.Reason != "" && instance.reasonTag() != 0 {
			field := append(head(instance), Printable(instance.Reason, EndpointReasonMax)...)
			if !room(field) {
				break // reasons have the lowest priority
			}
			if instance.reasonTag() == tagWhy {
				dst = appendTLV(dst, tagWhy, field)
			} else {
				tail = appendTLV(tail, tagNotReady, field)
			}
		}
	}
	return append(dst, tail...)
}

// reasonTag returns the tag for the instance's reason, or 0 if its state has none. There are two tags because older
// versions accept tagWhy only for exited instances.
func (i *EndpointInstance) reasonTag() byte {
	switch i.State {
	case EndpointExited, EndpointBackoff:
		return tagWhy
	case EndpointStarting, EndpointUnready:
		return tagNotReady
	}
	return 0
}

// ParseCellEndpoint is the inverse of AppendCellEndpoint.
func ParseCellEndpoint(value []byte) (CellEndpoint, error) {
	var e CellEndpoint
	err := eachTLV(value, endpointSingle, func(tag byte, field []byte) (err error) {
		switch tag {
		case tagKeyHash:
			e.KeyHash, err = uint64Of(field)
		case tagAddress:
			if len(field) != 16 {
				return errTLV
			}
			e.Address = netip.AddrFrom16([16]byte(field)).Unmap()
			if !answerable(e.Address) {
				return errTLV
			}
		case tagInstance:
			return e.addInstance(field)
		case tagSince:
			e.Since, err = uint64Of(field)
		case tagRevision:
			return e.addRevision(field)
		case tagExit:
			return e.addExit(field)
		case tagPod:
			return e.addPod(field)
		case tagDataOn:
			return e.addDataOn(field)
		case tagWhy, tagNotReady:
			return e.addReason(tag, field)
		}
		return err
	})
	if err != nil {
		return CellEndpoint{}, err
	}
	return e, nil
}

// answerable reports whether a is a valid endpoint address. Loopback is allowed for single-machine clusters.
func answerable(a netip.Addr) bool { return !a.Unmap().IsUnspecified() && !a.Unmap().IsMulticast() }

func (e *CellEndpoint) addInstance(field []byte) error {
	const head = 13
	if len(field) < head || (len(field)-head)%2 != 0 || len(field) > head+2*EndpointPortsMax ||
		len(e.Instances) == EndpointInstancesMax {
		return errTLV
	}
	instance := EndpointInstance{
		Slot:     binary.BigEndian.Uint16(field),
		Digest:   binary.BigEndian.Uint64(field[2:]),
		State:    EndpointState(field[10]),
		Restarts: binary.BigEndian.Uint16(field[11:]),
	}
	for raw := field[head:]; len(raw) > 0; raw = raw[2:] {
		instance.Ports = append(instance.Ports, binary.BigEndian.Uint16(raw))
	}
	e.Instances = append(e.Instances, instance)
	return nil
}

// addDataOn sets DataOn of an already decoded instance.
func (e *CellEndpoint) addDataOn(field []byte) error {
	if len(field) != 18 {
		return errTLV
	}
	slot, digest := binary.BigEndian.Uint16(field), binary.BigEndian.Uint64(field[2:])
	cell := wire.CellID(binary.BigEndian.Uint64(field[10:]))
	for i := range e.Instances {
		if instance := &e.Instances[i]; cell.Valid() && instance.Slot == slot && instance.Digest == digest {
			instance.DataOn = cell
			return nil
		}
	}
	return errTLV
}

// addReason sets the reason of an already decoded instance.
func (e *CellEndpoint) addReason(tag byte, field []byte) error {
	const head = 10
	if len(field) <= head || len(field) > head+EndpointReasonMax {
		return errTLV
	}
	slot, digest := binary.BigEndian.Uint16(field), binary.BigEndian.Uint64(field[2:])
	text, err := textOf(field[head:])
	if err != nil {
		return err
	}
	for i := range e.Instances {
		if instance := &e.Instances[i]; instance.reasonTag() == tag && instance.Slot == slot && instance.Digest == digest {
			instance.Reason = text
			return nil
		}
	}
	return errTLV
}

// addExit sets the exit code of an already decoded instance.
func (e *CellEndpoint) addExit(field []byte) error {
	if len(field) != 14 {
		return errTLV
	}
	slot, digest := binary.BigEndian.Uint16(field), binary.BigEndian.Uint64(field[2:])
	for i := range e.Instances {
		if instance := &e.Instances[i]; instance.State == EndpointExited && instance.Slot == slot && instance.Digest == digest {
			instance.ExitCode = int32(binary.BigEndian.Uint32(field[10:]))
			return nil
		}
	}
	return errTLV
}

// addPod sets the pod address of an already decoded instance.
func (e *CellEndpoint) addPod(field []byte) error {
	if len(field) == 0 || int(field[0]) >= len(e.Instances) {
		return errTLV
	}
	pod, ok := netip.AddrFromSlice(field[1:])
	if !ok || !answerable(pod) {
		return errTLV
	}
	e.Instances[field[0]].Pod = pod.Unmap()
	return nil
}

// CellDenial is the value of deny.<cell>.<workload>: the host refuses to run a spec. Placement skips the cell while the
// digest matches.
type CellDenial struct {
	KeyHash uint64
	Digest  uint64 // workload.InstanceDigest of the refused specification
	Reason  string
	// Failure is 0 for a refusal. Otherwise the instance was admitted but kept failing, the cell remains a last resort,
	// and the number orders this failure after all others known at the time.
	Failure uint32
}

const (
	tagDigest  = 2
	tagReason  = 3
	tagFailure = 4

	denialSingle tags = 1<<tagFailure | 1<<tagKeyHash | 1<<tagDigest | 1<<tagReason
)

// AppendCellDenial encodes d; the reason is cut to 200 bytes and made printable.
func AppendCellDenial(dst []byte, d CellDenial) []byte {
	dst = append(dst, valueVersion)
	dst = appendTLV64(dst, tagKeyHash, d.KeyHash)
	dst = appendTLV64(dst, tagDigest, d.Digest)
	dst = appendTLV(dst, tagReason, Printable(d.Reason, 200))
	if d.Failure != 0 {
		dst = appendTLV32(dst, tagFailure, d.Failure)
	}
	return dst
}

// ParseCellDenial is the inverse of AppendCellDenial.
func ParseCellDenial(value []byte) (CellDenial, error) {
	var d CellDenial
	err := eachTLV(value, denialSingle, func(tag byte, field []byte) (err error) {
		switch tag {
		case tagKeyHash:
			d.KeyHash, err = uint64Of(field)
		case tagDigest:
			d.Digest, err = uint64Of(field)
		case tagFailure:
			d.Failure, err = uint32Of(field)
		case tagReason:
			d.Reason, err = textOf(field)
		}
		return err
	})
	if err != nil {
		return CellDenial{}, err
	}
	return d, nil
}
