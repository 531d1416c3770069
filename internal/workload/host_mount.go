package workload

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// HostMount gives a container a directory or a file of its host, which Colloid neither replicates nor backs up.
//
// Either Host or Share says where the files are, and host policy must grant Path to the workload's project. The paths of
// [IsPublicPath] need none of that.
type HostMount struct {
	Path   string // on the host
	Target string // in the container
	Host   string // the name of the only host that has the files
	Share  string // the directory, at or above Path, where several hosts mount the same file system

	ReadOnly bool
	NoCreate bool // a missing Path is not created as a directory

	// Cell is the ID that Host had when the path was first applied, or 0. It is not part of the configuration text.
	Cell uint64
}

// IsOfEarlierHost reports whether the files were on another installation of the host than the one with this cell ID.
func (m HostMount) IsOfEarlierHost(cell uint64) bool { return m.Cell != 0 && m.Cell != cell }

// Limits of host mounts.
const (
	HostMountsMax  = 128
	ShareLengthMax = 255 // bytes
)

const hostMountUsage = "/HOST-PATH /PATH [host=HOST|share=/MOUNT-POINT] [read_only=true] [create=false]"

// IsWithin reports whether a clean absolute path is a directory or lies below it.
func IsWithin(path, directory string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(directory, "/")+"/")
}

// IsPublicPath reports whether every container may read a path of its host: the time zones and the trusted certificates.
func IsPublicPath(path string) bool {
	files := []string{"/etc/localtime", "/etc/timezone", "/etc/ssl/certs/ca-certificates.crt"}
	return slices.Contains(files, path) || IsWithin(path, "/usr/share/zoneinfo")
}

var systemDirectories = strings.Fields(`/bin /boot /dev /efi /etc /lib /lib32 /lib64 /libx32 /nix /proc /run /sbin /snap /sys
	/usr /root/.ssh /var/lib/colloid /var/lock /var/log/colloid /var/run /var/spool`)

// IsSystemPath reports whether a path is, contains or lies inside a directory of the operating system or of Colloid.
func IsSystemPath(path string) bool {
	return slices.ContainsFunc(systemDirectories, func(system string) bool { return IsWithin(path, system) || IsWithin(system, path) })
}

// ValidHostPath reports whether host policy could grant a path.
func ValidHostPath(path string) bool { return validPath(path) && !IsSystemPath(path) }

// ValidShare reports whether a path can be the mount point of a share.
func ValidShare(path string) bool { return ValidHostPath(path) && len(path) <= ShareLengthMax }

// DataMounts returns the host mounts other than those of public paths.
func (s *Spec) DataMounts() []HostMount {
	return slices.DeleteFunc(slices.Clone(s.HostMounts), func(m HostMount) bool { return IsPublicPath(m.Path) })
}

// IsTiedToHost reports whether the workload mounts files that only one host has.
func (s *Spec) IsTiedToHost() bool {
	return slices.ContainsFunc(s.HostMounts, func(m HostMount) bool { return m.Host != "" })
}

// Unreplicated returns the host paths to which the workload may write.
func (s *Spec) Unreplicated() []string {
	var paths []string
	for _, m := range s.HostMounts {
		if !m.ReadOnly {
			paths = append(paths, m.Path)
		}
	}
	return paths
}

func readHostMount(r *blockReader, s *syntax.Statement) {
	m := HostMount{Path: s.Arguments[0].Text, Target: s.Arguments[1].Text}
	r.options(s.Arguments[2:], hostMountUsage, func(name string, value syntax.Word) bool {
		switch name {
		case "host":
			m.Host = value.Text
		case "share":
			m.Share = value.Text
		case "read_only":
			m.ReadOnly = r.boolean(value)
		case "create":
			m.NoCreate = !r.boolean(value)
		default:
			return false
		}
		return true
	})

	r.place(s)
	r.spec.HostMounts = append(r.spec.HostMounts, m)
}

