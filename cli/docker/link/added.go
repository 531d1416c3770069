package link

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/internal/workload"
)

// The host's list has the containers of the day on which a project joined it. Any machine can add services and replicas later, and
// `docker stop $(docker ps -q)` must stop those too. So the link finds them in the cluster's workloads.
//
// Root has not chosen their names. Therefore they never take a name from a listed container, or from one of Docker's.

// additions finds the containers and volumes that the host's list lacks. Each of its functions asks at most once.
type additions struct {
	// specs returns the cluster's workloads. There are none if it does not answer, and Docker then fails for an added name.
	specs func() map[string]*workload.Spec
	// dockers returns Docker's containers. There are none if Docker does not answer.
	dockers func() []dockersContainer
	// file returns the Compose file in which a project should have a workload, or nil.
	file func(*movedlist.Project, string) *compose.Project

	commandLine string
}

type dockersContainer struct{ id, name string }

// newAdditions takes the engine that the command line selects, which the router sets before it asks.
func (r *runner) newAdditions(arguments []string, target *engine.Flags) *additions {
	specs := func() (all map[string]*workload.Spec) {
		_ = r.with(func(s *client.Session) error {
			registers, err := s.ReadAll()
			if err == nil {
				all = registers.Specs()
			}
			return err
		})
		return all
	}

	dockers := func() (all []dockersContainer) {
		quiet := *r
		quiet.Errors = io.Discard
		text, _ := quiet.askDocker(append(engineFlags(*target), "ps", "--all", "--no-trunc", "--format={{.ID}} {{.Names}}")...)
		for line := range strings.Lines(text) {
			id, names, _ := strings.Cut(strings.TrimSpace(line), " ")
			for name := range strings.SplitSeq(names, ",") {
				all = append(all, dockersContainer{id, name})
			}
		}
		return all
	}

	return &additions{specs: sync.OnceValue(specs), dockers: sync.OnceValue(dockers), file: r.composeFile, commandLine: strings.Join(arguments, " ")}
}

// container returns the container with a name and its project, or nil. Docker is asked first, so that commands for its own containers
// never wait for the cluster.
func (r *router) container(name string) (*movedlist.Project, *movedlist.Container) {
	isDockers := func(c dockersContainer) bool {
		const shortID = 12
		return c.name == strings.TrimPrefix(name, "/") || (len(name) >= shortID && strings.HasPrefix(c.id, name))
	}

	if _, c := r.list.Container(name); c == nil && name != "" && !slices.ContainsFunc(r.added.dockers(), isDockers) {
		r.completeList()
	}
	return r.list.Container(name)
}

// completeList adds the containers that the list lacks. Pointers to its projects stay valid.
func (r *router) completeList() { copy(r.list, r.added.complete(r.list, r.added.specs())) }

// complete returns a list that also has the containers of its projects' workloads.
func (a *additions) complete(list movedlist.List, specs map[string]*workload.Spec) movedlist.List {
	list = slices.Clone(list)
	for _, key := range slices.Sorted(maps.Keys(specs)) {
		if project := list.Project(specs[key].WrittenProject()); project != nil && isService(key, specs[key]) {
			a.addContainers(list, project, client.NameOf(key), specs[key])
		}
	}
	return list
}

// isService reports whether a workload is like one of Compose's services. A one-off job is not.
func isService(key string, spec *workload.Spec) bool {
	isOneOff := spec.Client != "" || (spec.Job && len(spec.Aliases) == 0 && strings.Contains(key, "-run-"))
	return !isOneOff && strings.HasPrefix(client.NameOf(key), spec.Project+"-")
}

// addContainers adds the containers of one workload to a project of a list.
func (a *additions) addContainers(list movedlist.List, project *movedlist.Project, name string, spec *workload.Spec) {
	named := sync.OnceValue(func() movedlist.Container { return a.firstContainer(project, name, spec) })
	for number := 1; number <= int(max(1, spec.Replicas, spec.StoppedReplicas)); number++ {
		isListed := slices.ContainsFunc(project.Containers, func(c movedlist.Container) bool {
			return c.Number == number && workloadOf(project, &c) == name
		})
		if isListed && (number > 1 || !a.mentionsAlias(list, spec)) {
			continue
		}

		c := named()
		c.Number = number
		if c.Name == "" || number > 1 {
			c.Name = fmt.Sprintf("%s-%s-%d", project.Name, c.Service, number)
		}

		// A listed service may have got a container_name. It then has both names, but only in a command that uses the new one.
		if isListed && (!strings.Contains(a.commandLine, c.Name) || a.isTaken(list, c.Name)) {
			continue
		}

		for a.isTaken(list, c.Name) {
			c.Name = "colloid-" + c.Name
		}
		project.Containers = append(slices.Clip(project.Containers), c)
	}
}

// mentionsAlias reports whether the command line may have a container_name of a workload that the list lacks. The first alias is the
// name of the service.
func (a *additions) mentionsAlias(list movedlist.List, spec *workload.Spec) bool {
	return len(spec.Aliases) > 1 && slices.ContainsFunc(spec.Aliases[1:], func(alias workload.Alias) bool {
		_, listed := list.Container(alias.Name)
		return listed == nil && strings.Contains(strings.ToLower(a.commandLine), alias.Name)
	})
}

// firstContainer describes the first container of a workload. It has a name only if this host's Compose file has a container_name.
func (a *additions) firstContainer(project *movedlist.Project, name string, spec *workload.Spec) movedlist.Container {
	c := movedlist.Container{Service: strings.TrimPrefix(name, spec.Project+"-"), Image: spec.Image}
	spellings := []string{c.Service}
	if len(spec.Aliases) > 0 {
		spellings = append(spellings, spec.Aliases[0].Name)
	}

	file := a.file(project, name)
	if file != nil {
		spellings = append(spellings, file.AllServices()...)
	}

	// The last spelling that fits is the best.
	for _, service := range spellings {
		if workloadOf(project, &movedlist.Container{Service: service}) == name {
			c.Service = service
		}
	}

	if file != nil {
		service := file.Model().AllServices()[c.Service]
		c.Name, c.Image = service.ContainerName, cmp.Or(service.Image, c.Image)
	}
	return c
}

func (a *additions) isTaken(list movedlist.List, name string) bool {
	_, listed := list.Container(name)
	return listed != nil || slices.ContainsFunc(a.dockers(), func(c dockersContainer) bool { return c.name == name })
}

// refuseAddedVolume refuses Compose's name for a volume that a listed project has got under Colloid, or returns nil. Docker would
// create an empty volume, and a script would make a backup of that.
func (r *router) refuseAddedVolume(name string) step {
	for _, project := range r.list {
		if !strings.HasPrefix(name, project.Name+"_") || r.list.WithVolume(name) != nil {
			continue
		}

		volume := compose.NativeName(name)
		for _, spec := range r.added.specs() {
			if spec.WrittenProject() == project.Name && slices.ContainsFunc(spec.Volumes, func(v workload.Volume) bool { return v.Name == volume }) {
				return refuse("volume %s of project %s exists only in Colloid, so Docker would use an empty one\n"+
					"  To read or replace its data, use `colloid volumes export` or `colloid volumes import`. `colloid volumes` has the names.",
					name, project.Name)[0]
			}
		}
	}
	return nil
}

// engineFlags returns the flags of docker that select an engine.
func engineFlags(target engine.Flags) (flags []string) {
	for flag, value := range map[string]string{"host": target.Host, "context": target.Context, "config": target.Config} {
		if value != "" {
			flags = append(flags, "--"+flag+"="+value)
		}
	}
	return flags
}
