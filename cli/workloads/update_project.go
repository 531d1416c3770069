package workloads

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/live"
	"colloid.net/internal/workload"
)

// olderProject is a deployed project that an earlier version has moved from Docker.
type olderProject struct {
	app   *client.App
	entry movedlist.Project
	specs map[string]*workload.Spec
	force bool

	project     *compose.Project
	adopters    []string // the workloads with a read-only absolute path that is a volume, and becomes a copy
	adopted     []string // those paths
	directories []live.Candidate
	recall      string // see live.DescribeRecall
}

// load reads the Compose files anew. Converting a project changes it.
func (p *olderProject) load() (*compose.Project, error) {
	f := p.app.Project
	o := compose.Options{Name: p.entry.Name, Directory: p.entry.Directory, Files: f.Files, EnvFiles: f.EnvFiles, Profiles: f.Profiles, Build: true}
	for _, c := range p.entry.Containers {
		if p.isDeployed(compose.NativeName(p.entry.Name + "-" + c.Service)) {
			o.Services = append(o.Services, c.Service) // for their profiles
		}
	}

	const remedy = "\n  Run the command in that directory, with the project's -f and --env-file flags."
	project, err := p.app.LoadProject(o, p.entry.Allowed)
	switch {
	case err != nil:
		return nil, fmt.Errorf("load the project in %s: %w"+remedy, p.entry.Directory, err)
	case project == nil:
		return nil, fmt.Errorf("%s has no compose.yaml"+remedy, p.entry.Directory)
	}

	for key := range p.specs {
		if !project.Defines(client.NameOf(key)) {
			return nil, fmt.Errorf("the Compose files in %s lack %s"+remedy, p.entry.Directory, client.NameOf(key))
		}
	}
	return project, nil
}

func (p *olderProject) isDeployed(name string) bool { return p.specOf(name) != nil }

func (p *olderProject) specOf(name string) *workload.Spec {
	for key, spec := range p.specs {
		if client.NameOf(key) == name {
			return spec
		}
	}
	return nil
}

// examine finds what the project lacks, and fails if it cannot get that. It changes nothing.
func (p *olderProject) examine(ctx context.Context, s *client.Session) (err error) {
	p.project, err = p.load()
	if err != nil {
		return err
	}
	volumes, err := p.findAdopted()
	if err != nil {
		return err
	}
	if err := p.adopt(ctx, "--dry-run"); err != nil {
		return err
	}

	p.directories, err = live.LackingOnceLinked(ctx, s, p.project, p.force)
	p.directories = slices.DeleteFunc(p.directories, func(c live.Candidate) bool { return slices.Contains(volumes, c.Volume) })
	if err != nil {
		return err
	}
	p.recall, err = live.DescribeRecall(s, p.project.Name, p.directories)
	if err != nil {
		return err
	}

	// Without Docker, no project of Docker can join the networks either.
	if _, missing := engine.Program("docker", p.app.Variable); missing != nil {
		return nil
	}
	containers, err := engine.New(p.entry.Engine, p.app.Variable, p.app.AsRoot()).Containers(ctx)
	if err != nil {
		return fmt.Errorf("ask Docker for its containers: %w\n  Start Docker.", err)
	}

	p.entry.NoteNetworks(p.project.DockerNetworks(), containers)
	return nil
}

// findAdopted sets adopters and adopted, and returns the volumes that those paths are today.
func (p *olderProject) findAdopted() (volumes []string, _ error) {
	project, err := p.load()
	if err != nil {
		return nil, err
	}
	all, _, err := prepareProject(p.app, fileFlags{opened: project, files: project.Files, allowed: p.entry.Allowed, adoptsPaths: true}, project)
	if err != nil {
		return nil, err
	}

	for _, d := range all {
		deployed := p.specOf(d.Name())
		if deployed == nil {
			continue
		}

		for _, c := range d.Copies {
			at := slices.IndexFunc(deployed.Volumes, func(v workload.Volume) bool { return v.MountPath == c.Target })
			if c.IsImported && at >= 0 {
				p.adopters, p.adopted = append(p.adopters, d.Name()), append(p.adopted, c.Source)
				volumes = append(volumes, deployed.Volumes[at].Name)
			}
		}
	}

	p.adopters = slices.Compact(p.adopters)
	return volumes, nil
}

