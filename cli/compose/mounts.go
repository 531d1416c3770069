package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/cli/filetree"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

const useVolume = "use a named volume for data; " +
	"`colloid cluster policy add runnerd 'bind NAME PATH' --host HOST` maps one to a host directory"

func absolute(base, path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(base, path)
}

func (s *service) mounts() {
	for _, m := range s.Volumes {
		if m.Source == "" && strings.Index(m.Target, ":") == 1 {
			s.fail("volumes", "%s is read as a Windows path; use a volume name of at least two characters", m.Target)
			continue
		}

		m.Target = absolute("/", m.Target)
		s.checkMountOptions(m)
		switch m.Type {
		case types.VolumeTypeVolume:
			s.volume(m)
		case types.VolumeTypeBind:
			m.Source = filepath.Clean(m.Source)
			if err := s.bind(m); err != nil {
				s.fail("volumes", "%v", err)
			}
		case types.VolumeTypeTmpfs:
			t := orZero(m.Tmpfs)
			s.tmpfs("volumes", m.Target, fmt.Sprintf("size=%d,mode=%o", t.Size, t.Mode))
		default:
			s.fail("volumes", "type %s is not supported; use volume, bind or tmpfs", m.Type)
		}
	}

	for _, t := range s.Tmpfs {
		path, options, _ := strings.Cut(t, ":")
		s.tmpfs("tmpfs", absolute("/", path), options)
	}

	model := s.project.model
	for _, c := range s.Configs {
		s.fileObject("configs", "/", types.FileReferenceConfig(c), types.FileObjectConfig(model.Configs[c.Source]))
	}

	for _, c := range s.Secrets {
		s.fileObject("secrets", "/run/secrets", types.FileReferenceConfig(c), types.FileObjectConfig(model.Secrets[c.Source]))
	}
}

// checkMountOptions warns of the options that have no effect on a mount.
func (s *service) checkMountOptions(m types.ServiceVolumeConfig) {
	bind := orZero(m.Bind)
	hasOptionsOf := map[string]bool{
		types.VolumeTypeBind:   m.Bind != nil && bind.SELinux == "", // the short syntax allows :z on any mount
		types.VolumeTypeVolume: m.Volume != nil,
		types.VolumeTypeTmpfs:  m.Tmpfs != nil,
	}
	for _, kind := range sorted(hasOptionsOf) {
		if hasOptionsOf[kind] && kind != m.Type {
			s.warn("volumes."+kind, "has no effect on a mount of type %s", m.Type)
		}
	}

	if bind.Propagation != "" && !listed("private rprivate", bind.Propagation) {
		s.warn("volumes.bind.propagation", "has no effect: restart the service after mounting something below %s", m.Source)
	}
	if bind.Recursive != "" && bind.Recursive != "enabled" {
		s.warn("volumes.bind.recursive", "has no effect: mount the directories that the service needs one by one")
	}
	if m.Type == types.VolumeTypeTmpfs && m.Source != "" {
		s.fail("volumes.source", "a tmpfs has no source; remove it, or use the type volume")
	}
	if m.Type == types.VolumeTypeTmpfs && m.ReadOnly {
		s.warn("volumes.read_only", "has no effect on a tmpfs; restrict it with `tmpfs: {mode: 0o555}`")
	}
}

func (s *service) tmpfs(key, path, options string) {
	words := []string{path}
	isExecutable := false
	for o := range strings.SplitSeq(options, ",") {
		name, value, _ := strings.Cut(o, "=")
		switch n, err := strconv.ParseInt(value, 10, 64); {
		case o == "exec" || o == "noexec":
			isExecutable = o == "exec"
		case o == "" || value == "0" || listed("rw nosuid nodev defaults relatime", o): // the defaults
		case o == "noatime" || o == "nodiratime": // they only save writes to a disk
		case name == "size" && err == nil:
			words = append(words, "size="+mebibytes(types.UnitBytes(n)))
		default:
			words = append(words, o)
		}
	}

	if !isExecutable {
		words = append(words, "exec=false")
	}

	s.put(key, "tmpfs", words...)
}

