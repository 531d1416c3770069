package schema

import (
	"encoding/binary"
	"net/netip"

	"colloid.net/internal/workload"
	"colloid.net/meshd/mesh/wire"
)

// EndpointState is the published state of an instance. docs/design/workloads.md has the transitions.
type EndpointState uint8

// States of an instance.
const (
	EndpointStarting  EndpointState = 1
	EndpointReady     EndpointState = 2
	EndpointUnready   EndpointState = 3  // runs, but its health check fails
	EndpointDraining  EndpointState = 4  // still serves, but has announced its stop
	EndpointBackoff   EndpointState = 5  // exited and waiting to restart
	EndpointExited    EndpointState = 6  // exited and will not be restarted
	EndpointReserved  EndpointState = 7  // holds resources, but has not been started
	EndpointStopping  EndpointState = 8  // has been told to stop
	EndpointStopped   EndpointState = 9  // holds nothing, and only remembers its revision
	EndpointRequested EndpointState = 10 // the host has been told to start it, and has not answered yet
)

var endpointNames = [...]string{
	"unknown", "starting", "ready", "unready", "draining", "backoff", "exited", "reserved", "stopping", "stopped",
	"requested",
}

// String returns the name used in status output.
func (s EndpointState) String() string {
	if int(s) < len(endpointNames) {
		return endpointNames[s]
	}
	return "invalid"
}

// EndpointInstance is the record of one instance. Only the instance's cell writes it.
type EndpointInstance struct {
	Slot   uint16 // replica number
	Digest uint64 // workload.InstanceDigest of its revision
	State  EndpointState
	// Generation orders the revisions of a replica. A successor gets one above the highest seen, and an instance that
	// restores or moves the replica inherits it.
	Generation uint32
	// Since is when the instance was reserved, in Unix seconds. It is raised above that of every record of the replica
	// known at the time, so a replacement is younger than the original even if clocks differ.
	Since uint64
	Holds Resources

	Current  bool // its revision has taken over the replica
	Proven   bool // its revision has been ready in the replica
	Replaces bool // reserved or tentative, and cannot run beside its predecessor
	Prepared bool // reserved, and the host has admitted and fetched it
	Overdue  bool // has missed the deadline for becoming ready
	Finished bool // has run to completion
	Fetching bool // starting, and its image or module is being fetched
	Lapsed   bool // reserved, but holds nothing, because it has waited for its volumes beyond the deadline
	Removed  bool // stands for no instance: scaling down has removed the replica, and lower generations are void

	// The probation of its revision in the replica.
	Passed    bool // is over, because an instance has been ready for min_ready
	Tentative bool // until then, the predecessor's revision stays the current one
	MustStay  bool // its predecessor served without exiting, so even an exit with code 0 is a failure
	Failed    bool // has ended by itself, or has missed its deadline while its predecessor had to stay stopped

	// Recovering is set from a failure until the instance has stayed ready for min_ready. No decision reads it.
	Recovering bool
	// Finishing is set for a draining instance whose stop waits only for the open requests of an edge.
	Finishing bool

	Restarts uint16
	Stops    uint16 // how often Colloid has stopped an instance of the replica; no decision reads it
	ExitCode int32  // of the last exit; -1 = unknown
	// Reason optionally explains why the instance exited or is not ready. No decision reads it.
	Reason string
	Ports  []uint16 // ports published on the cell's address, in spec order
	// Pod is the instance's address on the container network, if it has one.
	Pod netip.Addr

	// These are for an operator who waits. Only optional dependencies read whether there is a Deadline.
	Fetch    Fetch  // zero unless its image or module is being fetched
	Deadline uint64 // when its rollout fails unless it is ready, in Unix seconds; 0 unless its health check fails
	Started  uint32 // when its process last started, in Unix seconds; 0 during a launch, and after one that has failed

	// These are for the sender of an edit, which waits until the containers have its files.
	Edit         uint64 // workload.Spec.EditID of the files that the instance has
	TakesNoEdits bool   // an earlier version has started its container
}

// Fetch is the progress of an image or module, in bytes.
type Fetch struct {
	Bytes, Total uint64 // of the download; Total is 0 until it is known
	// Work counts what the host has downloaded or unpacked for any image, so it also advances while this one is queued.
	Work uint64
}

