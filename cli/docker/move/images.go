package move

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/images/builder"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
)

// serviceImage is the image that a service runs under Docker.
type serviceImage struct {
	// Resolved has the digest in the registry, unless Loaded is set. Then Docker sends the image, and its ID stands in until then.
	operator.Resolved

	pinned       [32]byte // the digest in the Compose file, or zero
	lacksUpdates bool     // its registry refuses runnerd
}

// Image returns the image that the workload with a key has under Docker, or nil if the file's image line is enough. The tag may
// have moved since, and a move must not upgrade a database. So the caller pins the workload to this image.
func (m *Move) Image(key string) *operator.Resolved {
	if image := m.images[key]; image != nil {
		return &image.Resolved
	}
	return nil
}

// findImages finds out where runnerd can get each service's image, and adds the refusals to the survey. It changes nothing.
func (m *Move) findImages(ctx context.Context, s *client.Session) error {
	m.images = map[string]*serviceImage{}
	f := imageFinder{m, images.NewTagResolver(s)}
	for _, d := range m.Workloads {
		if d.Spec.Runtime != workload.RuntimeOCI {
			continue
		}

		image, err := f.find(ctx, d)
		if err != nil {
			return exit.Wrap("ask Docker for the image of "+d.Name(), err)
		}
		if image != nil {
			m.images[d.Key] = image
		}
	}
	return nil
}

// imageFinder asks each question about a registry only once.
type imageFinder struct {
	*Move
	tags *images.TagResolver
}

func (f imageFinder) find(ctx context.Context, d plan.Desired) (*serviceImage, error) {
	c, err := f.exampleOf(ctx, d)
	if err != nil {
		return nil, err
	}

	var found *engine.Image
	if c != nil {
		found, err = f.imageOfContainer(ctx, d, c)
	} else {
		found, err = f.imageOf(ctx, d)
	}

	switch {
	case err != nil:
		return nil, err
	case d.Spec.ImageDigest != [32]byte{}:
		return f.findPinned(ctx, d, found), nil
	case found != nil:
		image := inDocker(found)
		image.lacksUpdates, err = f.checkUpdates(ctx, d, found)
		return image, err
	case c != nil:
		return f.findDropped(ctx, d, c), nil
	case f.Project.BuildsImage(d.Name()):
		service := f.Project.ServiceOf(d.Name())
		f.survey.refuse("Docker has no image of %s, and a move builds nothing\n  First run `%s`.", service, f.docker.Advice("compose", "build", service))
		return standIn(d), nil
	}
	return nil, nil
}

func inDocker(found *engine.Image) *serviceImage {
	return &serviceImage{Resolved: operator.Resolved{
		Digest: found.ID, Architectures: []string{found.Architecture}, Volumes: slices.Sorted(maps.Keys(found.Config.Volumes)), Loaded: true,
	}}
}

// standIn takes the place of an image that has been refused, so that the plan can find the other refusals.
func standIn(d plan.Desired) *serviceImage {
	return &serviceImage{Resolved: operator.Resolved{Digest: fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(d.Key))), Loaded: true}}
}

// dockerNameOf returns the name under which Docker Compose looks for a service's image.
func (m *Move) dockerNameOf(d plan.Desired) string {
	service := m.Project.ServiceOf(d.Name())
	future := m.Project.Containers()
	at := slices.IndexFunc(future, func(c movedlist.Container) bool { return c.Service == service })
	if at < 0 {
		return d.Spec.Image
	}
	return future[at].Image
}

