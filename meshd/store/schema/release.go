package schema

import (
	"encoding/base32"

	"colloid.net/meshd/mesh/wire"
)

const (
	// PrefixRelease begins release.<project>.<ID>, which names the body that describes a release.
	PrefixRelease = "release."
	// PrefixImage begins image.<cell>.<SHA-256>, which says that the cell has a complete copy of a pushed image, or how far
	// it has got with one.
	PrefixImage = "image."
)

// ReleaseKey returns the key of a release.
func ReleaseKey(project, id string) string { return PrefixRelease + project + "." + id }

// PortsKey returns the key with the answers of a workload's ports. Older versions merge it like a release, and otherwise ignore it.
func PortsKey(workload string) string { return PrefixRelease + workload + ".ports" }

const suffixUpdates = ".updates"

// UpdatesKey returns the key with a project's api.UpdateNote. Older versions ignore it like PortsKey.
func UpdatesKey(project string) string { return PrefixRelease + project + suffixUpdates }

// SplitUpdates is the inverse of UpdatesKey.
func SplitUpdates(name string) (project string, ok bool) {
	project, rest, ok := cutDot(name, PrefixRelease)
	return project, ok && rest == suffixUpdates[1:]
}

// SplitRelease is the inverse of ReleaseKey.
func SplitRelease(name string) (project, id string, ok bool) {
	project, id, ok = cutDot(name, PrefixRelease)
	return project, id, ok && isHex(id)
}

// imageEncoding writes a digest in a key. In hexadecimal it would be longer than WorkloadNameMax.
var imageEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// ImageKey returns the key of a cell's copy of a pushed image.
func ImageKey(cell wire.CellID, image [32]byte) string {
	return PrefixImage + cell.String() + "." + imageEncoding.EncodeToString(image[:])
}

// SplitImage is the inverse of ImageKey.
func SplitImage(name string) (cell wire.CellID, image [32]byte, ok bool) {
	cell, digits, ok := splitCell(name, PrefixImage)
	raw, _ := imageEncoding.DecodeString(digits)
	copy(image[:], raw)
	return cell, image, ok && name == ImageKey(cell, image)
}