// Exists reports whether the host has the instance.
func (i *EndpointInstance) Exists() bool {
	return i.State != EndpointReserved && i.State != EndpointRequested && i.State != EndpointStopped
}

// IsRunning reports whether the instance has a process that has not been told to stop, ready or not.
func (i *EndpointInstance) IsRunning() bool {
	switch i.State {
	case EndpointReady, EndpointUnready, EndpointDraining:
		return true
	}

	return i.State == EndpointStarting && !i.Fetching
}

// Limits of a CellEndpoint.
const (
	EndpointInstancesMax = 3
	EndpointPortsMax     = workload.PortsMax
	EndpointReasonMax    = 120 // bytes
)

// CellEndpoint is the value of an EndpointKey: the instances of one replica on one cell. They share a key so that peers
// see an update in place as one change.
type CellEndpoint struct {
	Address   netip.Addr
	Instances []EndpointInstance
	// Cell is set only under RolloutDone, whose key does not name the cell.
	Cell wire.CellID
}

const (
	tagAddress   = 2
	tagInstance  = 3
	tagCell      = 4
	tagWhy       = 5  // index of an instance, and its reason
	tagMorePorts = 6  // index of an instance, and the continuation of its lists
	tagStops     = 7  // index of an instance, and its count of stops
	tagWait      = 8  // index of an instance, its Fetch and its Deadline
	tagStarted   = 9  // index of an instance, and its Started
	tagEdit      = 10 // index of an instance, and its Edit

	endpointSingle tags = 1<<tagAddress | 1<<tagCell

	instanceHeadSize = 43
	waitSize         = 1 + 4*8
	// listMax is the number of items in each list of one field.
	listMax = 16
)

func (i *EndpointInstance) flags() [16]*bool {
	return [...]*bool{
		&i.Current, &i.Proven, &i.Replaces, &i.Prepared, &i.Overdue, &i.Passed, &i.Finished, &i.Fetching, &i.Lapsed, &i.Removed,
		&i.Tentative, &i.MustStay, &i.Failed, &i.Recovering, &i.Finishing, &i.TakesNoEdits,
	}
}

// AppendCellEndpoint appends the encoding of e to dst. It omits instances and ports beyond the limits, and shortens
// reasons. It panics on an unspecified or multicast address.
func AppendCellEndpoint(dst []byte, e CellEndpoint) []byte {
	start := len(dst)
	dst = append(dst, valueVersion)
	if e.Address.IsValid() {
		if !answerable(e.Address) {
			panic("state: invalid endpoint address " + e.Address.String())
		}
		raw := e.Address.As16()
		dst = appendTLV(dst, tagAddress, raw[:])
	}

	instances := e.Instances[:min(len(e.Instances), EndpointInstancesMax)]
	for i := range instances {
		var field [tlvLengthMax]byte
		dst = appendTLV(dst, tagInstance, appendInstance(field[:0], &instances[i]))
	}

	if e.Cell != 0 {
		dst = appendTLV64(dst, tagCell, uint64(e.Cell))
	}

	var edits []byte // they have the last tag, and are never left out
	for i := range instances {
		if edit := instances[i].Edit; edit != 0 {
			edits = appendTLV(edits, tagEdit, binary.BigEndian.AppendUint64([]byte{byte(i)}, edit))
		}
	}
	start -= len(edits)

	// No decision reads the counts and reasons, so they do not make the value a large one.
	var counts []byte // they have a later tag, but get their room first
	for i := range instances {
		const size = 5 // tag, length, index and count
		if stops := instances[i].Stops; stops != 0 && len(dst)-start+len(counts)+size <= wire.ValueMax {
			counts = appendTLV(counts, tagStops, binary.BigEndian.AppendUint16([]byte{byte(i)}, stops))
		}
	}

	var starts []byte // likewise
	for i := range instances {
		const size = 7 // tag, length, index and time
		if at := instances[i].Started; at != 0 && len(dst)-start+len(counts)+len(starts)+size <= wire.ValueMax {
			starts = appendTLV(starts, tagStarted, binary.BigEndian.AppendUint32([]byte{byte(i)}, at))
		}
	}

	for i := range instances {
		const overhead = 3 // tag, length and index
		room := min(EndpointReasonMax, wire.ValueMax-(len(dst)-start)-len(counts)-len(starts)-overhead)
		if reason := instances[i].Reason; reason != "" && room > 0 {
			dst = appendTLV(dst, tagWhy, append([]byte{byte(i)}, Printable(reason, room)...))
		}
	}

	for n := range instances {
		i := &instances[n]
		count := min(max(len(i.Ports), len(i.Holds.Ports)), EndpointPortsMax)
		for first := listMax; first < count; first += listMax {
			head := []byte{byte(n), 0} // the list for the pod address is empty
			dst = appendTLV(dst, tagMorePorts, i.appendPorts(head, first))
		}
	}

	dst = append(dst, counts...)
	for n := range instances {
		const overhead = 2 // tag and length
		if len(dst)-start+len(starts)+overhead+waitSize <= wire.ValueMax {
			dst = instances[n].appendWait(dst, n)
		}
	}
	return append(append(dst, starts...), edits...)
}

