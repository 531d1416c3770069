package volume

import (
	"errors"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
)

// Scheduled is the purpose of an automatic snapshot.
var Scheduled filereplica.Purpose

// PurposeOf returns why a client asks for a snapshot.
func PurposeOf(q *volumepb.Request) (filereplica.Purpose, error) {
	label := LabelOf(q)
	isKnown := volumepb.PrecedesNewCode(q.Reason) || q.Reason == volumepb.ReasonBeforeRestore
	switch {
	case q.Label == nil && q.Automatic:
		return Scheduled, nil
	case q.Label == nil:
		return filereplica.Purpose{Reason: volumepb.ReasonManual}, nil
	case !isKnown || label == nil:
		return Scheduled, errors.New("invalid reason or label")
	}

	return filereplica.Purpose{Reason: q.Reason, Label: label}, nil
}

// LabelOf returns the label of a request without unknown fields, or nil if it has no valid one.
func LabelOf(q *volumepb.Request) *volumepb.Label {
	id := q.Label.GetId()
	if id == "" || len(id) > filesnapshot.LabelMax {
		return nil
	}
	return &volumepb.Label{Id: id, Release: q.Label.Release, Good: q.Label.Good}
}
