package volumed

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/volume"
)

var destructive = []volumepb.Operation{
	volumepb.Operation_OPERATION_RESTORE, volumepb.Operation_OPERATION_IMPORT, volumepb.Operation_OPERATION_DISCARD,
	volumepb.Operation_OPERATION_PASS, volumepb.Operation_OPERATION_UNFILL, volumepb.Operation_OPERATION_DELETE,
	volumepb.Operation_OPERATION_REPAIR, volumepb.Operation_OPERATION_RECEIVE, volumepb.Operation_OPERATION_CANCEL,
}

// isScheduledBackup reports whether a request asks for the snapshot of a scheduled backup, and for nothing more. Any member
// can send one, so it must neither stop the volume's users nor keep a snapshot as a manual or labelled one.
func isScheduledBackup(q *volumepb.Request) bool {
	isForBackup := q.Operation == volumepb.Operation_OPERATION_SNAPSHOT && q.Since != 0 && q.Destination != 0
	isPlain := q.Automatic && q.Label == nil && !q.Stop
	return isForBackup && isPlain
}

// isSignedRead reports whether a request only reads the backup that an admin has named for the stream.
func isSignedRead(access *volumepb.Connect, q *volumepb.Request) bool {
	return volume.ReadsFiles(q) && q.Transfer == access.Readable
}

// isRestricted reports whether a stream may not overwrite a volume with the snapshot of a request.
func isRestricted(access *volumepb.Connect, q *volumepb.Request) bool {
	permitted := access.Scope.GetSnapshot()
	namesPermitted := len(permitted) > 0 && bytes.Equal(q.Snapshot, permitted)
	isUnaltered := q.Project == access.Scope.GetProject() && slices.Equal(q.Directories, access.Scope.GetDirectories())
	isPlain := !q.Discard && !q.IsNew && q.Volume == "" && q.DiskSize == 0
	isPermitted := namesPermitted && isUnaltered && isPlain
	return access.Restricted && !isPermitted
}

// checkAccess returns the reason why a stream may not make a request.
func checkAccess(access *volumepb.Connect, q *volumepb.Request) error {
	isConfined := access.Restricted || access.Scope != nil
	if q.Transfer != "" && isConfined && !isSignedRead(access, q) {
		return errors.New("reading a backup needs an admin's signature")
	}
	if isRestricted(access, q) && (slices.Contains(destructive, q.Operation) || q.Source != "") {
		return errors.New("overwriting a volume needs an admin's signature")
	}

	scope := access.Scope
	if scope == nil {
		return nil
	}

	var isAllowed bool
	switch q.Operation {
	case volumepb.Operation_OPERATION_HISTORY:
		isAllowed = !q.Usage && !scope.PresentOnly
	case volumepb.Operation_OPERATION_SNAPSHOT:
		// One who may only copy a volume can ask for a fresh snapshot, but cannot label it, move the volume or stop its users.
		isAutomatic := q.Automatic && q.Label == nil
		isOwn := q.Label != nil && !scope.ReadOnly
		isPlain := q.Destination == 0 && !q.Stop
		mayBeEarlier := q.Since != 0 && scope.PresentOnly
		isAllowed = isPlain && !mayBeEarlier && (isAutomatic || isOwn)
	case volumepb.Operation_OPERATION_PREPARE, volumepb.Operation_OPERATION_RESTORE:
		// With any other source, the holder could read that volume by restoring it into its own.
		isAllowed = !scope.ReadOnly && q.DiskSize == 0 && !q.IsNew && (q.Source == "" || q.Source == scope.Source)
	}

	if !isAllowed || q.Group != scope.Group {
		return fmt.Errorf("the stream is only for the snapshots of volume %.80s", scope.Group)
	}
	return nil
}
