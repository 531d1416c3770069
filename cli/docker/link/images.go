package link

import (
	"io"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/images"
	"colloid.net/cli/images/builder"
	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
)

const docker builder.Builder = "docker"

// imageChange runs a command of Docker that gives names to images, and then sends the cluster those that a moved service has.
// Under Docker, the next `up` would use them.
type imageChange struct {
	list      movedlist.List
	arguments []string
	names     []string
	isLoad    bool // only the command's output has the names
	isPull    bool // the cluster can get the images from their registry
}

func (r *router) changeImages(command string, arguments []string) []step {
	change := imageChange{list: r.list, arguments: r.arguments, isLoad: command == "load", isPull: command == "pull"}
	flags := "a,author= c,change= m,message= platform= p,pause no-pause q,quiet all-tags disable-content-trust"
	if command == "build" {
		flags = "t,tag= q,quiet"
	}

	// The table has only the commands that take a container. Of these, the link needs only enough flags to find the images.
	syntax := commands.Command{Name: command, Treatment: commands.Passed, Flags: []commands.Flags{{Names: flags}}}
	if command == "pull" && (slices.Contains(arguments, "-a") || slices.Contains(arguments, "--all-tags")) {
		return []step{toDocker{r.arguments, "projects that have moved to Colloid get no image from a pull of all tags; use `docker compose pull`"}}
	}

	line, err := syntax.Parse(arguments)
	switch {
	case err != nil || line.IsSet("help"):
		return r.unchanged()
	case command == "build":
		change.names = line.Values("tag")
	case command == "pull":
		change.names = line.Args()
	case line.NArg() == 2:
		change.names = line.Args()[1:]
	}

	if command == "commit" {
		if project, c := r.container(line.Arg(0)); c != nil {
			return []step{refuseContainer(command, project, c)}
		}
	}
	if len(change.names) == 0 && !change.isLoad {
		return r.unchanged()
	}
	return []step{change}
}

// loadedImage matches a line of `docker load`, which has no other way to report the names.
var loadedImage = regexp.MustCompile(`(?m)^Loaded image: (\S+)`)

func (c imageChange) run(r *runner) error {
	var printed strings.Builder
	output := r.Output
	if c.isLoad {
		output = io.MultiWriter(output, &printed)
	}
	if err := r.runDocker(c.arguments, r.Input, output); err != nil {
		return err
	}

	names := c.names
	for _, match := range loadedImage.FindAllStringSubmatch(printed.String(), -1) {
		names = append(names, match[1])
	}

	// The command has succeeded, and may be part of a script for one of Docker's own projects.
	for _, name := range names {
		isConcerned := c.wasListed(name)
		err := r.with(func(s *client.Session) error {
			registers, err := s.ReadAll()
			if err != nil {
				return err
			}

			users, hasRepository := c.usersOf(name, registers.Specs())
			isConcerned = len(users) > 0 || (hasRepository && !c.isPull)
			if !isConcerned {
				return nil
			}
			return r.send(s.App, name, users)
		})

		if err != nil && isConcerned {
			r.warn("the services that have moved to Colloid keep their old %s: %v\n  Once that is resolved, repeat the command.", name, err)
		}
	}
	return nil
}

// wasListed reports whether a listed container had an image of the same repository at the time of the move.
func (c imageChange) wasListed(name string) bool {
	return slices.ContainsFunc(c.list, func(p movedlist.Project) bool {
		return slices.ContainsFunc(p.Containers, func(c movedlist.Container) bool { return repositoryOf(c.Image) == repositoryOf(name) })
	})
}

// usersOf returns the specs of the moved services whose image has a name, by key. It also reports whether any of the services has
// an image of that repository, because a script may write the new tag into the Compose file next.
func (c imageChange) usersOf(name string, specs map[string]*workload.Spec) (users map[string]*workload.Spec, hasRepository bool) {
	users = map[string]*workload.Spec{}
	for key, spec := range specs {
		project := c.list.Project(spec.WrittenProject())
		if project == nil || spec.Client != "" || spec.Runtime != workload.RuntimeOCI {
			continue
		}

		image := dockerImageOf(project, key, spec)
		hasRepository = hasRepository || repositoryOf(image) == repositoryOf(name)
		if normalized(image) == normalized(name) {
			users[key] = spec
		}
	}
	return users, hasRepository
}

