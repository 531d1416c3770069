package workload

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"path"
	"slices"
)

// Edit records that a spec has other files than its release. Its containers get them while they run, so the instances and the
// definition are still those of the release.
type Edit struct {
	// Release is the EnvironmentDigest that the release has written.
	Release [32]byte
	// Files is the EnvironmentDigest that the edit has written. The record is void beside any other, so that code which gives
	// a spec new secrets cannot hide them from InstanceDigest.
	Files [32]byte
	// Base is the Digest of the unedited spec if the edit yields to concurrent writes, or 0. It no longer matches after a
	// later change, such as scaling, which must not yield.
	Base uint64
}

// Edited returns a copy of a stored spec with the files of another environment.
//
// An edit that yields is dropped in favour of any concurrent write. That also drops the write on which the edit builds, so it may
// yield only if every host has seen that write.
func (s *Spec) Edited(digest [32]byte, yields bool) *Spec {
	edited := s.Unedited()
	edit := Edit{Release: edited.EnvironmentDigest, Files: digest}
	if yields {
		edit.Base = edited.Digest()
	}

	edited.EnvironmentDigest, edited.Edit = digest, edit
	return edited
}

// Unedited returns a copy of the spec with the files of its release.
func (s *Spec) Unedited() *Spec {
	unedited := *s
	unedited.dropEdit()
	return &unedited
}

func (s *Spec) dropEdit() { s.EnvironmentDigest, s.Edit = s.ReleaseEnvironment(), Edit{} }

// ReleaseEnvironment returns the EnvironmentDigest that the spec has without its edit.
func (s *Spec) ReleaseEnvironment() [32]byte {
	if s.hasEditRecord() {
		return s.Edit.Release
	}
	return s.EnvironmentDigest
}

// HasEdit reports whether the spec has other files than its release.
func (s *Spec) HasEdit() bool { return s.ReleaseEnvironment() != s.EnvironmentDigest }

// HasRestoredEdit reports whether the spec comes from a backup that had an edit. A backup has only the edited files, so those
// have become the files of the release, and nothing tells which of them were edited.
func (s *Spec) HasRestoredEdit() bool { return s.RestoreID != 0 && s.hasEditRecord() && !s.HasEdit() }

// MayHaveEdit reports whether the spec's files may be newer than those of any Compose file.
func (s *Spec) MayHaveEdit() bool { return s.HasEdit() || s.HasRestoredEdit() }

// hasEditRecord is also true after an edit that has brought back the files of the release.
func (s *Spec) hasEditRecord() bool { return s.Edit != Edit{} && s.Edit.Files == s.EnvironmentDigest }

// Yields reports whether the spec was written by an edit that is dropped in favour of any concurrent write.
func (s *Spec) Yields() bool {
	return s.hasEditRecord() && s.Edit.Base != 0 && s.Edit.Base == s.Unedited().Digest()
}

// stopYielding is called for a change that a later one may undo. Edit.Base would then match again, and the later change would be
// taken for the edit.
func (s *Spec) stopYielding() { s.Edit.Base = 0 }

// DiffersOnlyInEdit reports whether two specs are equal apart from their edits. A nil spec matches none.
func DiffersOnlyInEdit(a, b *Spec) bool {
	if a == nil || b == nil || !a.hasEditRecord() && !b.hasEditRecord() {
		return false
	}
	return bytes.Equal(appendSpec(nil, a.Unedited()), appendSpec(nil, b.Unedited()))
}

// EditID tells the edits of one revision apart. It is 0 for the files of the release.
func (s *Spec) EditID() uint64 {
	if !s.HasEdit() {
		return 0
	}
	return binary.BigEndian.Uint64(s.EnvironmentDigest[:]) | 1
}

// Environments returns the digests of the environments that the spec needs.
func (s *Spec) Environments() [][32]byte {
	switch {
	case s.HasEdit():
		return [][32]byte{s.EnvironmentDigest, s.Edit.Release}
	case s.EnvironmentDigest != [32]byte{}:
		return [][32]byte{s.EnvironmentDigest}
	}
	return nil
}

func (s *Spec) encodeEdit(w *tlvWriter) {
	if s.hasEditRecord() {
		w.put(tlvEdit, binary.BigEndian.AppendUint64(s.Edit.Release[:], s.Edit.Base))
	}
}

// decodeEdit follows the decoding of EnvironmentDigest, whose record has a lower type.
func (s *Spec) decodeEdit(r *reader) {
	s.Edit = Edit{Release: [32]byte(r.take(32)), Files: s.EnvironmentDigest, Base: binary.BigEndian.Uint64(r.take(8))}
}

func (s *Spec) checkEdit(l *problems) {
	if !s.hasEditRecord() {
		return
	}

	hasFiles := s.Edit.Release != [32]byte{} && s.Edit.Files != [32]byte{}
	l.need(hasFiles && s.Runtime == RuntimeOCI, "", "invalid edit, expected a container that has files before and after it")
}

// Replace puts files in place of all that e has at or below their paths.
func (e *Environment) Replace(files []File) {
	isReplaced := map[string]bool{}
	for _, f := range files {
		isReplaced[f.Path] = true
	}

	kept := slices.DeleteFunc(slices.Clone(e.Files), func(old File) bool {
		for at := old.Path; len(at) > 1; at = path.Dir(at) {
			if isReplaced[at] {
				return true
			}
		}
		return false
	})
	e.Files = append(kept, files...)
}

// CheckEdit returns the reason why a running container cannot change from the environment of its release to e, or nil. A process
// keeps its variables, and a container its mounts.
func (e *Environment) CheckEdit(release *Environment) error {
	if !slices.Equal(e.Variables, release.Variables) || !bytes.Equal(e.Launch, release.Launch) {
		return errors.New("an edit can change only files, and no secret variables or settings")
	}

	before, after := release.mounts(), e.mounts()
	for _, f := range slices.Concat(release.Files, e.Files) {
		kind, wasMounted := before[f.Path]
		if newKind, isMounted := after[f.Path]; isMounted != wasMounted || newKind != kind {
			return fmt.Errorf("an edit cannot add or remove the mount %.200q, or change its type", f.Path)
		}
	}

	return nil
}

// mounts returns the type of each file that is in none of the environment's directories, by its path.
func (e *Environment) mounts() map[string]uint16 {
	isDirectory := map[string]bool{}
	for _, f := range e.Files {
		isDirectory[f.Path] = f.Type() == ModeDirectory
	}

	mounts := map[string]uint16{}
	for _, f := range e.Files {
		if !isDirectory[path.Dir(f.Path)] {
			mounts[f.Path] = f.Type()
		}
	}
	return mounts
}