func (m HostMount) words() []string {
	words := []string{m.Path, m.Target}
	if m.Host != "" {
		words = append(words, "host="+m.Host)
	}
	if m.Share != "" {
		words = append(words, "share="+m.Share)
	}
	if m.ReadOnly {
		words = append(words, "read_only=true")
	}
	if m.NoCreate {
		words = append(words, "create=false")
	}

	return quoteAll(words)
}

func (s *Spec) checkHostMounts(l *problems) {
	if len(s.HostMounts) > HostMountsMax {
		l.add("mount", HostMountsMax, "%d mounts, expected at most %d", len(s.HostMounts), HostMountsMax)
		return
	}

	var targets []string
	for _, v := range s.Volumes {
		targets = append(targets, v.MountPath)
	}
	for _, t := range s.Container.Tmpfs {
		targets = append(targets, t.Path)
	}

	var host string
	for i, m := range s.HostMounts {
		host = cmp.Or(host, m.Host)
		switch err := s.checkHostMount(m); {
		case err != nil:
			l.add("mount", i, "%v", err)
		case slices.Contains(targets, m.Target):
			l.add("mount", i, "%s is mounted twice; remove one", m.Target)
		case m.Host != "" && m.Host != host:
			l.add("mount", i, "the paths are on both %s and %s, expected one host", host, m.Host)
		}
		targets = append(targets, m.Target)
	}
}

func (s *Spec) checkHostMount(m HostMount) error {
	isPublic := IsPublicPath(m.Path)
	hasLease := len(s.Volumes) > 0 && s.Failover != FailoverAP

	switch {
	case s.Runtime != RuntimeOCI:
		return errors.New("this key applies only to containers; remove it or use image")
	case !validPath(m.Path) || !ValidFilePath(m.Target):
		return fmt.Errorf("cannot mount %q at %q, expected clean absolute paths outside /proc, /sys and /dev", m.Path, m.Target)
	case isPublic && (!m.ReadOnly || m.Host+m.Share != ""):
		return fmt.Errorf("every host provides %s for reading, expected only read_only=true", m.Path)
	case isPublic:
		return nil
	case IsSystemPath(m.Path):
		return fmt.Errorf("%s is, contains or lies inside a system directory; use another path", m.Path)
	case s.Project == "":
		return errors.New("host policy grants paths to projects; add a project line")
	case (m.Host == "") == (m.Share == ""):
		return fmt.Errorf("cannot tell where %s is, expected either host= or share=", m.Path)
	case m.Host != "" && !validToken(m.Host, ".-"):
		return fmt.Errorf("invalid host name %q, expected a name from `colloid cells`", m.Host)
	case m.Host != "":
		return nil
	case !ValidShare(m.Share) || !IsWithin(m.Path, m.Share):
		return fmt.Errorf("invalid share %q, expected the mount point at or above %s", m.Share, m.Path)
	case !m.ReadOnly && !hasLease:
		return fmt.Errorf("only a volume's lease keeps a second instance from writing to %s after a failover; "+
			"add a volume without `failover ap`, or add read_only=true", m.Path)
	}

	return nil
}

// encodeHostMounts writes one record for each mount: the two flags, the cell, and the texts with zero bytes between them.
func encodeHostMounts(w *tlvWriter, kind byte, s *Spec) {
	for _, m := range s.HostMounts {
		texts := strings.Join([]string{m.Path, m.Target, m.Host, m.Share}, "\x00")
		fixed := binary.BigEndian.AppendUint64([]byte{boolByte(m.ReadOnly), boolByte(m.NoCreate)}, m.Cell)
		w.put(kind, append(fixed, texts...))
	}
}

func decodeHostMount(r *reader, s *Spec) {
	m := HostMount{ReadOnly: r.byte() != 0, NoCreate: r.byte() != 0}
	m.Cell = binary.BigEndian.Uint64(r.take(8))

	rest := r.remainder()
	for _, text := range []*string{&m.Path, &m.Target, &m.Host, &m.Share} {
		*text, rest, _ = strings.Cut(rest, "\x00")
	}

	s.HostMounts = append(s.HostMounts, m)
}

// LeasePath is where a service mounts an empty volume whose only purpose is its lease, which keeps a second instance from
// writing to a share after a failover.
const LeasePath = "/.colloid-lease"
