package link

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/workloads"
	"colloid.net/internal/livedir"
	"colloid.net/internal/workload"
)

// container is a listed container that exists. The cluster knows its state. Its methods find the rest of what Docker would know, in
// the Compose file and in Docker's images, and so cost more.
type container struct {
	workloads.ContainerState
	project *movedlist.Project
	listed  *movedlist.Container
	*sources
}

// sources reads each Compose file and each image of Docker once.
type sources struct {
	runner *runner
	files  map[string]*compose.Project // by project; nil if it cannot be read
	images map[string]*engine.Image    // by name; nil if Docker lacks it
}

// only returns a list with one container.
func only(project *movedlist.Project, c *movedlist.Container) movedlist.List {
	selected := *project
	selected.Containers = []movedlist.Container{*c}
	return movedlist.List{selected}
}

// containers returns those containers of a list that exist.
func (r *runner) containers(list movedlist.List) (all []container, err error) {
	err = r.with(func(s *client.Session) error {
		all, err = r.containersIn(s, list)
		return err
	})
	return all, err
}

// allContainers is like containers for whole projects, and includes the containers that the list lacks.
func (r *runner) allContainers(list movedlist.List) (all []container, err error) {
	err = r.with(func(s *client.Session) error {
		states, err := workloads.ContainerStates(s, func(specs map[string]*workload.Spec) movedlist.List {
			list = r.added.complete(list, specs)
			return list
		})
		all = r.describe(states, list)
		return err
	})
	return all, err
}

func (r *runner) containersIn(s *client.Session, list movedlist.List) ([]container, error) {
	states, err := workloads.ContainerStates(s, func(map[string]*workload.Spec) movedlist.List { return list })
	return r.describe(states, list), err
}

func (r *runner) describe(states []workloads.ContainerState, list movedlist.List) (all []container) {
	shared := &sources{runner: r, files: map[string]*compose.Project{}, images: map[string]*engine.Image{}}
	for _, state := range states {
		project, listed := list.Container(state.Name)
		all = append(all, container{state, project, listed, shared})
	}
	return all
}

// existing is like containers for a list of one project, and fails if none of them exists.
func (r *runner) existing(list movedlist.List) ([]container, error) {
	all, err := r.containers(list)
	if err == nil && len(all) == 0 {
		return nil, errNoContainer(list)
	}
	return all, err
}

func errNoContainer(list movedlist.List) error {
	var names []string
	for _, c := range list[0].Containers {
		names = append(names, c.Name)
	}
	return exit.Errorf(exit.Failed, "no such container: %s\n  To create it, run `colloid up -d` in %s.", strings.Join(names, ", "), list[0].Directory)
}

// exitCode returns the exit status of a container that has exited, or -1 if no host knows it. It is 0 for any other container.
func (c container) exitCode() int {
	if c.State != "exited" {
		return 0
	}
	return *cmp.Or(c.Instance.ExitCode, new(-1))
}

// file returns the project's Compose file, if that has the container's service.
func (c container) file() (*compose.Project, error) {
	project := c.project
	name := workloadOf(project, c.listed)
	if file := c.files[project.Name]; file == nil || !hasWorkload(file, name) {
		c.files[project.Name] = c.runner.composeFile(project, name)
	}

	file := c.files[project.Name]
	if file == nil || !slices.Contains(file.AllServices(), c.listed.Service) {
		return nil, fmt.Errorf("cannot read the service of %s from a Compose file in %s\n"+
			"  If the file has another name, set COMPOSE_FILE in the project's .env.", c.Name, project.Directory)
	}
	return file, nil
}

func hasWorkload(file *compose.Project, name string) bool {
	return slices.ContainsFunc(file.AllServices(), func(service string) bool { return file.WorkloadName(service) == name })
}

// composeFile returns the Compose file of a listed project, or nil if it cannot be read. If the files of the move lack the service of
// a workload, that service may have been added in a new file, such as compose.override.yaml.
func (r *runner) composeFile(project *movedlist.Project, workloadName string) *compose.Project {
	// The caller's variables may select the files of another project.
	environment := r.Environment
	environment.Variable = func(name string) string {
		if strings.HasPrefix(name, "COMPOSE_") {
			return ""
		}
		return r.Variable(name)
	}

	flags := client.ProjectFlags{Name: project.Name, Directory: project.Directory, Profiles: []string{"*"}}
	isMissing := func(file string) bool { _, err := os.Stat(file); return err != nil }
	if len(project.Files) > 0 && !slices.ContainsFunc(project.Files, isMissing) {
		recorded := flags
		recorded.Files = project.Files
		if file := load(environment, recorded, identity{}); file == nil || hasWorkload(file, workloadName) {
			return file
		}
	}
	return load(environment, flags, identity{})
}

// dockersImage returns Docker's image of a name, or nil if Docker lacks it or does not answer.
func (c container) dockersImage(name string) *engine.Image {
	if _, isAsked := c.images[name]; !isAsked {
		c.images[name] = nil
		found, _ := engine.New(c.project.Engine, c.runner.Variable, c.runner.app().AsRoot()).Images(c.runner.ctx, name)
		if len(found) > 0 {
			c.images[name] = &found[0]
		}
	}
	return c.images[name]
}

