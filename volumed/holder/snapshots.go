package holder

import (
	"errors"
	"fmt"
	"time"

	"colloid.net/ipc/unixsock"
)

// SnapshotRequest asks a volume's owner about the snapshots in the volume's undo log.
type SnapshotRequest struct {
	Action SnapshotAction
	ID     uint64 // of the snapshot to delete, or to roll back to
	// Label and IsProtected describe the snapshot to take.
	Label       string
	IsProtected bool
}

// SnapshotAction is the kind of a SnapshotRequest.
type SnapshotAction string

// Actions on snapshots.
const (
	// ListSnapshots returns all snapshots, oldest first.
	ListSnapshots SnapshotAction = "list"
	// TakeSnapshot returns a new snapshot of the device. It lacks the data that ext4 has not written yet.
	TakeSnapshot SnapshotAction = "take"
	// DeleteSnapshot returns nothing. The space is freed in the background.
	DeleteSnapshot SnapshotAction = "delete"
	// RollBack ends the mount as a power cut would, and returns a protected snapshot of the data at that instant. The next mount
	// waits until the device has the content of the requested snapshot.
	RollBack SnapshotAction = "rollback"
)

// Snapshot describes a snapshot in an undo log.
type Snapshot struct {
	ID            uint64
	Label         string
	Time          time.Time
	IsProtected   bool // it is the last to give way on a full disk
	IsUntrusted   bool // it may have wrong data
	MayLackBlocks bool // reading it may fail
}

// SnapshotReply answers a SnapshotRequest. blockd sends a message for each snapshot, and then one with the other fields.
type SnapshotReply struct {
	Snapshots []Snapshot
	Problem   string
	// Collections counts the complete runs of the collector since blockd began to serve the mount, and Moved the bytes that the
	// collector has copied.
	Collections, Moved int64
}

// SnapshotsMax limits the snapshots in one undo log.
const SnapshotsMax = 250

// RequestSnapshots sends a request to the blockd with the given state directory. It waits for as long as the volume's writes do.
func RequestSnapshots(directory, group string, request SnapshotRequest) (SnapshotReply, error) {
	conn, err := Dial(directory)
	if err != nil {
		return SnapshotReply{}, fmt.Errorf("connect to blockd: %w", err)
	}
	defer conn.Close()

	if err := conn.Send(Report{Group: group, Snapshots: request}); err != nil {
		return SnapshotReply{}, fmt.Errorf("send a request to blockd: %w", err)
	}

	var snapshots []Snapshot
	for len(snapshots) <= SnapshotsMax {
		var reply SnapshotReply
		descriptors, err := conn.Receive(&reply)
		unixsock.Close(descriptors)

		switch {
		case err != nil:
			return SnapshotReply{}, fmt.Errorf("blockd has not answered, but may have executed the request: %w", err)
		case reply.Problem != "":
			return SnapshotReply{}, errors.New(reply.Problem)
		case len(reply.Snapshots) == 0:
			reply.Snapshots = snapshots
			return reply, nil
		}
		snapshots = append(snapshots, reply.Snapshots...)
	}

	return SnapshotReply{}, errors.New("blockd lists too many snapshots")
}

// SendSnapshots answers a SnapshotRequest.
func (c Conn) SendSnapshots(reply SnapshotReply) error {
	for _, s := range reply.Snapshots {
		if err := c.Send(SnapshotReply{Snapshots: []Snapshot{s}}); err != nil {
			return err
		}
	}

	reply.Snapshots = nil
	return c.Send(reply)
}
