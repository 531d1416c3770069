package workload

// TLV record types. Records (type 1, uvarint length, value) follow the fixed part of an encoded spec in ascending
// order. A decoder may skip an unknown type unless tlvCritical is set. Recorded specs have 19 and 21 to 24 as unknown
// types, so those must stay unused.
const (
	tlvReplicationFactor = 1  // u8
	tlvImageDigest       = 2  // SHA-256
	tlvVIPOptions        = 3  // per VIP: bits 0-1 mode, 2-3 path, 4 UDP
	tlvPortProtocols     = 4  // bitmap, lowest bit first, 1 = UDP
	tlvArgument          = 5  // repeated, one per argument
	tlvEnvironmentDigest = 6  // SHA-256 of the value of env.<workload>
	tlvHealth            = 7  // kind 1, port 2, interval 4, timeout 4, failures 1, then path or words
	tlvUpdate            = 8  // unavailable 1, ready seconds 2, flags 1 (bit 0 rollback), deadline seconds 2 unless 0
	tlvFailover          = 9  // u8
	tlvArchitecture      = 10 // text
	tlvCPU               = 11 // millicores 4, when the fixed field is too small and holds 65535
	tlvStopGrace         = 12 // seconds 2
	tlvUser              = 13 // text
	tlvLimits            = 14 // pids 4, disk MiB 4
	tlvPriority          = 15 // i8
	tlvAccepted          = 16 // names, with a space between them
	tlvMovedImage        = 17 // two SHA-256: in the cluster, and in the registry
	tlvEdition           = 18 // u8
	tlvEdit              = 20 // the SHA-256 of the release's environment, and Edit.Base 8
	tlvMayBeTask         = 26 // no value
	tlvMarks             = 27 // source 1, deadline seconds 2, each failed image: SHA-256, settings 8, in rehearsal 1

	tlvCritical = 0x80

	tlvCommand      = 0x81 // repeated, one per word
	tlvConstraint   = 0x82 // repeated: negate 1, label uvarint length, label, value
	tlvReadOnlyRoot = 0x83 // no value
	tlvEnvironment  = 0x84 // repeated, one NAME=value each
	tlvRestart      = 0x85 // u8
	tlvVIPTargets   = 0x86 // per VIP: port 2
	tlvNetwork      = 0x87 // repeated, one name each
	tlvAlias        = 0x88 // repeated: name uvarint length, name, network
)

// tlvKnown reports whether this version understands the record type.
func tlvKnown(kind byte) bool {
	between := func(first, last byte) bool { return first <= kind && kind <= last }
	isInformative := between(tlvReplicationFactor, tlvEdition) || kind == tlvEdit || between(tlvMayBeTask, tlvMarks)
	return isInformative || between(tlvCommand, tlvAlias) || codecOf(kind) != nil
}

// tlvRepeats reports whether a known type may occur more than once.
func tlvRepeats(kind byte) bool {
	switch kind {
	case tlvArgument, tlvCommand, tlvConstraint, tlvEnvironment, tlvNetwork, tlvAlias:
		return true
	}
	return codecOf(kind) != nil
}

// Bits of the flags byte. Bit 1 is redundant: it is set if the spec has VIPs.
const (
	flagStateful      = 1 << 0
	flagRequiresVIP   = 1 << 1
	flagDeterministic = 1 << 2
	flagNoFailover    = 1 << 3
	flagOversubscribe = 1 << 4
	flagMemoryUnits   = 1 << 5 // the memory field counts units of 16 MiB
)

// memoryUnitMiB is the unit of the memory field when flagMemoryUnits is set.
const memoryUnitMiB = 16