// adopt deploys the services that get copies in place of volumes. A stopped service stays stopped.
func (p *olderProject) adopt(ctx context.Context, flags ...string) error {
	if len(p.adopters) == 0 {
		return nil
	}

	command := []string{"up", "--adopt-paths", "--no-start", "--no-build", "--no-deps", "--project-name", p.entry.Name, "--project-directory", p.entry.Directory}
	for flag, values := range map[string][]string{"--file": p.project.Files, "--env-file": p.app.Project.EnvFiles, "--allow-path": p.entry.Allowed} {
		for _, value := range values {
			command = append(command, flag, value)
		}
	}
	return p.app.Run(ctx, slices.Concat(command, flags, p.adopters)...)
}

// describe returns the lines of the plan, except those about directories.
func (p *olderProject) describe() []string {
	lines := []string{"send the edits of " + p.entry.Name + "'s read-only copies to its containers, beginning with those that exist now"}
	if len(p.adopters) > 0 {
		lines = append(lines, "deploy and restart "+strings.Join(p.adopters, ", ")+", with copies of "+strings.Join(p.adopted, ", ")+" in place of volumes")
	}
	if keys := p.remounted(); len(keys) > 0 {
		lines = append(lines, "stop and start "+namesOf(keys)+", whose volumes the earlier version has mounted")
	}
	if keys := p.leftStopped(); len(keys) > 0 {
		lines = append(lines, "start "+namesOf(keys)+", which an interrupted update has stopped")
	}
	if p.recall != "" {
		lines = append(lines, p.recall)
	}
	return lines
}

// remounted returns the keys of the running workloads that have to stop, so that their volumes are mounted anew.
func (p *olderProject) remounted() (keys []string) {
	groups := live.GroupsToRemount(p.directories)
	for _, key := range slices.Sorted(maps.Keys(p.specs)) {
		if spec := p.specs[key]; spec.Replicas > 0 && !spec.Job && len(spec.Volumes) > 0 && slices.Contains(groups, spec.VolumeGroup(key, 0)) {
			keys = append(keys, key)
		}
	}
	return keys
}

// leftStopped returns the keys of the workloads that a killed update has stopped, and that are still only stopped.
func (p *olderProject) leftStopped() []string {
	return slices.DeleteFunc(slices.Clone(p.entry.Stopped), func(key string) bool {
		spec := p.specs[key]
		return spec == nil || spec.Replicas > 0 || spec.Down
	})
}

// act stops or starts some workloads.
func (p *olderProject) act(ctx context.Context, command string, keys []string) error {
	if len(keys) == 0 {
		return nil
	}

	// Unlike a key, a name after --project-name would mean a service.
	return p.app.Run(ctx, append([]string{command, "--project-name", p.entry.Name}, keys...)...)
}

// startStopped starts the workloads that the list has as stopped, and then takes them off it.
func (p *olderProject) startStopped(ctx context.Context) error {
	if err := p.act(ctx, "start", p.entry.Stopped); err != nil {
		return err
	}

	p.entry.Stopped = nil
	return hostsetup.Store(ctx, p.app, p.entry)
}

// attach makes the directories live. The services that it stops run again after any failure. If it is killed, the next update starts them.
func (p *olderProject) attach(ctx context.Context, s *client.Session) (err error) {
	defer p.app.HandlesInterrupt.Store(p.app.HandlesInterrupt.Swap(true))
	lasting := context.WithoutCancel(ctx)

	// The cluster cannot tell these from the services that the operator has stopped.
	p.entry.Stopped = append(p.leftStopped(), p.remounted()...)
	if len(p.entry.Stopped) > 0 {
		if err := hostsetup.Store(ctx, p.app, p.entry); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, p.startStopped(lasting)) }()
	}
	if err := p.act(ctx, "stop", p.remounted()); err != nil {
		return err
	}

	// A directory that Unmount has removed must return even after a failure.
	err = live.Unmount(ctx, s, p.project, p.directories)
	return errors.Join(err, live.AttachAll(lasting, s, p.project, p.directories, live.AttachOptions{Force: p.force}))
}

// update makes the changes. The entry comes last, because it tells `colloid status` that nothing is left.
func (p *olderProject) update(ctx context.Context, s *client.Session) error {
	if err := p.adopt(ctx); err != nil {
		return err
	}
	if err := p.attach(ctx, s); err != nil {
		return err
	}

	project, err := p.load()
	if err != nil {
		return err
	}
	if err := RecordCopies(ctx, p.app, project); err != nil {
		return exit.Wrap("record the copies of "+p.entry.Name, err)
	}

	if err := live.Recall(ctx, s, p.project.Name); err != nil {
		return err
	}

	p.entry.Sources, err = live.Sources(ctx, s, p.project)
	if err != nil {
		return err
	}
	return hostsetup.Add(ctx, p.app, p.entry)
}
