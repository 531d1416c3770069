package volumed

import (
	"slices"
	"testing"

	"colloid.net/ipc/volumepb"
)

func TestAConfinedStreamReachesOnlyItsVolumes(t *testing.T) {
	own := &volumepb.Connect{Scope: &volumepb.Scope{Group: "db-0", Source: "prod-0"}}
	unheld := &volumepb.Connect{Scope: own.Scope, Restricted: true}
	list := &volumepb.Connect{Scope: &volumepb.Scope{Group: "db-0", ReadOnly: true}}

	for number := range volumepb.Operation_name {
		for _, q := range []*volumepb.Request{
			{Group: "other-0"}, {Group: "db-0"}, {Group: "db-0", Source: "other-0"}, {Group: "db-0", Source: "prod-0"},
			{Group: "db-0", Label: &volumepb.Label{}}, {Group: "db-0", Automatic: true, Stop: true},
		} {
			q.Operation = volumepb.Operation(number)
			isOwn := q.Group == "db-0"
			lists := isOwn && q.Operation == volumepb.Operation_OPERATION_HISTORY
			saves := isOwn && q.Operation == volumepb.Operation_OPERATION_SNAPSHOT && q.Label != nil
			prepares := isOwn && q.Operation == volumepb.Operation_OPERATION_PREPARE && q.Source != "other-0"
			restores := isOwn && q.Operation == volumepb.Operation_OPERATION_RESTORE && q.Source != "other-0"

			for access, want := range map[*volumepb.Connect]bool{
				own: lists || saves || prepares || restores, unheld: (lists || saves || prepares) && q.Source == "", list: lists,
			} {
				if err := checkAccess(access, q); (err == nil) != want {
					t.Errorf("%v on %v: %v", q, access, err)
				}
			}
		}
	}
}

func TestACopyGetsOnlyThePresentData(t *testing.T) {
	access := &volumepb.Connect{Scope: &volumepb.Scope{Group: "db-0", ReadOnly: true, PresentOnly: true}}
	for number := range volumepb.Operation_name {
		for _, since := range []int64{0, 1} {
			q := &volumepb.Request{Operation: volumepb.Operation(number), Group: "db-0", Automatic: true, Since: since}
			isFresh := q.Operation == volumepb.Operation_OPERATION_SNAPSHOT && since == 0
			if err := checkAccess(access, q); (err == nil) != isFresh {
				t.Errorf("%v: %v", q, err)
			}
		}
	}
}

func TestAHoldPermitsOneSnapshot(t *testing.T) {
	named, other := []byte{1}, []byte{2}
	scope := &volumepb.Scope{Group: "db-0", Source: "prod-0", Snapshot: named, Project: "staging"}
	held := &volumepb.Connect{Scope: scope, Restricted: true}

	for number := range volumepb.Operation_name {
		for q, isNamed := range map[*volumepb.Request]bool{
			{Snapshot: named, Project: "staging"}:                                           true,
			{Snapshot: named, Project: "staging", Discard: true}:                            false,
			{Snapshot: named, Project: "staging", Volume: "staging-data"}:                   false,
			{Snapshot: other, Project: "staging"}:                                           false,
			{Content: named, Project: "staging"}:                                            false,
			{Snapshot: named, Project: "other"}:                                             false,
			{Snapshot: named, Project: "staging", Directories: []string{"staging-uploads"}}: false,
		} {
			q.Operation = volumepb.Operation(number)
			q.Group = scope.Group
			q.Source = scope.Source

			isStep := slices.Contains([]volumepb.Operation{
				volumepb.Operation_OPERATION_HISTORY, volumepb.Operation_OPERATION_PREPARE, volumepb.Operation_OPERATION_RESTORE,
			}, q.Operation)
			if err := checkAccess(held, q); (err == nil) != (isNamed && isStep) {
				t.Errorf("%v: %v", q, err)
			}
		}
	}
}

func TestADeployKeyGetsNoBlocks(t *testing.T) {
	// A hold permits the restore of one snapshot, and must not admit a disk image under that snapshot's name.
	id := volumepb.SnapshotID(1)
	access := &volumepb.Connect{Restricted: true, Scope: &volumepb.Scope{Group: "db-0", Snapshot: id}}
	for _, operation := range []volumepb.Operation{
		volumepb.Operation_OPERATION_DISK, volumepb.Operation_OPERATION_RECEIVE, volumepb.Operation_OPERATION_RESTORE,
	} {
		if checkAccess(access, &volumepb.Request{Operation: operation, Group: "db-0", Snapshot: id, DiskSize: 1 << 30}) == nil {
			t.Errorf("%v is allowed", operation)
		}
	}
}

func TestOnlyAnAdminReadsABackup(t *testing.T) {
	for _, access := range []*volumepb.Connect{{Restricted: true}, {Scope: &volumepb.Scope{Group: "db-0"}}} {
		for number := range volumepb.Operation_name {
			if q := (&volumepb.Request{Operation: volumepb.Operation(number), Group: "db-0", Transfer: "any"}); checkAccess(access, q) == nil {
				t.Errorf("%v is allowed with %v", q.Operation, access)
			}
		}
	}
}

func TestASignedReadPermitsOnlyThatRead(t *testing.T) {
	access := &volumepb.Connect{Restricted: true, Readable: "signed"}
	for number := range volumepb.Operation_name {
		for _, transfer := range []string{"signed", "other"} {
			q := &volumepb.Request{Operation: volumepb.Operation(number), Group: "db-0", Transfer: transfer}
			reads := q.Operation == volumepb.Operation_OPERATION_FILES || q.Operation == volumepb.Operation_OPERATION_EXPORT
			if err := checkAccess(access, q); (err == nil) != (reads && transfer == "signed") {
				t.Errorf("%v of the %s transfer: got %v", q.Operation, transfer, err)
			}
		}
	}
}
