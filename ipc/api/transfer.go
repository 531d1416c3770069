package api

import (
	"crypto/sha256"
	"fmt"
)

// BackupTransfer begins the name of the stream on which volumed reads a volume from a backup unit. The argument of the request is
// a [Transfer].
//
// For a volume with a DiskSize, the reply is a stream of package blocks, and volumed answers its offers. Otherwise the reply has
// the archive and the differences that lead to the volume's state, as volumepb.Delta records.
const BackupTransfer = "transfer."

// Transfer describes the way of one volume's data from a backup to a host. Where changes are signed, the cells at both ends
// require an admin's signature of it.
type Transfer struct {
	Unit, Owner    uint64 // the cells that send and receive the data
	Backup         string // its ID
	Source, Target string // the volume in the backup, and the volume that gets the data
	// Salvage is set if a disk image may lack the data that a repair of the repository has removed.
	Salvage bool
	// Reader is the cell that may list and export the files, or 0 if they are for a restore.
	Reader uint64
}

const transferFormat = "volume %s of backup %s from %016x to volume %s on %016x salvage=%t reader=%x"

// String returns the form that is signed and sent.
func (t Transfer) String() string {
	return fmt.Sprintf(transferFormat, t.Source, t.Backup, t.Unit, t.Target, t.Owner, t.Salvage, t.Reader)
}

// ParseTransfer reverses [Transfer.String].
func ParseTransfer(text string) (Transfer, error) {
	var t Transfer
	_, err := fmt.Sscanf(text, transferFormat, &t.Source, &t.Backup, &t.Unit, &t.Target, &t.Owner, &t.Salvage, &t.Reader)
	if err != nil || t.String() != text {
		return Transfer{}, fmt.Errorf("the transfer %.200q is malformed", text)
	}
	return t, nil
}

// StreamName returns the name of the transfer's stream. meshd sees only that name, which is too short for all fields.
func (t Transfer) StreamName() string {
	return fmt.Sprintf("%s%x", BackupTransfer, sha256.Sum256([]byte(t.String())))
}
