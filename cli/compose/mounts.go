package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
)

func absolute(base, path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(base, path)
}

// normalizeVolumes removes empty driver options, which templates leave behind, and turns the volumes that only stand for a path
// into bind mounts.
func normalizeVolumes(model *types.Project) {
	for _, volume := range model.Volumes {
		maps.DeleteFunc(volume.DriverOpts, func(_, value string) bool { return value == "" })
	}

	for _, config := range model.AllServices() {
		for i, m := range config.Volumes {
			options := model.Volumes[m.Source].DriverOpts
			isPath := listed("bind rbind bind,rw rw,bind", options["o"]) && options["device"] != ""
			if m.Type != types.VolumeTypeVolume || !isPath || orZero(m.Volume).Subpath != "" {
				continue
			}

			source := beside(model.WorkingDir, options["device"])
			config.Volumes[i] = types.ServiceVolumeConfig{Type: types.VolumeTypeBind, Source: source, Target: m.Target, ReadOnly: m.ReadOnly}
		}
	}
}

// ownedMount is a mount, and the service whose `volumes` has it.
type ownedMount struct {
	types.ServiceVolumeConfig
	owner string
}

// mountsOf returns the mounts of a service, with those that it inherits through volumes_from. Open has refused cycles.
func (s *service) mountsOf(config types.ServiceConfig) (mounts []ownedMount) {
	add := func(m ownedMount) {
		isReplaced := func(other ownedMount) bool { return absolute("/", other.Target) == absolute("/", m.Target) }
		mounts = append(slices.DeleteFunc(mounts, isReplaced), m)
	}

	for _, entry := range config.VolumesFrom {
		name, mode, _ := strings.Cut(entry, ":")
		inherited := s.inheritedMounts(name)
		if len(inherited) == 0 {
			s.fail("volumes_from", "%s is not a service with `volumes`; list the paths to share there", entry)
		}

		s.note("/", "gets the mounts that %s has under `volumes`, but not those that only its image declares", name)
		if mode == "ro" {
			s.note("/", "the mounts from %s are read-only, although some versions of Docker Compose ignore :ro in volumes_from", name)
		}

		for _, m := range inherited {
			m.ReadOnly = m.ReadOnly || mode == "ro"
			if m.Type != types.VolumeTypeTmpfs {
				add(m)
			}
		}
	}

	for _, m := range config.Volumes {
		add(ownedMount{m, config.Name})
	}
	return mounts
}

