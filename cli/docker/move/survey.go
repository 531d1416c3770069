package move

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/workload"
)

// survey compares what Docker has with the services that a command deploys.
//
// The Compose file may be hostile, and the move reads files as root and removes containers. So the file decides nothing by itself:
// a container belongs to the project only by Docker's labels, and a path only if such a container mounts it, if it is a volume with
// the project's label, or if the operator lets the project use it.
type survey struct {
	project   *compose.Project
	workloads []plan.Desired
	docker    engine.Inventory
	listed    movedlist.List // the other projects that have moved
	force     bool

	members    []string    // the names of the set's projects
	neighbours []neighbour // those that stop with the set
	hasJoined  bool        // the command does not name the project, and so cannot give it flags or variables

	// hasFiles reports whether a directory has anything but directories in it.
	hasFiles func(path string) (bool, error)

	own      []engine.Container // those of the project's services
	others   []engine.Container
	damaged  []engine.Container // those that may use the project's data, although Docker cannot describe them
	sources  map[string]source  // by the name of the volume in the cluster
	refusals []accept.Refusal
	warnings []string // what stops working

	isElsewhere bool // the containers belong to another directory
}

func (s *survey) refuse(format string, arguments ...any) { s.refuseUntil("", "", format, arguments...) }

// refuseUntil adds a refusal that --accept lifts. The kind must be in Kinds.
func (s *survey) refuseUntil(kind accept.Kind, object, format string, arguments ...any) {
	s.refusals = with(s.refusals, accept.Because(fmt.Errorf(format, arguments...)).Until(kind, object))
}

func (s *survey) warn(format string, arguments ...any) {
	s.warnings = with(s.warnings, fmt.Sprintf(format, arguments...))
}

// refuseUnlessForced refuses what the operator may have intended, or may be able to bear.
func (s *survey) refuseUnlessForced(problem, remedy string) {
	if s.force {
		s.warn("%s", problem)
		return
	}

	force := "add --force"
	if s.hasJoined {
		force = "begin the move in " + s.project.Model().WorkingDir + ", with --force"
	}
	s.refuse("%s\n  %s\n  To move the project anyway, %s.", problem, remedy, force)
}

func with[T comparable](list []T, element T) []T {
	if slices.Contains(list, element) {
		return list
	}
	return append(list, element)
}

// divide finds the project's containers. Those of `docker compose run` are not moved, and matter only while they run.
func (s *survey) divide() {
	for _, c := range s.docker.Containers {
		// An image that Compose has built passes the project's label on to any container, but not the label that only containers get.
		hasLabel := c.Config.Labels[engine.LabelProject] == s.project.Spelling
		switch isOwn := hasLabel && (c.Config.Labels[engine.LabelOneOff] != "" || c.IsDamaged); {
		case c.Config.Labels[engine.LabelPlaceholder] == s.project.Spelling:
		case c.IsDamaged && (isOwn || c.State.Running):
			s.damaged = append(s.damaged, c)
		case !isOwn:
			s.others = append(s.others, c)
		case !c.IsOneOff():
			s.own = append(s.own, c)
		case c.State.Running:
			s.refuse("the one-off container %s is running\n  Wait for it, or stop it.", c.Name)
		}
	}
}

// hasProject reports whether Docker has a container of the project, or a volume that the project would mount.
func (s *survey) hasProject() bool {
	isOwn := func(c engine.Container) bool { return c.Config.Labels[engine.LabelProject] == s.project.Spelling }
	hasContainer := len(s.own)+len(s.refusals) > 0 || slices.ContainsFunc(s.damaged, isOwn)
	return hasContainer || slices.ContainsFunc(s.workloads, func(d plan.Desired) bool {
		return slices.ContainsFunc(d.Spec.Volumes, func(v workload.Volume) bool { return s.volumeNamed(v.Name) != nil })
	})
}

func (s *survey) isRunning() bool {
	return slices.ContainsFunc(s.own, func(c engine.Container) bool { return c.State.Running })
}

// hasPaths reports whether the project mounts a path that exists. After `docker compose down`, that may be all that is left of it.
func (s *survey) hasPaths() bool {
	return slices.ContainsFunc(s.workloads, mountsExistingPath)
}

func mountsExistingPath(d plan.Desired) bool {
	for _, declared := range d.Sources {
		if _, err := os.Lstat(declared.Directory); !errors.Is(err, fs.ErrNotExist) {
			return true
		}
	}
	return false
}

// hasDataOf reports whether Docker may have data for one of a workload's volumes.
func (s *survey) hasDataOf(d plan.Desired, v workload.Volume) bool {
	return len(s.mountsAt(d, v.MountPath)) > 0 || s.volumeNamed(v.Name) != nil
}