func (s *service) volume(m types.ServiceVolumeConfig) {
	config := s.project.model.Volumes[m.Source]
	name := nativeName(cmp.Or(config.Name, s.project.WorkloadName(s.Name)+m.Target))
	if m.Source != "" && s.GetScale() > 1 {
		s.fail("volumes", "replicas cannot share the volume %s; run one replica, or set replicas under %s to give each "+
			"its own volume", m.Source, extension)
	}

	if m.Source == "" {
		s.checkAnonymous(name, m.Target)
		s.note("%s is the volume %s, which `run` shares and `delete` keeps, unlike Docker's anonymous volumes; "+
			"`colloid volume rm` deletes it", m.Target, name)
	}

	words := append([]string{name, m.Target}, option("read_only", m.ReadOnly)...)
	if orZero(m.Volume).NoCopy {
		words = append(words, "copy=false")
	}

	settings := s.project.settings("volume "+m.Source, config.Extensions)
	for _, key := range sorted(settings) {
		words = append(words, fmt.Sprintf("%s=%v", key, settings[key]))
	}

	s.volumes = append(s.volumes, name)
	s.put("volumes", "volume", words...)
}

// checkAnonymous refuses an anonymous volume whose generated name belongs to another volume, whose files it would share.
func (s *service) checkAnonymous(name, target string) {
	p := s.project
	var names []string
	for _, volume := range p.model.Volumes {
		names = append(names, nativeName(volume.Name))
	}
	for _, directory := range p.dataDirectories() {
		names = append(names, p.WorkloadName(p.relative(directory)))
	}

	if slices.Contains(names, name) || slices.Contains(p.anonymous, name) {
		s.fail("volumes", "both %s and another volume become %s; mount a named volume there", target, name)
	}
	p.anonymous = append(p.anonymous, name)
}

// assignGroups puts services that share volumes, directly or through others, in one group. Data is stored by group, so
// an existing group is kept. A new one is named after a volume, which lets a renamed service find its data.
func assignGroups(services []*service, existing map[string]string) {
	for _, s := range services {
		volumes := slices.Clone(s.volumes)
		groups := map[string]bool{}
		for i := 0; i < len(volumes); i++ {
			if group := existing[volumes[i]]; group != "" {
				groups[group] = true
			}

			for _, other := range services {
				for _, v := range other.volumes {
					if slices.Contains(other.volumes, volumes[i]) && !slices.Contains(volumes, v) {
						volumes = append(volumes, v)
					}
				}
			}
		}

		switch {
		case len(groups) > 1 && s.native()["group"] == nil:
			s.fail("volumes", "the existing volume groups %s cannot be merged; mount a new volume in place of one, and "+
				"copy the data with `colloid volume export` and `import`", strings.Join(sorted(groups), " and "))
		case len(groups) == 1:
			s.put("volumes", "group", sorted(groups)...)
		case len(volumes) > 0:
			s.put("volumes", "group", slices.Min(volumes))
		}
	}
}

// bind turns a bind mount into a volume if the project writes data to it, and otherwise into files that travel with the
// workload.
func (s *service) bind(m types.ServiceVolumeConfig) error {
	relative := s.project.relative(m.Source)
	_, err := os.Stat(m.Source)
	switch {
	case filepath.Base(m.Source) == "docker.sock":
		return errors.New("there is no Docker socket; configure the service statically, using service names as host names")
	case s.project.isHostDirectory(m.Source):
		return s.hostDirectory(m)
	case !filepath.IsLocal(relative) && (!m.ReadOnly || !workload.ValidFilePath(m.Source)):
		return fmt.Errorf("%s is a file or system directory of the host; add :ro to send a copy of configuration files, or %s",
			m.Source, useVolume)
	}

	directories := s.project.dataDirectories()
	for _, directory := range directories {
		if err := s.checkOverlap(m, directory); err != nil {
			return err
		}
	}

	if slices.Contains(directories, m.Source) {
		return s.dataVolume(m)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s does not exist on this machine; create it, remove the mount, or %s", m.Source, useVolume)
	}

	if m.ReadOnly {
		s.note("%s is sent to %s as a copy, which each apply updates", s.project.display(m.Source), m.Target)
	} else {
		s.warn("volumes", "%s is sent as a copy, which each apply updates, and %s IS READ-ONLY; add :ro to confirm, or "+
			"mount a directory or a named volume for data", s.project.display(m.Source), m.Target)
	}

	return s.sendCopy(m.Source, m.Target)
}

