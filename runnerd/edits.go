package runnerd

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/backend/oci"
)

// editRetry is the wait after a container has failed to take its files.
const editRetry = 10 * time.Second

// runFiles describes the files of an instance's present run. Its next run gets those of instance.supplied.
type runFiles struct {
	edit       uint64 // workload.Spec.EditID
	takesEdits bool   // false if an earlier version has started the run
	// rewritesExecutables is false for a run of format 3, whose monitor takes each file with an execute bit for a program.
	rewritesExecutables bool
	programs            oldPrograms
	// isInDoubt is set if an update may have been interrupted, so that the files may be those of no edit.
	isInDoubt  bool
	isUpdating bool
	failure    string // why the last edit was refused, or has not reached the run; or ""
}

// isEdit reports whether a Start command for an existing instance names other secrets and files.
func (i *instance) isEdit(m *runnerpb.Start) bool {
	spec, err := workload.Decode(m.Spec)
	return err == nil && spec.EnvironmentDigest != i.spec.EnvironmentDigest
}

// edit gives an instance the files of a Start command, if the host would start it with them.
func (s *Supervisor) edit(from *session, i *instance, m *runnerpb.Start) {
	action := "edit " + i.id.String() + " " + quoteKey(i.key)
	edited, err := s.admitEdit(i, m)
	if err == nil {
		err = i.takeFiles(edited)
	}
	if err != nil {
		i.files.failure = err.Error()
		s.audit.Denied(from.Source(), action, err.Error())
		return
	}

	s.audit.Record(from.Source(), action, fmt.Sprintf("allowed: files %x", i.spec.EnvironmentDigest[:8]))
	hadEnvironment := i.supplied != nil
	if hadEnvironment {
		i.files.noteEdit(i.supplied.Files, edited.supplied.Files)
	}
	s.write(i)

	i.supplied, i.files.failure = edited.supplied, ""
	i.lastEdit.Store(edited.supplied)
	if !hadEnvironment {
		s.resume(i)
	}
	s.updateFiles(i)
}

// admitEdit makes all checks of a start, and returns the instance that it would create. That must differ from i only in its files.
func (s *Supervisor) admitEdit(i *instance, m *runnerpb.Start) (*instance, error) {
	// After a reboot, admit lets an instance pass that the host has admitted before. That does not cover other files.
	if !s.verifier.pinned() && s.verifier.err != nil {
		return nil, s.verifier.err
	}

	edited := &instance{id: i.id, specBytes: m.Spec}
	if _, err := s.admit(edited, m); err != nil {
		return nil, err
	}

	isSame := edited.key == i.key && edited.spec.ReleaseEnvironment() == i.spec.ReleaseEnvironment()
	if !isSame || !bytes.Equal(edited.launchBytes, i.launchBytes) {
		return nil, errors.New("an edit can change only files, and no settings")
	}
	if i.supplied == nil { // a restart of runnerd has lost the variables
		return edited, nil
	}
	return edited, edited.supplied.CheckEdit(i.supplied)
}

// takeFiles puts the digest of another instance's files into the spec. All else stays as it was admitted.
func (i *instance) takeFiles(edited *instance) error {
	head, err := workload.Decode(i.specBytes)
	if err != nil {
		return err
	}

	head = head.Unedited()
	if edited.spec.HasEdit() {
		head = head.Edited(edited.spec.EnvironmentDigest, false)
	}

	encoded, err := workload.Encode(head)
	if err != nil {
		return err
	}

	spec := *i.spec // launches and health checks have the old one
	spec.EnvironmentDigest, spec.Edit = head.EnvironmentDigest, head.Edit
	i.spec, i.specBytes = &spec, encoded
	return nil
}

// updateFiles begins to bring a running container's files up to date, unless they are.
func (s *Supervisor) updateFiles(i *instance) {
	isRunning := i.phase == phaseRunning && i.spec.Runtime == workload.RuntimeOCI
	hasFiles := i.supplied != nil && len(i.supplied.Files) > 0
	isReady := isRunning && i.files.takesEdits && !i.files.isUpdating
	if !hasFiles || !isReady {
		return
	}

	edit := i.spec.EditID()
	if i.files.edit == edit && !i.files.isInDoubt {
		return
	}

	i.files.isUpdating = true
	directory, files, process := i.directory, i.supplied.Files, i.process
	saved := s.writer.Flushed()
	go func() {
		<-saved // or a restarted runnerd would bring back the files of the saved spec
		err := oci.Edit(directory, files)
		s.post(func() {
			i.files.isUpdating = false
			i.files.isInDoubt = err != nil || i.process != process // it may have reached the next run
			if s.instances[i.id] == i {
				s.updatedFiles(i, edit, err)
			}
		})
	}()
}

// updatedFiles handles the result of updateFiles.
func (s *Supervisor) updatedFiles(i *instance, edit uint64, err error) {
	i.dirty = true
	if !i.files.isInDoubt {
		i.files.edit, i.files.failure = edit, ""
		s.write(i)
	}
	if err == nil {
		s.updateFiles(i) // a further edit may have arrived
		return
	}

	if i.phase == phaseRunning && i.files.failure != err.Error() {
		slog.Warn("cannot update the files of a container", "instance", i.id, "workload", i.key, "error", err)
		i.files.failure = err.Error()
	}

	time.AfterFunc(editRetry, func() {
		s.post(func() {
			if s.instances[i.id] == i {
				s.updateFiles(i)
			}
		})
	})
}

// describeFiles adds to the report for meshd which files the instance has.
func (i *instance) describeFiles(m *runnerpb.Instance) {
	m.EditError = backend.Shorten(i.files.failure)
	switch {
	case i.phase == phaseRunning:
		m.Edit, m.TakesNoEdits = i.files.edit, !i.files.takesEdits
		m.OldProgram = backend.Shorten(i.files.programs.first())
	case i.phase == phaseLaunching && i.cancel != nil: // launchNow has chosen its files
		m.Edit = i.files.edit
	case i.spec != nil:
		m.Edit = i.spec.EditID()
	}
}
