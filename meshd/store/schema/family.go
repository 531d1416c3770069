package schema

import "colloid.net/meshd/mesh/wire"

// FamilyID identifies a family of keys within one process. It is neither stored nor sent.
type FamilyID uint8

// Key families.
const (
	FamilyUnknown FamilyID = iota
	FamilyHealth
	FamilyEndpoint
	FamilyDeny
	FamilyNetwork
	FamilyService
	FamilyWorkload
	FamilyRollout
	FamilyKV
	FamilyTrust
	FamilyJoin
	FamilyMember
	FamilyVolume
	FamilyGateway
	FamilyEdge
	FamilyCell
	FamilyAlarm
	FamilyNotified
	FamilyBackup
	FamilyProtection
	FamilyRelease
	FamilyImage
)

// Family holds the rules for the keys that share a prefix. Its functions are optional, receive the whole key name
// and, except for Describe, must not allocate.
type Family struct {
	ID     FamilyID
	Prefix string
	// Classify returns the merge rule of a key and, for SingleWriter, the cell that owns it. The default is Operator.
	Classify func(name []byte) (Category, wire.CellID)
	// Describe renders a non-empty value for "colloid get".
	Describe func(name string, value []byte) string
	// Quiet selects frequently written keys whose changes are not reported to controllers.
	Quiet func(name []byte) bool
	// Reclaim makes the owner republish its keys when a change arrives from another cell, which happens after the
	// owner's disk is restored from a backup.
	Reclaim bool
	// Signed requires a proof that the family's controller verifies. SingleWriter keys do not set it: their owner
	// always signs them.
	Signed bool
	// DeleteOnForget returns the cell whose removal by "colloid cells forget" deletes the key, or 0.
	DeleteOnForget func(name []byte) wire.CellID
}

// families does not depend on the enabled controllers, because every cell must merge a key in the same way. The
// category of a name that is in use must not change between releases.
var families = [...]Family{
	{
		ID: FamilyHealth, Prefix: PrefixHealth, Classify: classifyHealth, Describe: describeHealth,
		Quiet: isQuietHealth, Reclaim: true,
	},
	{
		ID: FamilyEndpoint, Prefix: PrefixEndpoint, Classify: classifyEndpoint, Describe: describeEndpoint,
		Reclaim: true, DeleteOnForget: endpointCell,
	},
	perCell(FamilyNetwork, PrefixNetwork, describeNetwork),
	{ID: FamilyService, Prefix: PrefixService, Classify: always(Derived), Describe: describeService},
	{
		ID: FamilyDeny, Prefix: PrefixDeny, Classify: ownedByCell(PrefixDeny), Describe: describeDenial,
		DeleteOnForget: namedCell(PrefixDeny),
	},
	{ID: FamilyWorkload, Prefix: PrefixSpread, Describe: describeWorkload},
	{ID: FamilyWorkload, Prefix: PrefixStateful, Describe: describeWorkload},
	{ID: FamilyWorkload, Prefix: PrefixWasm, Describe: describeWorkload},
	{ID: FamilyWorkload, Prefix: PrefixJob, Describe: describeWorkload},
	{ID: FamilyRollout, Prefix: PrefixRollout, Classify: classifyRollout, Describe: describeRollout},
	{ID: FamilyTrust, Prefix: PrefixTrust, Classify: always(Derived), Signed: true},
	{ID: FamilyKV, Prefix: PrefixKV, Classify: always(KV)},
	{ID: FamilyJoin, Prefix: PrefixJoin, Classify: always(Derived)},
	{ID: FamilyMember, Prefix: PrefixMember, Classify: ownedByCell(PrefixMember)},
	{ID: FamilyVolume, Prefix: PrefixVolume, Classify: classifyVolume, Reclaim: true},
	perCell(FamilyGateway, PrefixGateway, nil),
	perCell(FamilyEdge, PrefixEdge, nil),
	perCell(FamilyBackup, PrefixBackup, nil),
	{ID: FamilyCell, Prefix: PrefixCell, DeleteOnForget: namedCell(PrefixCell)},
	perCell(FamilyAlarm, PrefixAlarm, nil),
	{ID: FamilyNotified, Prefix: PrefixNotified, Classify: always(Derived)},
	{ID: FamilyProtection, Prefix: PrefixProtection, Classify: always(Derived)},
	{ID: FamilyRelease, Prefix: PrefixRelease, Classify: always(Derived)},
	perCell(FamilyImage, PrefixImage, nil),
}

var unknownFamily Family

// FamilyIDs returns every family, including FamilyUnknown.
func FamilyIDs() []FamilyID {
	ids := []FamilyID{FamilyUnknown}
	for i := range families {
		ids = append(ids, families[i].ID)
	}
	return ids
}

// FamilyOf returns the family of a key, which is FamilyUnknown if no prefix matches. It does not allocate.
func FamilyOf(name []byte) *Family {
	for i := range families {
		if hasPrefix(name, families[i].Prefix) {
			return &families[i]
		}
	}
	return &unknownFamily
}