func (i *EndpointInstance) waitFields() [4]*uint64 {
	return [...]*uint64{&i.Fetch.Bytes, &i.Fetch.Total, &i.Fetch.Work, &i.Deadline}
}

func (i *EndpointInstance) appendWait(dst []byte, index int) []byte {
	if i.Fetch == (Fetch{}) && i.Deadline == 0 {
		return dst
	}

	field := []byte{byte(index)}
	for _, value := range i.waitFields() {
		field = binary.BigEndian.AppendUint64(field, *value)
	}
	return appendTLV(dst, tagWait, field)
}

// appendInstance encodes the fixed fields, followed by three lists that each begin with their size in bytes: the pod
// address, the published ports and the reserved ports.
func appendInstance(dst []byte, i *EndpointInstance) []byte {
	var flags uint16
	for bit, set := range i.flags() {
		if *set {
			flags |= 1 << bit
		}
	}

	dst = binary.BigEndian.AppendUint16(dst, i.Slot)
	dst = binary.BigEndian.AppendUint64(dst, i.Digest)
	dst = append(dst, byte(i.State))
	dst = binary.BigEndian.AppendUint16(dst, flags)
	dst = binary.BigEndian.AppendUint16(dst, i.Restarts)

	dst = binary.BigEndian.AppendUint64(dst, i.Since)
	for _, v := range [...]uint32{uint32(i.ExitCode), i.Generation, i.Holds.CPUMillicores, i.Holds.MemoryMiB, i.Holds.DiskMiB} {
		dst = binary.BigEndian.AppendUint32(dst, v)
	}

	var pod []byte
	if i.Pod.IsValid() && answerable(i.Pod) {
		pod = i.Pod.Unmap().AsSlice()
	}

	dst = append(append(dst, byte(len(pod))), pod...)
	return i.appendPorts(dst, 0)
}

// appendPorts encodes up to listMax of the published and of the reserved ports, beginning at an index.
func (i *EndpointInstance) appendPorts(dst []byte, first int) []byte {
	ports := i.Ports[min(len(i.Ports), first):min(len(i.Ports), first+listMax)]
	dst = append(dst, byte(2*len(ports)))
	for _, port := range ports {
		dst = binary.BigEndian.AppendUint16(dst, port)
	}

	held := i.Holds.Ports[min(len(i.Holds.Ports), first):min(len(i.Holds.Ports), first+listMax)]
	dst = append(dst, byte(3*len(held)))
	for _, port := range held {
		dst = append(dst, byte(port>>16), byte(port>>8), byte(port))
	}

	return dst
}

// ParseCellEndpoint is the inverse of AppendCellEndpoint.
func ParseCellEndpoint(value []byte) (CellEndpoint, error) {
	var e CellEndpoint
	err := eachTLV(value, endpointSingle, func(tag byte, field []byte) error {
		switch tag {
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
		case tagCell:
			cell, err := uint64Of(field)
			e.Cell = wire.CellID(cell)
			return err
		case tagWhy:
			return e.addReason(field)
		case tagStops:
			if len(field) != 3 || int(field[0]) >= len(e.Instances) {
				return errTLV
			}
			e.Instances[field[0]].Stops = binary.BigEndian.Uint16(field[1:])
		case tagStarted:
			return e.addStart(field)
		case tagEdit:
			return e.addEdit(field)
		case tagWait:
			return e.addWait(field)
		case tagMorePorts:
			if len(field) == 0 || int(field[0]) >= len(e.Instances) {
				return errTLV
			}
			return e.Instances[field[0]].parseLists(field[1:])
		}

		return nil
	})
	if err != nil {
		return CellEndpoint{}, err
	}

	return e, nil
}

