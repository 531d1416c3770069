package schema

import "colloid.net/meshd/mesh/wire"

// Load fields, in percent of the host. They are for display and do not affect placement.
const (
	LoadCPU    = "cpu"
	LoadMemory = "mem"
	LoadDisk   = "disk"
)

// LoadKey returns the key of one of a cell's load metrics.
func LoadKey(cell wire.CellID, field string) string {
	return PrefixHealth + cell.String() + "." + field
}

// IsLoadKey reports whether a key is one that LoadKey returns.
func IsLoadKey(name []byte) bool {
	_, field, _ := splitCell(name, PrefixHealth)
	return string(field) == LoadCPU || string(field) == LoadMemory || string(field) == LoadDisk
}

// AppendLoad encodes a percentage, clamped to 100.
func AppendLoad(dst []byte, percent uint8) []byte {
	return append(dst, valueVersion, min(percent, 100))
}

// ParseLoad is the inverse of AppendLoad.
func ParseLoad(value []byte) (percent uint8, err error) {
	if len(value) != 2 || value[0] != valueVersion || value[1] > 100 {
		return 0, errTLV
	}
	return value[1], nil
}
