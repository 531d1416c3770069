package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
)

// Total limits all instances together.
type Total struct {
	MemoryMiB uint32
	PIDs      uint32
}

// SetTotal sets the limits of the instances' parent cgroup. If they use more memory already, cgroup v2 kills some of
// them, and cgroup v1 returns an error. Controllers that are missing are skipped. m may be nil.
func (m *Manager) SetTotal(total Total) error {
	if m == nil {
		return nil
	}
	m.total.Store(&total)
	return m.applyTotal()
}

func (m *Manager) applyTotal() error {
	total := m.total.Load()
	if total == nil {
		return nil
	}

	set := func(controller, file, legacyFile string, value uint64) error {
		parent, isLegacy := m.parentFor(controller)
		if parent == "" {
			return nil
		}
		if isLegacy {
			file = legacyFile
		}

		err := write(filepath.Join(parent, file), strconv.FormatUint(value, 10))
		// Another runnerd that shares an empty parent removes it when it exits. Create makes it again, and limits it.
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENODEV) {
			return fmt.Errorf("cgroup: set %s of all instances to %d: %w", file, value, err)
		}

		return nil
	}

	return errors.Join(
		set("memory", "memory.max", "memory.limit_in_bytes", uint64(total.MemoryMiB)<<20),
		set("pids", "pids.max", "pids.max", uint64(total.PIDs)),
	)
}

// parentFor returns the parent of the instance cgroups in the hierarchy that has a controller, or "".
func (m *Manager) parentFor(controller string) (parent string, isLegacy bool) {
	if slices.Contains(m.controllers, controller) {
		return m.parent, false
	}

	for _, l := range m.legacy {
		if l.controller == controller {
			return l.parent, true
		}
	}

	return "", false
}

// OuterMemoryMiB returns the lowest memory limit of the cgroups above the instances' parent, as when runnerd itself is
// in a container. It returns math.MaxUint32 if there is none. m may be nil.
func (m *Manager) OuterMemoryMiB() uint32 {
	lowest := uint64(math.MaxUint32)
	if m == nil {
		return uint32(lowest)
	}

	directory, _ := m.parentFor("memory")
	for directory != filepath.Dir(directory) {
		directory = filepath.Dir(directory)
		for _, file := range []string{"memory.max", "memory.limit_in_bytes"} {
			if bytes, found := number(filepath.Join(directory, file)); found {
				lowest = min(lowest, bytes>>20)
			}
		}
	}

	return uint32(lowest)
}

// number reads a control file that holds one number.
func number(path string) (uint64, bool) {
	fields := words(path)
	if len(fields) != 1 {
		return 0, false
	}
	n, err := strconv.ParseUint(fields[0], 10, 64)
	return n, err == nil
}

// Hits tells which limits the processes of a cgroup have run into.
type Hits struct {
	OOMKills uint32
	// OwnMemory is set if the cgroup has reached its own memory limit. Otherwise the kills had another cause.
	OwnMemory bool
	// Forks counts the processes and threads that could not be created.
	Forks uint64
	// OwnPIDs is false if the cgroup is known never to have reached its own process limit.
	OwnPIDs bool
}

// Hits reads the cgroup's counters.
func (g Group) Hits() Hits {
	hits := Hits{OOMKills: g.OOMKills()}
	for _, path := range g {
		if n, found := counter(filepath.Join(path, "pids.events"), "max"); found && n > 0 {
			limit, _ := number(filepath.Join(path, "pids.max"))
			peak, hasPeak := number(filepath.Join(path, "pids.peak")) // since Linux 6.1
			hits.Forks = n
			hits.OwnPIDs = !hasPeak || peak >= limit
		}

		if hits.OOMKills > 0 && reachedOwnMemory(path) {
			hits.OwnMemory = true
		}
	}

	return hits
}

func reachedOwnMemory(path string) bool {
	if n, found := counter(filepath.Join(path, "memory.events"), "oom"); found {
		return n > 0
	}
	// cgroup v1 does not count that. The kernel charges memory in batches, so the peak can stay just below the limit.
	const batch = 1 << 20
	limit, hasLimit := number(filepath.Join(path, "memory.limit_in_bytes"))
	peak, _ := number(filepath.Join(path, "memory.max_usage_in_bytes"))
	return hasLimit && peak+batch >= limit
}
