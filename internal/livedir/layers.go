package livedir

import (
	"path"
	"slices"
	"strings"

	"colloid.net/internal/hostaccess"
)

// Layer is the topmost of the layers at a path.
type Layer int

// Layers.
const (
	Bare    Layer = iota // nothing is mounted on the path
	Guard                // the directory is mounted on itself
	Volume               // a part of an ext4 file system is mounted on a guard
	Foreign              // something else is mounted
)

// LayerAt returns the topmost layer at a path, and its mount. It reads only the table, so no stalled file system can block it.
func LayerAt(table hostaccess.Mounts, name string) (Layer, hostaccess.Mount) {
	top := table.Of(name)
	if top.Point != name {
		return Bare, hostaccess.Mount{}
	}
	return layerOf(table, top), top
}

func layerOf(table hostaccess.Mounts, m hostaccess.Mount) Layer {
	at := slices.IndexFunc(table, func(parent hostaccess.Mount) bool { return parent.ID == m.Parent && parent.ID != m.ID })
	if at < 0 || !m.IsIDMapped {
		return Foreign
	}

	parent := table[at]
	isStacked := parent.Point == m.Point
	isOnItself := parent.Device == m.Device && m.Root == path.Join(parent.Root, strings.TrimPrefix(m.Point, parent.Point))
	isPartOfExt4 := m.Type == "ext4" && m.Root != "/"

	switch {
	case isOnItself && !isStacked:
		return Guard
	case isPartOfExt4 && isStacked && layerOf(table, parent) == Guard:
		return Volume
	}
	return Foreign
}

// Volumes returns the mounts that lie on guards. They follow a project's directory when that is renamed.
func Volumes(table hostaccess.Mounts) hostaccess.Mounts {
	return slices.DeleteFunc(slices.Clone(table), func(m hostaccess.Mount) bool { return !m.IsIDMapped || layerOf(table, m) != Volume })
}

// WithoutVolumes returns a table in which each live directory has only its guard.
func WithoutVolumes(table hostaccess.Mounts) hostaccess.Mounts {
	volumes := Volumes(table)
	return slices.DeleteFunc(slices.Clone(table), func(m hostaccess.Mount) bool { return slices.Contains(volumes, m) })
}

// Near returns the path of a guard or a stub at, above or below a path, or "". That need not be on the host's list, because a
// project's directory may have been renamed. Without its guard, only a stub at the path itself is found.
func Near(table hostaccess.Mounts, name string) string {
	for _, m := range table {
		if m.IsIDMapped && Overlap(m.Point, name) && layerOf(table, m) == Guard {
			return m.Point
		}
	}
	if IsStub(name) {
		return name
	}
	return ""
}

// Step is a change to the mounts of a live directory.
type Step int

// Steps.
const (
	Done         Step = iota
	MountGuard        // on the stub
	MountVolume       // on the guard
	RemoveVolume      // and so uncover the guard
	Obstructed        // only an operator may remove the topmost mount
)

// NextStep returns the step that brings a directory nearer to showing its volume. device is that of the volume's mounted file system,
// or "" if the directory must refuse everyone.
//
// No step ever uncovers the stub, so a process that opens the path gets the current data or an error.
func (d Directory) NextStep(table hostaccess.Mounts, device string) Step {
	switch layer, top := LayerAt(table, d.Path); {
	case layer == Bare:
		return MountGuard
	case layer == Foreign:
		return Obstructed
	case layer == Guard && device != "":
		return MountVolume
	case layer == Volume && (top.Device != device || top.Root != "/"+d.Volume):
		return RemoveVolume
	}
	return Done
}