// isHostDirectory reports whether the source of a bind mount stands for a directory on the host that runs the service.
// That is a directory outside the project which a service writes to, or which is not here to be copied.
func (p *Project) isHostDirectory(source string) bool {
	path := filepath.ToSlash(source)
	isBelow := func(directory string) bool { return strings.HasPrefix(path+"/", directory+"/") }
	isSystem := !workload.ValidFilePath(path) || isBelow("/run") || isBelow("/var/run")
	info, err := os.Stat(source)

	isFile := err == nil && !info.IsDir()
	if filepath.IsLocal(p.relative(source)) || isSystem || isFile {
		return false
	}

	for _, config := range p.model.AllServices() {
		for _, m := range config.Volumes {
			if m.Type == types.VolumeTypeBind && !m.ReadOnly && filepath.Clean(m.Source) == source {
				return true
			}
		}
	}

	// What is missing from /etc is more likely a file that this machine's system lacks, such as /etc/timezone.
	return errors.Is(err, fs.ErrNotExist) && !isBelow("/etc")
}

// hostDirectory mounts a directory that host policy has to grant.
func (s *service) hostDirectory(m types.ServiceVolumeConfig) error {
	path := filepath.ToSlash(m.Source)
	if s.GetScale() > 1 {
		return fmt.Errorf("replicas on different hosts cannot share the host directory %s; run one replica", path)
	}

	name := s.project.WorkloadName("host" + path)
	if other := cmp.Or(s.project.hostDirectories[name], path); other != path {
		return fmt.Errorf("both %s and %s become the host directory %s; rename one", path, other, name)
	}

	s.project.hostDirectories[name] = path

	// The path passes through two parsers, the shell's and the policy's, and must be one word for both.
	allow := cmdline.Format("colloid cluster policy add runnerd %s --host HOST", "bind "+name+" "+syntax.Quote(path))
	s.warn("volumes", "%s is a directory of the host: nothing is copied or replicated, and the service runs only on a host "+
		"that allows it with `%s`; for a replicated volume, use a directory inside the project", path, allow)
	if bind := orZero(m.Bind); bind.SELinux != "" {
		s.warn("volumes.bind.selinux", "has no effect: label %s with chcon on its host", path)
	}

	s.volumes = append(s.volumes, name)
	s.put("volumes", "volume", append([]string{name, m.Target, "host=true"}, option("read_only", m.ReadOnly)...)...)
	return nil
}

// relative returns a path as seen from the project directory, or "" if there is no such path.
func (p *Project) relative(path string) string {
	relative, _ := filepath.Rel(p.model.WorkingDir, path)
	return relative
}

// display returns a path as a Compose file would name it.
func (p *Project) display(path string) string {
	if relative := p.relative(path); filepath.IsLocal(relative) {
		return strings.TrimSuffix("./"+filepath.ToSlash(relative), "/.")
	}
	return path
}

// dataDirectories returns the directories inside the project that a service of any profile mounts for writing.
func (p *Project) dataDirectories() (directories []string) {
	for _, config := range p.model.AllServices() {
		for _, m := range config.Volumes {
			relative := p.relative(m.Source)
			isInside := filepath.IsLocal(relative) && relative != "."
			if m.Type != types.VolumeTypeBind || m.ReadOnly || !isInside {
				continue
			}

			info, err := os.Stat(m.Source)
			isNew := errors.Is(err, fs.ErrNotExist) && mayBeMissing(m)
			if isNew || (err == nil && info.IsDir()) {
				directories = append(directories, filepath.Clean(m.Source))
			}
		}
	}

	slices.Sort(directories)
	return slices.Compact(directories)
}

// mayBeMissing reports whether a missing source stands for a new directory, as it does under Docker. It does not if both
// paths have the same extension, as in ./app.yml:/etc/app.yml, because that is a file which this machine lacks.
func mayBeMissing(m types.ServiceVolumeConfig) bool {
	extension := filepath.Ext(m.Source)
	isHidden := extension == filepath.Base(m.Source)
	hasFileExtension := !isHidden && extension != "" && extension != ".d"
	isFileName := hasFileExtension && strings.HasSuffix(m.Target, extension)
	return !isFileName && (m.Bind == nil || bool(m.Bind.CreateHostPath))
}

