package workloads

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// lifecycleTargets are the arguments of stop, start or restart, with the names of containers resolved.
type lifecycleTargets struct {
	names    []string // of projects and whole workloads
	alone    []string // those of names that stand for containers, which start no dependency
	replicas []string // references to single replicas
}

// findTargets resolves the names of containers. Only a restart can act on some of a service's containers.
func findTargets(s *client.Session, action plan.Action, arguments []string) (t lifecycleTargets, err error) {
	var containers []client.Container
	for _, argument := range arguments {
		c, err := s.FindContainer(argument, client.ProjectFirst)
		switch {
		case err != nil:
			return t, err
		case c == nil:
			t.names = append(t.names, argument)
		case !slices.Contains(containers, *c):
			containers = append(containers, *c)
		}
	}

	for _, c := range containers {
		named := slices.DeleteFunc(slices.Clone(containers), func(other client.Container) bool { return other.Key != c.Key })
		switch {
		case len(named) >= c.Replicas:
			t.names = append(t.names, c.Key)
			t.alone = append(t.alone, c.Key)
		case action == plan.Restart:
			t.replicas = append(t.replicas, c.Reference())
		default:
			name := client.NameOf(c.Key)
			return t, exit.Errorf(exit.Usage, "%s is one of %d containers of %s, which stop and start only together\n"+
				"  Name all of them, or change their number with `%s`.", c.Name, c.Replicas, name, cmdline.Format("colloid scale %s=NUMBER", name))
		}
	}
	return t, nil
}

// run starts or restarts some workloads. As in Docker, a container may start before its dependency. It then runs once that does, and
// the command does not wait for it, because the next one may start the dependency.
func (t lifecycleTargets) run(ctx context.Context, s *client.Session, action plan.Action, keys []string, wait deploy.WaitFlags) error {
	edits, err := t.edits(s, action, keys)
	if err != nil {
		return err
	}

	goal := plan.Goal{Edits: edits, MayWait: t.alone}
	if _, err := deploy.Commit(ctx, s, goal, deploy.Flags{}); err != nil {
		return err
	}
	if len(t.alone) == 0 {
		return wait.For(ctx, s, keys)
	}

	registers, err := s.ReadAll()
	if err != nil {
		return err
	}

	var awaited []string
	specs := registers.Specs()
	for _, key := range keys {
		if stopped := stoppedDependency(specs, key); stopped != "" && slices.Contains(t.alone, key) {
			s.App.Talk("%s waits for %s, which is stopped", client.NameOf(key), client.NameOf(stopped))
		} else {
			awaited = append(awaited, key)
		}
	}
	return wait.For(ctx, s, awaited)
}

// stoppedDependency returns the key of a stopped workload that another needs, directly or not, or "".
func stoppedDependency(specs map[string]*workload.Spec, key string) string {
	needed := []string{key}
	for i := 0; i < len(needed); i++ {
		spec := specs[needed[i]]
		if spec == nil {
			continue
		}
		if i > 0 && spec.StoppedReplicas > 0 {
			return needed[i]
		}

		for _, d := range spec.DependsOn {
			if other := deploy.KeyOf(specs, d.Name); !d.Optional && !slices.Contains(needed, other) {
				needed = append(needed, other)
			}
		}
	}
	return ""
}

// edits returns the edits of a start or a restart. As in Docker, starting the container of a completed job runs that job again.
func (t lifecycleTargets) edits(s *client.Session, action plan.Action, keys []string) ([]plan.Edit, error) {
	edits := plan.Edits(action, keys)
	if len(t.alone) == 0 {
		return edits, nil
	}

	status, err := s.Status()
	if err != nil {
		return nil, err
	}
	for i, edit := range edits {
		w := client.FindWorkload(status, edit.Key)
		if w != nil && w.State == api.WorkloadEnded && slices.Contains(t.alone, edit.Key) {
			edits[i].Action = plan.Restart
		}
	}
	return edits, nil
}

// ContainerState describes a container of a moved project in Docker's terms.
type ContainerState struct {
	Name, Image string
	State       string // such as running or exited
	Health      string // "" unless it runs and has a health check
	Status      string // as in `docker ps`
	Ports       string // as in `docker ps`
	Publishers  []Publisher

	Instance api.InstanceInfo // has only a state if the service is stopped
	Key      string           // of the workload
	Spec     *workload.Spec
}

// IsUp reports whether `docker ps` lists the container without --all.
func (c ContainerState) IsUp() bool {
	return c.State == dockerRunning || c.State == dockerPaused || c.State == dockerRestarting
}

// ContainerStates returns the states of the listed containers. It leaves out those that do not exist, as after `colloid down`.
// listOf gets the cluster's workloads.
func ContainerStates(s *client.Session, listOf func(map[string]*workload.Spec) movedlist.List) (all []ContainerState, err error) {
	status, err := s.Status()
	if err != nil {
		return nil, err
	}
	registers, err := s.ReadAll()
	if err != nil {
		return nil, err
	}

	specs := registers.Specs()
	rows, _ := psFlags{all: true}.rows(s.App, status, specs) // it fails only for an unknown host
	for _, project := range listOf(specs) {
		for _, listed := range project.Containers {
			at := slices.IndexFunc(rows, func(r instanceRow) bool { return r.is(project, listed, specs[r.Workload]) })
			if at < 0 {
				continue
			}

			r := rows[at]
			c := container{State: r.dockerState()}
			c.addDefinition(specs[r.Workload])
			all = append(all, ContainerState{
				Name: listed.Name, Image: specs[r.Workload].Image, State: c.State, Health: r.dockerHealth(), Status: r.dockerStatus(),
				Ports: c.Ports, Publishers: c.Publishers, Instance: r.InstanceInfo, Key: r.Workload, Spec: specs[r.Workload],
			})
		}
	}
	return all, nil
}

// is reports whether a row stands for a listed container. spec is that of the row's workload, or nil.
func (r instanceRow) is(project movedlist.Project, c movedlist.Container, spec *workload.Spec) bool {
	if spec == nil || spec.WrittenProject() != project.Name {
		return false
	}

	name := compose.NativeName(spec.Project + "-" + c.Service)
	if r.State == stateStopped { // one row stands for all replicas
		return strings.HasPrefix(r.Name, name+"/") && c.Number <= max(1, int(spec.StoppedReplicas))
	}
	return r.Name == fmt.Sprintf("%s/%d", name, c.Number-1)
}

// withDockerNames calls the listed containers by their names, which the command docker accepts.
func withDockerNames(a *client.App, rows []instanceRow, specs map[string]*workload.Spec) []instanceRow {
	named := []instanceRow{}
	list := a.MovedList(specs)
	for _, r := range rows {
		var names []string // several if the row stands for all replicas of a stopped service
		for _, project := range list {
			for _, c := range project.Containers {
				if r.is(project, c, specs[r.Workload]) {
					names = append(names, c.Name)
				}
			}
		}

		if len(names) == 0 {
			names = []string{r.Name}
		}
		for _, r.Name = range names {
			named = append(named, r)
		}
	}
	return named
}