func (s *service) mounts() {
	for _, owned := range s.mountsOf(s.ServiceConfig) {
		m := owned.ServiceVolumeConfig
		if m.Source == "" && strings.Index(m.Target, ":") == 1 {
			s.fail("volumes", "%s is read as a Windows path; use a volume name of at least two characters", m.Target)
			continue
		}

		m.Target = absolute("/", m.Target)
		s.checkMountOptions(m)
		switch m.Type {
		case types.VolumeTypeVolume:
			s.volume(m, owned.owner)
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

	s.addLease()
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

	if !slices.ContainsFunc(words, func(word string) bool { return strings.HasPrefix(word, "mode=") }) {
		s.note(path, "the tmpfs %s has mode 1777, even if the image has another mode there", path)
	}
	if !isExecutable {
		words = append(words, "exec=false")
	}

	s.put(key, "tmpfs", words...)
}

func (s *service) volume(m types.ServiceVolumeConfig, owner string) {
	config := s.project.model.Volumes[m.Source]
	name := s.project.volumeName(config, owner, m.Target)
	isShared := m.Source != "" || owner != s.Name
	if isShared && s.GetScale() > 1 {
		s.fail("volumes", "replicas cannot share the volume %s; run one replica, or set replicas under %s to give each "+
			"its own volume", m.Source, extension)
	}

	if m.Source == "" && owner == s.Name {
		s.checkAnonymous(name, m.Target)
		s.note(m.Target, "%s is the volume %s, which keeps its data after `down`, unlike an anonymous volume under Docker", m.Target, name)
	}

	words := append([]string{name, m.Target}, option("read_only", m.ReadOnly)...)
	if subpath := orZero(m.Volume).Subpath; subpath != "" {
		words = append(words, "subpath="+path.Clean(subpath))
	}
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
	if p.index.volumes[name] != "" || len(p.data().byVolume[name]) > 0 || p.anonymous[name] {
		s.fail("volumes", "both %s and another volume become %s; mount a named volume there", target, name)
	}
	p.anonymous[name] = true
}

// assignGroups puts services that share volumes, directly or through others, in one group. Data is stored by group, so
// an existing group is kept. A new one is named after a volume, which lets a renamed service find its data.
func assignGroups(services []*service, existing map[string]string) {
	sets := volumeSets(services, existing)
	for _, s := range services {
		if len(s.volumes) == 0 {
			continue
		}

		switch set := sets[s.volumes[0]]; {
		case len(set.groups) > 1 && s.native()["group"] == nil:
			s.failToMerge(sorted(set.groups), set.volumes, services)
		case len(set.groups) == 1:
			s.put("volumes", "group", sorted(set.groups)...)
		default:
			s.put("volumes", "group", set.volumes[0])
		}
	}
}

// volumeSet is a set of volumes that must be in one group, because services mount them together. It also has the existing groups
// that contain any of them.
type volumeSet struct {
	volumes []string // the first has the lowest name
	groups  map[string]bool
}

// volumeSets returns the set of each volume.
func volumeSets(services []*service, existing map[string]string) map[string]*volumeSet {
	tied := map[string][]string{}
	for _, s := range services {
		volumes := s.groupedVolumes()
		for _, v := range volumes {
			tied[volumes[0]] = append(tied[volumes[0]], v)
			tied[v] = append(tied[v], volumes[0])
		}
	}

	sets := map[string]*volumeSet{}
	var join func(set *volumeSet, volume string)
	join = func(set *volumeSet, volume string) {
		if sets[volume] != nil {
			return
		}

		sets[volume] = set
		set.volumes = append(set.volumes, volume)
		if group := existing[volume]; group != "" {
			set.groups[group] = true
		}
		for _, other := range tied[volume] {
			join(set, other)
		}
	}

	for _, volume := range sorted(tied) {
		join(&volumeSet{groups: map[string]bool{}}, volume)
	}
	return sets
}

// WritableFile is a file or a directory that a service mounts without :ro, and that becomes a read-only copy.
type WritableFile struct {
	Service, Source string
	Name            string // as the Compose file has it
	IsDirectory     bool
}

// bind translates a bind mount. A path of this machine becomes a volume if the project writes data to it, and otherwise
// files that travel with the workload.
func (s *service) bind(m types.ServiceVolumeConfig) error {
	p := s.project
	if listed("docker.sock podman.sock", filepath.Base(m.Source)) || filepath.Base(m.Target) == "docker.sock" {
		return fmt.Errorf("there is no Docker socket; remove `%s:%s` if the service works without it. Colloid has `ingress` "+
			"for routes, `schedule` for jobs, `pull` for updates, and a web console", m.Source, m.Target)
	}
	if p.isOnHost(m.Source) {
		return s.hostPath(m)
	}

	info, err := os.Stat(m.Source)
	isFile := err == nil && !info.IsDir()
	isCopy := isFile && p.ruleOf(m.Source).meaning == ""
	if p.dataSourceOf(m.Source) != "" && !isCopy {
		return s.dataVolume(m)
	}

	source := p.display(m.Source)
	replicate := "add `" + ReplicateLine(source) + "` at the top level of the file"
	switch isMissing := errors.Is(err, fs.ErrNotExist); {
	case isMissing && m.ReadOnly:
		return fmt.Errorf("%s does not exist on this machine; create it, or remove the mount", source)
	case isMissing:
		return fmt.Errorf("%s does not exist on this machine; create it or, if it is data that starts empty, %s", source, replicate)
	case m.ReadOnly:
		s.note(m.Target, "%s is sent to %s as a copy, which each deploy updates\n  Copies do not keep their modification times.", source, m.Target)
	default:
		s.warn("volumes", "%s is sent as a copy, which each deploy updates, and %s IS READ-ONLY; add :ro to confirm or, "+
			"if the service writes to it, %s", source, m.Target, replicate)
		p.WritableFiles = append(p.WritableFiles, WritableFile{Service: s.Name, Source: m.Source, Name: source, IsDirectory: !isFile})
	}

	return s.sendCopy(m.Source, m.Target)
}

// relative returns a path as seen from the project directory, or "" if there is no such path.
func (p *Project) relative(path string) string {
	relative, _ := filepath.Rel(p.model.WorkingDir, path)
	return relative
}

// display returns a path as a Compose file would name it.
func (p *Project) display(path string) string {
	switch relative := p.relative(path); {
	case p.isOnHost(path) || relative == "":
		return filepath.ToSlash(path)
	case filepath.IsLocal(relative):
		return strings.TrimSuffix("./"+filepath.ToSlash(relative), "/.")
	default:
		return filepath.ToSlash(relative)
	}
}

func isWithin(path, directory string) bool {
	return workload.IsWithin(filepath.ToSlash(path), filepath.ToSlash(directory))
}

// mayBeMissing reports whether a missing source stands for a new directory, as it does under Docker.
func mayBeMissing(m types.ServiceVolumeConfig) bool {
	return !looksLikeFile(m) && (m.Bind == nil || bool(m.Bind.CreateHostPath))
}

// looksLikeFile reports whether both paths have the same extension, as in ./app.yml:/etc/app.yml.
func looksLikeFile(m types.ServiceVolumeConfig) bool {
	extension := filepath.Ext(m.Source)
	isHidden := extension == filepath.Base(m.Source)
	hasFileExtension := !isHidden && extension != "" && extension != ".d"
	return hasFileExtension && strings.HasSuffix(m.Target, extension)
}

// dataVolume mounts the volume that stands for a data source, or a part of it.
func (s *service) dataVolume(m types.ServiceVolumeConfig) error {
	p := s.project
	top := p.dataSourceOf(m.Source)
	name, source := p.volumeOf(top), p.display(top)
	for _, other := range p.data().byVolume[name] {
		if other != top {
			return fmt.Errorf("both %s and %s become the volume %s; rename one", source, p.display(other), name)
		}
	}

	if other := p.index.volumes[name]; other != "" {
		return fmt.Errorf("both %s and the volume %s become %s; rename one", source, other, name)
	}

	if s.GetScale() > 1 || s.Deploy.Mode == "global" {
		return fmt.Errorf("%s becomes a volume, which replicas cannot share; run one replica, or mount a directory of the project "+
			"with :ro everywhere to send a copy", source)
	}

	origin := "from=" + top
	switch {
	case p.isOnHost(top):
		origin = "import=" + source
		s.note(m.Target, "%s is the volume %s\n  The path on the host is imported at most once. Unless it is attached, nothing is written back.", source, name)
	case p.ruleOf(top).meaning == meansReplicate:
		s.note(m.Target, "%s is the volume %s\n  The volume is filled from that path only once. Unless it is attached, nothing is written back.", source, name)
	default:
		s.note(m.Target, "%s is the volume %s at %s\n  The volume is filled from that directory only once. "+
			"Unless the directory is attached, nothing is written back.\n"+
			"  If the directory is missing, the volume is filled from the image.", source, name, m.Target)
	}

	subpath := strings.TrimPrefix(filepath.ToSlash(m.Source[len(top):]), "/")
	isFile := subpath == "" && looksLikeFile(m) && p.ruleOf(top).meaning == meansReplicate
	options := slices.Concat(option("file", isFile), option("subpath", subpath), option("read_only", m.ReadOnly))
	if isFile && listed(".db .sqlite .sqlite3", path.Ext(m.Target)) {
		s.warn("volumes", "a journal beside %s is not replicated, so a failover can damage an SQLite database; mount its directory "+
			"if the program allows that", m.Target)
	}

	s.volumes = append(s.volumes, name)
	s.put("volumes", "volume", append([]string{name, m.Target, origin}, options...)...)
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