// checkOverlap rejects the mount of a directory inside a data directory, because the two would not see each other's writes.
// A single file may be a copy.
func (s *service) checkOverlap(m types.ServiceVolumeConfig, directory string) error {
	isInside := strings.HasPrefix(m.Source, directory+string(filepath.Separator))
	if info, err := os.Stat(m.Source); !isInside || (err == nil && !info.IsDir()) {
		return nil
	}
	return fmt.Errorf("%s is inside %s, which becomes a volume, so the two mounts would not share their files; mount all of "+
		"%[2]s, or move %[1]s out of it", s.project.display(m.Source), s.project.display(directory))
}

// dataVolume mounts the volume that stands for a data directory.
func (s *service) dataVolume(m types.ServiceVolumeConfig) error {
	p := s.project
	nameOf := func(directory string) string { return p.WorkloadName(p.relative(directory)) }
	name, source := nameOf(m.Source), p.display(m.Source)
	for _, other := range p.dataDirectories() {
		if other != m.Source && nameOf(other) == name {
			return fmt.Errorf("both %s and %s become the volume %s; rename one", source, p.display(other), name)
		}
	}

	for _, other := range sorted(p.model.Volumes) {
		if nativeName(p.model.Volumes[other].Name) == name {
			return fmt.Errorf("both %s and the volume %s become %s; rename one", source, other, name)
		}
	}

	if s.GetScale() > 1 || s.Deploy.Mode == "global" {
		return fmt.Errorf("%s is writable, so it becomes a volume, which replicas cannot share; add :ro to every mount of it "+
			"to send a copy, or run one replica", source)
	}

	s.note("%s is the volume %s at %s, which is filled from that directory only once, or from the image if that is missing; "+
		"nothing is written back", source, name, m.Target)
	s.volumes = append(s.volumes, name)
	s.put("volumes", "volume", append([]string{name, m.Target, "from=" + m.Source}, option("read_only", m.ReadOnly)...)...)
	return nil
}

// sendCopy mounts a copy of a local file or directory.
func (s *service) sendCopy(source, target string) error {
	info, err := os.Stat(source)
	if err != nil || !info.IsDir() {
		return s.file("volumes", source, target)
	}

	var hidden []string
	for _, m := range s.Volumes {
		hidden = append(hidden, absolute("/", m.Target))
	}
	if _, err := s.project.files.ReadDirectory(source, target, hidden); err != nil {
		return err
	}

	s.put("volumes", "file", target, "from", "directory", source)
	return nil
}

// file mounts a copy of a local file. Without options, it keeps its owner and mode.
func (s *service) file(key, source, target string, options ...string) error {
	info, err := os.Stat(source)
	if err != nil {
		return err
	}
	if err := filetree.Check(source, info, 0, 0); err != nil {
		return err
	}
	if err := s.project.files.Admit(source); err != nil {
		return err
	}

	// Outside Linux, a secret's mode could only lock out a process that changes its user.
	owner := filetree.Owner(info)
	if len(options) == 0 && (owner != "" || key == "volumes") {
		options = append(option("owner", owner), fmt.Sprintf("mode=%04o", info.Mode().Perm()))
	}

	s.put(key, "file", append([]string{target, "from", "file", source}, options...)...)
	return nil
}

// fileObject mounts a config or a secret.
func (s *service) fileObject(key, directory string, use types.FileReferenceConfig, object types.FileObjectConfig) {
	target := absolute(directory, cmp.Or(use.Target, use.Source))
	var options []string
	if use.Mode != nil {
		options = append(options, fmt.Sprintf("mode=%04o", int64(*use.Mode)))
	}
	if use.UID+use.GID != "" {
		options = append(options, "owner="+cmp.Or(use.UID, "0")+":"+cmp.Or(use.GID, "0"))
	}

	value, set := s.project.model.Environment[object.Environment]
	s.project.Used[object.Environment] = true
	switch {
	case object.File != "":
		if err := s.file(key, object.File, target, options...); err != nil {
			s.fail(key, "%v", err)
		}
	case object.Environment != "" && !set:
		s.fail(key, "%s needs the variable %s; set it in the environment or in .env", use.Source, object.Environment)
	default:
		s.put(key, "file", append([]string{target, "from", "literal", cmp.Or(value, object.Content)}, options...)...)
	}
}