// check finds the sources, the refusals and the warnings.
func (s *survey) check() error {
	s.checkDirectory()
	if s.isElsewhere {
		return nil
	}

	for _, c := range s.damaged {
		s.refuse("Docker cannot describe the container %s\n  Remove that container, or create it again.", c.Name)
	}

	s.checkServices()
	s.checkNames()
	s.checkLogs()
	s.checkWritableFiles()
	s.findSources()
	if err := s.checkUndeclared(); err != nil {
		return err
	}

	for _, c := range s.others {
		s.checkUser(c)
		s.checkNeighbour(c)
		s.checkPorts(c)
	}
	return nil
}

// checkDirectory keeps a project from taking over another one with the same name.
func (s *survey) checkDirectory() {
	here := s.project.Model().WorkingDir
	for _, c := range s.own {
		there := c.Config.Labels[engine.LabelDirectory]
		if there != "" && !filetree.IsSame(here, there) {
			s.isElsewhere = true
			s.refuse("Docker's project %s was started in %s, and not in %s\n"+
				"  To move that project, run the command in its directory. If yours is another project, give it another name with -p.",
				s.project.Spelling, there, here)
		}
	}
}

// checkServices refuses to leave a part of the project behind, which could no longer reach the rest.
func (s *survey) checkServices() {
	for _, c := range s.own {
		name := s.project.WorkloadName(c.Service())
		switch {
		case s.workloadOf(c) != nil:
		case s.project.Defines(name):
			s.refuse("Docker has the service %s, which this command does not select\n"+
				"  Name no services, and enable all of the project's profiles. If you no longer need a service, remove its container.", c.Service())
		default:
			s.refuse("Docker has the service %s, which the Compose files lack\n"+
				"  Name all of the project's files with -f. If you no longer need a service, remove its container.", c.Service())
		}
	}
}

func (s *survey) workloadOf(c engine.Container) *plan.Desired {
	name := s.project.WorkloadName(c.Service())
	if at := slices.IndexFunc(s.workloads, func(d plan.Desired) bool { return d.Name() == name }); at >= 0 {
		return &s.workloads[at]
	}
	return nil
}

func (s *survey) containersOf(d plan.Desired) []engine.Container {
	return slices.DeleteFunc(slices.Clone(s.own), func(c engine.Container) bool { return s.project.WorkloadName(c.Service()) != d.Name() })
}

// names returns the names by which scripts know the project's containers: the present ones, and Compose's for the other services.
func (s *survey) names() (all []movedlist.Container) {
	for _, c := range s.own {
		number, _ := strconv.Atoi(c.Config.Labels[engine.LabelNumber])
		all = append(all, movedlist.Container{Name: c.Name, Service: c.Service(), Number: max(number, 1), Image: c.Config.Image})
	}

	for _, future := range s.project.Containers() {
		isPresent := func(c movedlist.Container) bool { return c.Service == future.Service && c.Number == future.Number }
		if !slices.ContainsFunc(all, isPresent) {
			all = append(all, future)
		}
	}
	return all
}

// placeholders returns the names that Docker's own Compose must find taken. They differ from names if an earlier Compose, or an
// earlier file, has named the containers.
func (s *survey) placeholders() (all []string) {
	for _, c := range slices.Concat(s.names(), s.project.Containers()) {
		all = with(all, c.Name)
	}
	return all
}

// checkNames keeps a container_name from diverting the commands for another container.
func (s *survey) checkNames() {
	for _, name := range s.placeholders() {
		owner, _ := s.listed.Container(name)
		if owner != nil || slices.ContainsFunc(s.others, func(c engine.Container) bool { return c.Name == name }) {
			s.refuse("the name %s belongs to a container outside the project\n  Give the service another container_name.", name)
		}
	}
}

// checkUndeclared refuses to leave data behind in a volume that the file does not mount, such as the VOLUME of a job's image.
func (s *survey) checkUndeclared() error {
	for _, c := range s.own {
		d := s.workloadOf(c)
		for _, m := range c.Mounts {
			if d == nil || isKept(d.Spec, m.Destination) {
				continue
			}
			if m.Type == "bind" && m.RW {
				s.warn("%s no longer writes to %s", c.Service(), m.Source)
			}
			if m.Type != "volume" || isTemporary(d, m.Destination) {
				continue
			}

			hasData, err := s.mayHaveData(s.docker.Volumes[m.Name])
			if err != nil {
				return err
			}
			if hasData {
				s.refuse("%s keeps data at %s, in a volume that the Compose file does not declare\n"+
					"  Add this line to the `volumes` of the service %[1]s:\n    - %[2]s", c.Service(), m.Destination)
			} else if c.State.Running {
				s.warn("%s has an empty volume at %s that the Compose file does not declare; if its stop writes there, the move fails",
					c.Service(), m.Destination)
			}
		}
	}
	return nil
}