func (e *CellEndpoint) addStart(field []byte) error {
	if len(field) != 5 || int(field[0]) >= len(e.Instances) {
		return errTLV
	}
	e.Instances[field[0]].Started = binary.BigEndian.Uint32(field[1:])
	return nil
}

func (e *CellEndpoint) addEdit(field []byte) error {
	if len(field) != 9 || int(field[0]) >= len(e.Instances) {
		return errTLV
	}
	e.Instances[field[0]].Edit = binary.BigEndian.Uint64(field[1:])
	return nil
}

// answerable reports whether a is a valid endpoint address. Loopback is allowed for single-machine clusters.
func answerable(a netip.Addr) bool { return !a.Unmap().IsUnspecified() && !a.Unmap().IsMulticast() }

// addInstance decodes the output of appendInstance.
func (e *CellEndpoint) addInstance(field []byte) error {
	if len(field) < instanceHeadSize || len(e.Instances) == EndpointInstancesMax {
		return errTLV
	}

	word := func(at int) uint32 { return binary.BigEndian.Uint32(field[at:]) }
	i := EndpointInstance{
		Slot:       binary.BigEndian.Uint16(field),
		Digest:     binary.BigEndian.Uint64(field[2:]),
		State:      EndpointState(field[10]),
		Restarts:   binary.BigEndian.Uint16(field[13:]),
		Since:      binary.BigEndian.Uint64(field[15:]),
		ExitCode:   int32(word(23)),
		Generation: word(27),
		Holds:      Resources{CPUMillicores: word(31), MemoryMiB: word(35), DiskMiB: word(39)},
	}

	for bit, set := range i.flags() {
		*set = binary.BigEndian.Uint16(field[11:])&(1<<bit) != 0
	}

	if err := i.parseLists(field[instanceHeadSize:]); err != nil {
		return err
	}

	e.Instances = append(e.Instances, i)
	return nil
}

// parseLists decodes the three lists that end an instance; see appendInstance.
func (i *EndpointInstance) parseLists(rest []byte) error {
	var lists [3][]byte

	// unit is the size of an item. The pod address counts as a list of single bytes. It shares the limit of the port
	// lists, which works because listMax is 16, the size of an IPv6 address.
	for n, unit := range [...]int{1, 2, 3} {
		if len(rest) == 0 {
			return errTLV
		}
		size := int(rest[0])
		if len(rest) <= size || size%unit != 0 || size > unit*listMax {
			return errTLV
		}
		lists[n], rest = rest[1:1+size], rest[1+size:]
	}

	if len(lists[0]) > 0 {
		pod, ok := netip.AddrFromSlice(lists[0])
		if !ok || !answerable(pod) {
			return errTLV
		}
		i.Pod = pod.Unmap()
	}

	for raw := lists[1]; len(raw) > 0; raw = raw[2:] {
		i.Ports = append(i.Ports, binary.BigEndian.Uint16(raw))
	}

	for raw := lists[2]; len(raw) > 0; raw = raw[3:] {
		i.Holds.Ports = append(i.Holds.Ports, uint32(raw[0])<<16|uint32(binary.BigEndian.Uint16(raw[1:])))
	}

	if max(len(i.Ports), len(i.Holds.Ports)) > EndpointPortsMax {
		return errTLV
	}

	return nil
}

// addReason sets the reason of an already decoded instance.
func (e *CellEndpoint) addReason(field []byte) (err error) {
	if len(field) < 2 || len(field) > 1+EndpointReasonMax || int(field[0]) >= len(e.Instances) {
		return errTLV
	}
	e.Instances[field[0]].Reason, err = textOf(field[1:])
	return err
}

// addWait decodes the output of appendWait.
func (e *CellEndpoint) addWait(field []byte) error {
	if len(field) != waitSize || int(field[0]) >= len(e.Instances) {
		return errTLV
	}

	for n, value := range e.Instances[field[0]].waitFields() {
		*value = binary.BigEndian.Uint64(field[1+8*n:])
	}
	return nil
}