func (f *Family) classify(name []byte) (Category, wire.CellID) {
	if f.Classify == nil {
		return Operator, 0
	}
	return f.Classify(name)
}

// CategoryOf returns the merge rule of a key. Unknown and malformed names are operator keys, so their conflicts are
// never resolved silently. It does not allocate.
func CategoryOf(name []byte) Category {
	category, _ := FamilyOf(name).classify(name)
	return category
}

// Fits reports whether a key may have a value of this size. Only the families whose values grow with a workload's
// spec, and the capacity of a cell, may exceed wire.ValueMax.
func Fits(name, value []byte) bool {
	if len(value) <= wire.ValueMax {
		return true
	}

	switch FamilyOf(name).ID {
	case FamilyWorkload, FamilyRollout, FamilyTrust, FamilyEndpoint:
		return len(value) <= wire.LargeValueMax
	case FamilyHealth:
		_, field, _ := splitCell(name, PrefixHealth)
		return string(field) == fieldCapacity && len(value) <= wire.LargeValueMax
	}

	return false
}

// WriterOf returns the only cell that may write a SingleWriter key. It returns false for all other keys.
func WriterOf(name []byte) (wire.CellID, bool) {
	category, owner := FamilyOf(name).classify(name)
	return owner, category == SingleWriter
}

// RequiresSignature reports whether unsigned records of a key are forgeries.
func RequiresSignature(name []byte) bool {
	family := FamilyOf(name)
	category, _ := family.classify(name)
	return family.Signed || category == SingleWriter
}

// NamesWriter reports whether the dots of a key's entries show who wrote them. Those of a status are computed, and an
// operator's statement can be written by any cell.
func NamesWriter(name []byte) bool {
	family := FamilyOf(name)
	category, _ := family.classify(name)
	return !family.Signed && category != Status
}

// ReclaimedBy reports whether cell must republish its keys after another cell changed this one.
func ReclaimedBy(name []byte, cell wire.CellID) bool {
	owner, _ := WriterOf(name)
	return owner == cell && FamilyOf(name).Reclaim
}

// perCell returns a family of self-owned keys named "<prefix><cell>.<name>" that are deleted with their cell.
func perCell(id FamilyID, prefix string, describe func(string, []byte) string) Family {
	return Family{
		ID: id, Prefix: prefix, Classify: ownedByCell(prefix), Describe: describe,
		Reclaim: true, DeleteOnForget: namedCell(prefix),
	}
}

func always(category Category) func([]byte) (Category, wire.CellID) {
	return func([]byte) (Category, wire.CellID) { return category, 0 }
}

func namedCell(prefix string) func([]byte) wire.CellID {
	return func(name []byte) wire.CellID {
		cell, _, _ := splitCell(name, prefix)
		return cell
	}
}

func ownedByCell(prefix string) func([]byte) (Category, wire.CellID) {
	return func(name []byte) (Category, wire.CellID) {
		cell, _, ok := splitCell(name, prefix)
		return ifWellFormed(ok, SingleWriter, cell)
	}
}

func ifWellFormed(ok bool, category Category, owner wire.CellID) (Category, wire.CellID) {
	if !ok {
		return Operator, 0
	}
	return category, owner
}

func classifyHealth(name []byte) (Category, wire.CellID) {
	cell, field, ok := splitCell(name, PrefixHealth)
	if string(field) == fieldStatus {
		return Status, 0
	}
	return ifWellFormed(ok, SingleWriter, cell)
}

// isQuietHealth selects the fields that have no bearing on membership or placement, such as the load.
func isQuietHealth(name []byte) bool {
	_, field, _ := splitCell(name, PrefixHealth)
	switch string(field) {
	case fieldStatus, fieldContact, fieldCapacity, fieldRoot:
		return false
	}
	return true
}

func endpointCell(name []byte) wire.CellID {
	cell, _, _, _ := splitEndpoint(name)
	return cell
}

func classifyEndpoint(name []byte) (Category, wire.CellID) {
	cell := endpointCell(name)
	return ifWellFormed(cell != 0, SingleWriter, cell)
}

func classifyRollout(name []byte) (Category, wire.CellID) {
	_, _, ok := splitRollout(name)
	return ifWellFormed(ok, Derived, 0)
}

// classifyVolume classifies volume.<group>.<kind>.<ID>. For a removal, a loss and its acknowledgment, the ID only has
// the form of a cell ID, and no cell owns the key. The other kinds are reports by the cell that the ID names. Only a
// report is checked for a missing group.
func classifyVolume(name []byte) (Category, wire.CellID) {
	for _, kind := range [...]string{".rm.", ".loss.", ".ack."} {
		if _, _, found := cutLastCell(name, kind); found {
			return Derived, 0
		}
	}

	volume, cell, ok := cutLastCell(name[len(PrefixVolume):], ".rep.")
	if !ok {
		volume, cell, ok = cutLastCell(name[len(PrefixVolume):], ".sync.")
	}
	if !ok {
		volume, cell, ok = cutLastCell(name[len(PrefixVolume):], ".dir.")
	}

	return ifWellFormed(ok && len(volume) > 0, SingleWriter, cell)
}