// dockerImageOf returns Docker's name for the image of a service. That differs if the Compose file only has a build.
func dockerImageOf(project *movedlist.Project, key string, spec *workload.Spec) string {
	if normalized(spec.Image) != normalized("localhost/"+client.NameOf(key)) {
		return spec.Image
	}

	for _, c := range project.Containers {
		if workloadOf(project, &c) == client.NameOf(key) {
			return project.Name + "-" + c.Service
		}
	}
	return client.NameOf(key)
}

// normalized returns one spelling for all names of an image.
func normalized(name string) string {
	for _, prefix := range []string{"index.docker.io/", "docker.io/", "library/"} {
		name = strings.TrimPrefix(name, prefix)
	}
	return client.WithTag(name)
}

func repositoryOf(name string) string {
	name, _, _ = strings.Cut(name, "@")
	directory, base := path.Split(normalized(name))
	base, _, _ = strings.Cut(base, ":")
	return directory + base
}

// send pushes one of Docker's images to the cluster, and keeps it for the next deploy of its users.
func (r *runner) send(a *client.App, name string, users map[string]*workload.Spec) error {
	pushed := map[string]*operator.Resolved{} // by the name in the cluster
	push := func(as string) (err error) {
		if pushed[as] == nil {
			pushed[as], err = images.Push(r.ctx, a, []builder.Builder{docker}, name, as)
		}
		return err
	}

	if len(users) == 0 {
		return push(name)
	}

	digests, _ := docker.Digests(r.ctx, name) // the push reports a problem with Docker
	for _, key := range slices.Sorted(maps.Keys(users)) {
		spec := users[key]
		next := a.NextImage(client.NameOf(key), spec.Image)

		// A push gives an image another digest than its registry has, which would restart the service for nothing.
		if hasDigest(digests, client.ImageDigest(spec)) {
			next.Forget()
			continue
		}

		if err := push(spec.Image); err != nil {
			return err
		}
		if pushed[spec.Image].Digest == client.ImageDigest(spec) {
			next.Forget()
			continue
		}

		if err := next.Save(&client.NextImage{Resolved: *pushed[spec.Image], Replaces: client.ImageDigest(spec)}); err != nil {
			return err
		}
		a.Talk("%s gets this image when you next run `docker compose up`", client.NameOf(key))
	}
	return nil
}

func hasDigest(references []string, digest string) bool {
	return slices.ContainsFunc(references, func(reference string) bool { return strings.HasSuffix(reference, "@"+digest) })
}

// pullInDocker runs a pull of a moved project, and then updates Docker's own copies of the new images. Otherwise `docker run`
// would go on using the old ones. Docker pulls an image that it lacks by itself.
type pullInDocker struct {
	step
	project *movedlist.Project
}

func (s pullInDocker) run(r *runner) error {
	if err := s.step.run(r); err != nil || !r.hasDocker() {
		return err
	}

	pulled := map[string]string{} // digests by name
	err := r.with(func(session *client.Session) error {
		registers, err := session.ReadAll()
		if err != nil {
			return err
		}

		for key, spec := range registers.Specs() {
			next := session.App.NextImage(client.NameOf(key), spec.Image).Load()
			if spec.WrittenProject() == s.project.Name && next != nil && !next.Loaded {
				pulled[spec.Image] = next.Digest
			}
		}
		return nil
	})

	for _, name := range slices.Sorted(maps.Keys(pulled)) {
		digests, absent := docker.Digests(r.ctx, name)
		if absent != nil || hasDigest(digests, pulled[name]) {
			continue
		}
		if _, err := r.askDocker("pull", "--quiet", name); err != nil {
			r.warn("Docker keeps its old %s, which `docker run` would use", name)
		}
	}
	return err
}
