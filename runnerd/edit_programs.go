package runnerd

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
)

// A container's monitor does not edit a script or a binary that is mounted by itself; see sandbox.IsProgram. This file finds out
// which of those programs have changed, so that meshd can ask for a restart.

// oldPrograms has, by path, a hash of each such program that a run still has in place of an edited one.
type oldPrograms map[string]string

// noteEdit compares the files before and after an edit.
func (f *runFiles) noteEdit(before, after []workload.File) {
	previous := map[string]workload.File{}
	for _, file := range before {
		previous[file.Path] = file
	}

	for _, file := range after {
		old, wasThere := previous[file.Path]
		_, isInDirectory := previous[path.Dir(file.Path)]
		if !wasThere || isInDirectory || file.Type() != 0 {
			continue
		}

		running, isWaiting := f.programs[file.Path]
		if !isWaiting {
			running = hashOfFile(old)
		}

		stays := isWaiting || f.isLeftAlone(old) || f.isLeftAlone(file)
		if !stays || running == hashOfFile(file) {
			delete(f.programs, file.Path)
			continue
		}

		if f.programs == nil {
			f.programs = oldPrograms{}
		}
		f.programs[file.Path] = running
	}
}

func (f *runFiles) isLeftAlone(file workload.File) bool {
	return sandbox.IsProgram(file.Content) || (!f.rewritesExecutables && file.Mode&0o111 != 0)
}

func hashOfFile(file workload.File) string {
	return fmt.Sprintf("%x %o %s", sha256.Sum256(file.Content), file.Mode, file.Owner)
}

// first returns one of the paths, or "".
func (p oldPrograms) first() string {
	if len(p) == 0 {
		return ""
	}
	return slices.Min(slices.Collect(maps.Keys(p)))
}

const oldProgramKey = "old_program"

func (p oldPrograms) save(r record.Record) {
	for _, path := range slices.Sorted(maps.Keys(p)) {
		r[oldProgramKey] = append(r[oldProgramKey], path, p[path])
	}
}

func oldProgramsIn(r record.Record) oldPrograms {
	p := oldPrograms{}
	for pair := range slices.Chunk(r[oldProgramKey], 2) {
		p[pair[0]] = pair[len(pair)-1]
	}
	return p
}