// exampleOf returns one of a service's containers, or nil. It refuses containers that differ from the file or from each other,
// because the move would change their code. The usual cause is a variable in the image line that this command lacks.
func (m *Move) exampleOf(ctx context.Context, d plan.Desired) (*engine.Container, error) {
	containers := slices.DeleteFunc(m.survey.containersOf(d), func(c engine.Container) bool { return c.Image == "" })
	if len(containers) == 0 {
		return nil, nil
	}

	c, name := &containers[0], m.dockerNameOf(d)
	update := m.docker.Advice("compose", "up", "-d", c.Service())
	if slices.ContainsFunc(containers, func(other engine.Container) bool { return other.Image != c.Image }) {
		m.survey.refuse("the containers of %s run different images\n  First run `%s`.", c.Service(), update)
	}

	hasImageLine := m.Project.Model().Services[c.Service()].Image != ""
	if !hasImageLine || isSameImageName(c.Config.Image, name) {
		return c, nil
	}

	named, err := m.docker.Image(ctx, name)
	if err == nil && (named == nil || named.ID != c.Image) {
		m.survey.refuse("%s runs the image %s, but the Compose file names %s\n"+
			"  Use the files and the variables with which Docker runs the project. To change the image, first run `%s`.",
			c.Name, c.Config.Image, name, update)
	}
	return c, err
}

func isSameImageName(a, b string) bool {
	return client.ShortImageName(client.WithTag(a)) == client.ShortImageName(client.WithTag(b))
}

// imageOf returns the image that Docker Compose would run for a service. It is nil if Docker lacks that image.
func (m *Move) imageOf(ctx context.Context, d plan.Desired) (*engine.Image, error) {
	found, err := m.docker.Image(ctx, m.dockerNameOf(d))
	if found == nil {
		return nil, err
	}

	// An image that Compose has built for another project has that project's code.
	owner := found.Config.Labels[engine.LabelProject]
	if owner != "" && owner != m.Project.Spelling && m.Project.BuildsImage(d.Name()) {
		return nil, nil
	}
	return found, nil
}

// imageOfContainer returns an image of Docker with a container's code, or nil.
//
// With containerd's store, each build drops the previous image of its name, even if a container runs that image and nothing has
// changed. The new image then has another ID, because it records the time of the build, but it has the same manifest.
func (m *Move) imageOfContainer(ctx context.Context, d plan.Desired, c *engine.Container) (*engine.Image, error) {
	found, err := m.docker.Image(ctx, c.Image)
	if found != nil || err != nil {
		return found, err
	}

	tagged, err := m.docker.Image(ctx, cmp.Or(c.Config.Image, m.dockerNameOf(d)))
	if tagged == nil {
		return nil, err
	}

	isSame := false
	err = images.Examine(ctx, m.app, m.docker, tagged.ID, func(contents builder.Contents) { isSame = contents.Has(c.Manifest()) })
	if !isSame {
		return nil, err
	}
	return tagged, nil
}

// mayAskRegistry reports whether a service's image has a registry that may be asked.
func (m *Move) mayAskRegistry(d plan.Desired) bool {
	return images.HasRegistry(d.Spec) && !m.Project.NeverPulls(d.Name())
}

// askRegistry returns nil if runnerd can get a digest from the repository of a service's image.
func (f imageFinder) askRegistry(ctx context.Context, d plan.Desired, digest string) error {
	if !f.mayAskRegistry(d) {
		return &operator.RefusedError{Text: "no registry may be asked for it", Cause: operator.CauseAbsent}
	}

	_, err := f.tags.Current(ctx, d.Spec.Image+"@"+digest)
	return err
}

// isRefusal reports whether a registry will not serve runnerd until the operator changes something.
func isRefusal(err error) bool {
	cause := operator.CauseOf(err)
	return cause != operator.CauseUnknown && cause != operator.CauseAbsent
}

func (m *Move) refuseWithoutUpdates(ctx context.Context, d plan.Desired, digest string, cause error) {
	remedy := images.RemedyFor(d.Spec.Image, operator.CauseOf(cause))

	// containerd's store also records a local image as pulled, once a build has used it as its base.
	if m.hasContainerdStore && operator.CauseOf(cause) == operator.CauseLogin {
		remedy += "\n  If the image was made on this host, give its service `pull_policy: never` instead."
	}

	refusal := accept.Because(fmt.Errorf("Colloid cannot pull %s, so %s would get no updates: %v%s", d.Spec.Image, m.Project.ServiceOf(d.Name()), cause, remedy))
	if !m.acceptsNoUpdates(d) {
		refusal.Step = m.set.registryStep(ctx, d.Spec.Image, d.Spec.Image+"@"+digest, operator.CauseOf(cause))
	}
	m.survey.refusals = with(m.survey.refusals, refusal.Until(accept.NoUpdates, d.Spec.Image))
}

