package lifecycle

import (
	"cmp"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
)

// A server that is started from the image of a cluster's only host gets a new identity, and knows one other member: the original.
// Silence does not show that the original is gone, because the copy may be a test in another network. Running the same jobs and
// writing to the same backups would then do harm. So the copy waits until an operator has it forget the original.

// Original returns the only other member if this cell is a copy of that one and waits for an operator. Otherwise it returns 0.
func (l *Lifecycle) Original() wire.CellID {
	hasSavedState := l.boot.hadSnapshot && !l.boot.joined && l.pendingJoin == nil
	if l.boot.authoritative || !hasSavedState {
		return 0
	}

	wasMember := l.host.Record(l.config.Self).Status != nil
	if wasMember || l.members.Len() != 1 {
		return 0
	}

	for _, id := range l.host.CellIDs() {
		if id != l.config.Self && l.host.Record(id).isMember() {
			return id
		}
	}
	return 0
}

// GiveUpOn ends the boot if an operator wants to forget the cell of which this one is a copy.
func (l *Lifecycle) GiveUpOn(id wire.CellID) {
	if id != 0 && id == l.Original() {
		l.becomeAuthoritative("an operator has confirmed that the host of which this is a copy is off for good")
	}
}

// CopyAlarm describes a cell that has an Original.
func (l *Lifecycle) CopyAlarm() api.Alarm {
	original := cmp.Or(l.host.Record(l.Original()).Contact.Hostname, l.Original().String())
	return api.AlarmCellCopied.Critical(
		"this server was started from a disk image of "+original+", the cluster's only host, so it runs and backs up nothing",
		"If the original is off for good, run `"+cmdline.Format("colloid cells replace %s NEW-HOST", original)+
			"` on your machine, with this server's SSH address for NEW-HOST.")
}