// composeLabels returns those labels of Docker Compose that the list of moved projects answers.
func (c container) composeLabels() map[string]string {
	labels := map[string]string{
		engine.LabelProject: c.project.Name, engine.LabelService: c.listed.Service, engine.LabelNumber: strconv.Itoa(c.listed.Number),
		engine.LabelOneOff: "False", engine.LabelDirectory: c.project.Directory,
	}
	if len(c.project.Files) > 0 {
		labels[engine.LabelFiles] = strings.Join(c.project.Files, ",")
	}
	return labels
}

// label returns the value of a label that Docker would have given the container, or nil if there is none. The cluster stores no
// labels, and the list of moved projects must not, because every user can read that list and a label can hold a password.
func (c container) label(name string) (*string, error) {
	if value, exists := c.composeLabels()[name]; exists {
		return &value, nil
	}
	if strings.HasPrefix(name, "com.docker.compose.") {
		return nil, fmt.Errorf("Colloid does not keep the label %.80s", name)
	}

	file, err := c.file()
	if err != nil {
		return nil, err
	}
	if value, exists := file.Model().AllServices()[c.listed.Service].Labels[name]; exists {
		return &value, nil
	}

	image := c.labelledImage()
	if image == nil {
		return nil, fmt.Errorf("cannot read the labels of the image %s, because Docker does not have it\n"+
			"  Pull or build that image with docker, or add the label %.80s to the service %s.", c.Image, name, c.listed.Service)
	}
	if value, exists := image.Config.Labels[name]; exists {
		return &value, nil
	}
	return nil, nil
}

// labelledImage returns the image of Docker whose labels stand for those of the container's image, or nil.
func (c container) labelledImage() *engine.Image {
	if image := c.dockersImage(c.Image); image != nil {
		return image
	}
	return c.dockersImage(c.listed.Image)
}

// labels returns the container's labels. Those of its image are missing if Docker no longer has that.
func (c container) labels() (map[string]string, error) {
	file, err := c.file()
	if err != nil {
		return nil, err
	}

	all := map[string]string{}
	if image := c.labelledImage(); image != nil {
		maps.Copy(all, image.Config.Labels)
	}
	maps.Copy(all, file.Model().AllServices()[c.listed.Service].Labels)
	maps.Copy(all, c.composeLabels())
	return all, nil
}

// imageName returns Docker's name for the container's image.
func (c container) imageName() string { return dockerImageOf(c.project, c.Key, c.Spec) }

// imageID returns Docker's ID of the container's image, or its digest in the cluster if Docker is not known to have it. A script
// compares that ID with the one of the tag, to learn whether an update is due.
func (c container) imageID() string {
	a, running := c.runner.hostApp(), client.ImageDigest(c.Spec)
	if known := a.DockerImage(c.Spec.Image).Load(); known != nil && known.Digest == running {
		return known.ID
	}

	digests := []string{running}
	for _, record := range []*client.PushedImage{client.RecordOfMove(c.Spec), a.PushedImages().Find(c.Spec.Image)} {
		if record != nil && record.Digest == running {
			digests = slices.Concat(record.RegistryDigests, record.UnconfirmedDigests, digests)
		}
	}

	for _, digest := range digests {
		if image := c.dockersImage(repositoryOf(c.imageName()) + "@" + digest); image != nil {
			return image.ID
		}
	}
	return running
}

// mount is an element of .Mounts.
type mount struct {
	Type        string
	Name        string `json:",omitempty"`
	Source      string
	Destination string
	RW          bool

	isAbsent bool // no path of this host has the data
}

// absentDirectory begins the source of a volume that is not live. A script that reads that path must get an error. It would get
// old data from Docker's path, and would take an empty one for the root directory.
const absentDirectory = "/nonexistent/colloid-volume-is-not-live"

// Mounts returns the container's volumes and bind mounts, with the paths of this host that have their current data.
func (c container) Mounts() ([]mount, error) {
	file, err := c.file()
	if err != nil {
		return nil, err
	}

	all := []mount{}
	live := c.runner.liveDirectories()
	for _, v := range c.Spec.Volumes {
		all = append(all, c.mountOf(v, live))
	}

	// The other bind mounts are paths of the host, or copies of them.
	for _, m := range file.Model().AllServices()[c.listed.Service].Volumes {
		target := path.Clean(m.Target)
		if m.Type == "bind" && !slices.ContainsFunc(all, func(other mount) bool { return other.Destination == target }) {
			all = append(all, mount{Type: "bind", Source: m.Source, Destination: target, RW: !m.ReadOnly})
		}
	}
	return all, nil
}

func (c container) mountOf(v workload.Volume, live livedir.List) mount {
	m := mount{Type: "bind", Source: path.Join(absentDirectory, v.Name), Destination: v.MountPath, RW: !v.ReadOnly, isAbsent: true}
	if at := slices.IndexFunc(live, func(d livedir.Directory) bool { return d.Volume == v.Name }); at >= 0 {
		m.Name, m.Source, m.isAbsent = live[at].DockerVolume, path.Join(live[at].Path, v.Subpath), false
	} else if at := slices.IndexFunc(c.project.Sources, func(s movedlist.Source) bool { return s.Volume == v.Name }); at >= 0 {
		m.Name = c.project.Sources[at].DockerVolume
	}

	// Any other volume counts as a bind mount. Given its name, `docker run` would make an empty volume, and a backup of that.
	if m.Name != "" {
		m.Type = "volume"
	}
	return m
}