func (m *Move) acceptsNoUpdates(d plan.Desired) bool {
	return m.app.Accepted.Lifts(accept.NoUpdates, d.Spec.Image)
}

// checkUpdates refuses an image that Docker has pulled from a registry that refuses runnerd, and reports whether it has done so.
// An outage is no reason to refuse, because a later pull asks again.
func (f imageFinder) checkUpdates(ctx context.Context, d plan.Desired, found *engine.Image) (isRefused bool, _ error) {
	// The classic store lists a digest only for an image that a registry has seen. In containerd's store, the digest is the ID. It
	// is listed for a built image too, and no longer once the tag has moved.
	recorded := slices.DeleteFunc(images.DigestsIn(found.RepoDigests, d.Spec.Image), func(digest string) bool { return digest == found.ID })
	isPulled := len(recorded) > 0
	if !isPulled && !f.hasContainerdStore {
		return false, nil
	}

	digest := cmp.Or(append(recorded, found.ID)...)
	failure := f.askRegistry(ctx, d, digest)
	if !isRefusal(failure) {
		return false, nil
	}

	if !isPulled {
		look := func(contents builder.Contents) { isPulled = images.CameFromRegistry(contents, d.Spec.Image) }
		if err := images.Examine(ctx, f.app, f.docker, found.ID, look); err != nil {
			return false, err
		}
	}
	if isPulled {
		f.refuseWithoutUpdates(ctx, d, digest, failure)
	}
	return isPulled, nil
}

// findPinned returns nil if runnerd can pull the digest in a service's file. Otherwise Docker sends its copy, which may be nil.
func (f imageFinder) findPinned(ctx context.Context, d plan.Desired, found *engine.Image) *serviceImage {
	digest := client.ImageDigest(d.Spec)
	if found == nil { // the host may have the image, and need no registry
		if _, err := f.tags.Inspect(ctx, d.Spec.Image+"@"+digest); err != nil {
			f.survey.refuse("neither Docker nor the registry supplies %s@%s: %v%s", d.Spec.Image, digest, err,
				images.RemedyFor(d.Spec.Image, operator.CauseOf(err)))
		}
		return nil
	}

	failure := f.askRegistry(ctx, d, digest)
	if failure == nil {
		return nil
	}

	image := inDocker(found)
	image.pinned, image.lacksUpdates = d.Spec.ImageDigest, isRefusal(failure)
	if image.lacksUpdates {
		f.refuseWithoutUpdates(ctx, d, digest, failure)
	}
	return image
}

// findDropped looks in the registry for the image of a container that Docker no longer has. Only containerd's store drops such an
// image, and its IDs are the digests in the registry.
func (f imageFinder) findDropped(ctx context.Context, d plan.Desired, c *engine.Container) *serviceImage {
	err := f.askRegistry(ctx, d, c.Image)
	if err == nil {
		var described *operator.Resolved
		described, err = f.tags.Inspect(ctx, d.Spec.Image+"@"+c.Image)
		if err == nil {
			return &serviceImage{Resolved: operator.Resolved{Digest: c.Image, Volumes: described.Volumes}}
		}
	}

	problem := "Docker no longer has the image that " + c.Name + " runs, so the move would run other code"
	if operator.CauseOf(err) != operator.CauseAbsent && !f.Project.BuildsImage(d.Name()) {
		problem += fmt.Sprintf(": %v%s", err, images.RemedyFor(d.Spec.Image, operator.CauseOf(err)))
	}
	f.survey.refuse("%s\n  To run the service's newest image under Docker first, run `%s`.", problem,
		f.docker.Advice("compose", "up", "-d", "--force-recreate", "--no-deps", c.Service()))
	return standIn(d)
}
