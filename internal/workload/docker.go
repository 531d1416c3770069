package workload

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// Reservation is the capacity that placement sets aside for one instance.
type Reservation struct {
	CPUMillicores uint32
	MemoryMiB     uint32
}

// Reserved returns what an instance reserves: Reserve or, by default and unless DockerCompatible is set, its limits.
func (s *Spec) Reserved() Reservation {
	if s.DockerCompatible {
		return s.Reserve
	}

	return Reservation{
		CPUMillicores: cmp.Or(s.Reserve.CPUMillicores, s.CPUMillicores),
		MemoryMiB:     cmp.Or(s.Reserve.MemoryMiB, s.MemoryMiB),
	}
}

// KeepsFiles reports whether a cell keeps the files of a replica between its runs: the writable layer until LayerDigest
// changes, and the AnonymousVolumes until the workload is deleted.
func (s *Spec) KeepsFiles() bool { return s.DockerCompatible && !s.Job }

// FilesDigest identifies the owner of the files that cells keep for the workload stored under key.
func (s *Spec) FilesDigest(key string) [32]byte {
	_, name, _ := strings.Cut(key, ".")
	return sha256.Sum256(fmt.Appendf(nil, "colloid v1 kept files %s %d", name, s.Incarnation))
}

// LayerDigest is like InstanceDigest, but neither `colloid restart` nor a restore changes it.
func (s *Spec) LayerDigest() uint64 {
	container := *s
	container.Generation = 0
	container.RestoreID = 0
	return container.InstanceDigest()
}

// AnonymousVolumes returns the ImageVolumes that are not on a volume or tmpfs of the workload, and so stay on one host.
func (s *Spec) AnonymousVolumes() []string {
	return slices.DeleteFunc(slices.Clone(s.ImageVolumes), s.Mounts)
}

// SharesFilesWith reports whether two revisions of a workload use the same kept files, and so cannot run side by side.
// Either spec may be the head that Split returns.
func (s *Spec) SharesFilesWith(other *Spec) bool {
	if !s.KeepsFiles() || !other.KeepsFiles() || s.Incarnation != other.Incarnation {
		return false
	}

	shareVolumes := len(s.AnonymousVolumes()) > 0 && len(other.AnonymousVolumes()) > 0
	return shareVolumes || s.LayerDigest() == other.LayerDigest()
}

// DefaultHostname returns the host name of a container that sets none, such as "web-0-0ed8834c", which ends in a prefix
// of the cell's ID. A replica with volumes is just "db-0" on every cell, because programs such as RabbitMQ store their
// data under the host name.
func (s *Spec) DefaultHostname(key string, slot uint16, cell uint64) string {
	const stemMax = 63 - len("-65535-0ed8834c") // 63 is the longest label of a domain name

	// runnerd does not trust the key to be valid.
	stem := strings.Map(func(r rune) rune {
		if ValidName(string(r)) {
			return r
		}
		return '-'
	}, strings.ToLower(key[strings.IndexByte(key, '.')+1:]))

	name := fmt.Sprintf("%.*s-%d", stemMax, stem, slot)
	if len(s.Volumes) > 0 {
		return name
	}

	return fmt.Sprintf("%s-%08x", name, cell>>32)
}

func readDockerCompatible(r *blockReader, s *syntax.Statement) {
	r.spec.DockerCompatible = r.boolean(s.Arguments[0])
}

func readImageVolumes(r *blockReader, s *syntax.Statement) { r.spec.ImageVolumes = texts(s.Arguments) }

func readReservedCPU(r *blockReader, s *syntax.Statement) {
	r.spec.Reserve.CPUMillicores = r.millicores(s.Arguments[0])
}

func readReservedMemory(r *blockReader, s *syntax.Statement) {
	r.spec.Reserve.MemoryMiB = r.mebibytes(s.Arguments[0])
}

func (s *Spec) checkDockerCompatible(l *problems) {
	l.need(!s.DockerCompatible || s.Runtime == RuntimeOCI, "docker_compatible",
		"this key applies only to containers; remove it or use image")

	const key = "image_volumes"
	l.need(len(s.ImageVolumes) == 0 || s.KeepsFiles(), key, "only a service with docker_compatible keeps them; remove this setting")
	l.need(len(s.ImageVolumes) <= VolumesMax, key, "%d paths, expected at most %d", len(s.ImageVolumes), VolumesMax)
	for _, path := range s.ImageVolumes {
		l.need(ValidFilePath(path), key, "invalid path %q, expected a clean absolute path outside /proc, /sys and /dev", path)
	}
}

func (s *Spec) checkReservation(l *problems) {
	cpu := cmp.Or(s.CPUMillicores, CPUMillicoresMax)
	l.need(s.Reserve.CPUMillicores <= cpu, "reserve_cpu", "%d millicores, expected at most the limit of %d", s.Reserve.CPUMillicores, cpu)

	memory := cmp.Or(s.MemoryMiB, MemoryMiBMax)
	l.need(s.Reserve.MemoryMiB <= memory, "reserve_mem", "%d mb, expected at most the limit of %d", s.Reserve.MemoryMiB, memory)
}

// RootManagesFiles reports whether the container's root has the capabilities to replace any user's files and keep their owners.
func (c *Container) RootManagesFiles() bool {
	isDropped := func(name string) bool {
		return (slices.Contains(c.CapDrop, name) || slices.Contains(c.CapDrop, "ALL")) && !slices.Contains(c.CapAdd, name)
	}
	return !slices.ContainsFunc([]string{"CHOWN", "DAC_OVERRIDE", "FOWNER"}, isDropped)
}