func (s *survey) mayHaveData(v engine.Volume) (bool, error) {
	if v.Path() == "" {
		return true, nil
	}
	return s.hasFiles(v.Path())
}

// isKept reports whether a workload has a volume or a path of a host at exactly a target.
func isKept(spec *workload.Spec, target string) bool {
	target = path.Clean(target)
	return slices.ContainsFunc(spec.Volumes, func(v workload.Volume) bool { return v.MountPath == target }) ||
		slices.ContainsFunc(spec.HostMounts, func(m workload.HostMount) bool { return m.Target == target })
}

// isTemporary reports whether the file mounts a tmpfs at a target, and so gives up the data there on purpose.
func isTemporary(d *plan.Desired, target string) bool {
	whole, err := workload.Join(d.Spec, d.Launch)
	return err == nil && slices.ContainsFunc(whole.Container.Tmpfs, func(t workload.Tmpfs) bool { return t.Path == path.Clean(target) })
}

// checkUser refuses a source that another container mounts. That container could write during the copy, and would see old data
// afterwards. Monitors and file managers mount whole trees, so a mount of a directory above the source counts for less.
func (s *survey) checkUser(c engine.Container) {
	for _, m := range c.Mounts {
		mounted := s.pathOf(m)
		for _, name := range slices.Sorted(maps.Keys(s.sources)) {
			from := s.sources[name]
			switch {
			case mounted == "" || from.isMissing:
			case workload.IsWithin(resolve(mounted), resolve(from.path)):
				s.refuse("the container %s also uses %s\n  Remove that container, or make it a service of this project. "+
					"Projects can share only an absolute path that each lists under `host` in x-colloid.", c.Name, from)
			case !workload.IsWithin(resolve(from.path), resolve(mounted)), m.SeesNewMounts():
			case m.RW:
				s.refuseUnlessForced(fmt.Sprintf("the container %s mounts %s, where the project's data will be out of date", c.Name, mounted),
					"Remove that container, or mount less in it.")
			default:
				s.warn("the container %s mounts %s, where the project's data will be out of date", c.Name, mounted)
			}
		}
	}
}

// checkPorts refuses a port that the project would take from another container.
func (s *survey) checkPorts(c engine.Container) {
	for _, d := range s.workloads {
		for _, port := range d.Spec.Ports {
			if c.State.Running && publishes(c, port) && !s.isStopped(c) {
				s.refuse("%s publishes port %d, which the container %s has\n  Choose another port, or stop that container.", d.Name(), port.Host, c.Name)
			}
		}
	}
}

// publishes reports whether the container has one of the host's ports that port would take.
func publishes(c engine.Container, port workload.Port) bool {
	for inner, bindings := range c.HostConfig.PortBindings {
		if port.Host == 0 || strings.HasSuffix(inner, "/udp") != (port.Protocol == workload.UDP) {
			continue
		}

		for _, b := range bindings {
			number, _ := strconv.Atoi(b.HostPort) // 0 if Docker picks the port
			isInRange := number >= int(port.Host) && number <= int(port.Host)+int(port.Following)
			isWildcard := slices.Contains([]string{"0.0.0.0", "::"}, cmp.Or(b.HostIP, "::")) || !port.Address.IsValid()
			if isInRange && (isWildcard || b.HostIP == port.Address.String()) {
				return true
			}
		}
	}
	return false
}

// hasPrivilege reports whether the project's containers already have what a workload needs from host policy, so that granting it
// gives the file nothing new. Any container under Docker may take a low port.
func (s *survey) hasPrivilege(need hostaccess.Need) bool {
	return need.Keyword == hostaccess.PortMin || slices.ContainsFunc(s.own, func(c engine.Container) bool {
		settings := c.HostConfig
		switch need.Keyword {
		case hostaccess.Path:
			return slices.ContainsFunc(c.Mounts, func(m engine.Mount) bool { return s.pathOf(m) == need.Name && (m.RW || need.ReadOnly) })
		case hostaccess.Capability:
			return slices.ContainsFunc(settings.CapAdd, func(name string) bool { return capabilityName(name) == capabilityName(need.Name) })
		case hostaccess.Device:
			return slices.ContainsFunc(settings.Devices, func(d struct{ PathOnHost string }) bool { return d.PathOnHost == need.Name })
		case hostaccess.HostNetwork:
			return settings.NetworkMode == "host"
		case hostaccess.Sysctl:
			return settings.Sysctls[need.Name] != ""
		}
		return false
	})
}

func capabilityName(name string) string { return strings.TrimPrefix(strings.ToUpper(name), "CAP_") }
