package move

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/plan"
	"colloid.net/ipc/operator"
)

// Image returns Docker's image for the workload with a key, or nil. The image's tag may have moved since, and a move must not
// upgrade a database. So the caller pins the workload to this image, unless the operator has asked for another. The digest is
// Docker's ID, which stands in until Run has sent the image.
func (m *Move) Image(key string) *operator.Resolved { return m.images[key] }

func (m *Move) findImages(ctx context.Context) error {
	m.images = map[string]*operator.Resolved{}
	for _, d := range m.Workloads {
		if d.Spec.ImageDigest != [32]byte{} { // the file names the exact image
			continue
		}

		found, err := m.imageOf(ctx, d)
		if err != nil {
			return exit.Wrap("ask Docker for the image of "+d.Name(), err)
		}
		if found == nil {
			continue
		}

		m.images[d.Key] = &operator.Resolved{
			Digest: found.ID, Architectures: []string{found.Architecture}, Volumes: slices.Collect(maps.Keys(found.Config.Volumes)), Loaded: true,
		}
	}
	return nil
}

// imageOf returns the image that Docker Compose has run for a service, or else would run. It is nil if Docker lacks that image.
func (m *Move) imageOf(ctx context.Context, d plan.Desired) (*engine.Image, error) {
	service := m.Project.ServiceOf(d.Name())
	future := m.Project.Containers()
	at := slices.IndexFunc(future, func(c movedlist.Container) bool { return c.Service == service })
	if at < 0 {
		return nil, nil
	}

	name, isBuilt := future[at].Image, m.Project.Model().Services[service].Image == ""
	for _, c := range m.survey.containersOf(d) {
		if isBuilt || isSameImageName(c.Config.Image, name) {
			return m.docker.Image(ctx, c.Image)
		}
		m.survey.warn("%s gets the image %s from the Compose file, although Docker runs %s", service, name, c.Config.Image)
	}

	// An image that Compose has built for another project has that project's code.
	found, err := m.docker.Image(ctx, name)
	if found == nil {
		return nil, err
	}
	if owner := found.Config.Labels[engine.LabelProject]; owner != "" && owner != m.Project.Spelling {
		return nil, nil
	}
	return found, nil
}

func isSameImageName(a, b string) bool {
	return client.ShortImageName(client.WithTag(a)) == client.ShortImageName(client.WithTag(b))
}

// usesDockerImage reports whether the caller has pinned a workload to Docker's image.
func (m *Move) usesDockerImage(d plan.Desired) bool {
	image := m.images[d.Key]
	return image != nil && image.Digest == client.ImageDigest(d.Spec)
}

// sendImages pushes Docker's images, and pins the workloads to the digests that those have in the cluster.
func (m *Move) sendImages(ctx context.Context, workloads []plan.Desired) error {
	sent := map[[2]string]*operator.Resolved{} // by ID and name
	for _, d := range workloads {
		if !m.usesDockerImage(d) {
			continue
		}

		id, name := m.images[d.Key].Digest, d.Spec.Image
		pushed := sent[[2]string{id, name}]
		if pushed == nil {
			var err error
			pushed, err = images.PushFrom(ctx, m.app, m.docker, id, name)
			if err != nil {
				return err
			}
			sent[[2]string{id, name}] = pushed
		}

		var digest []byte
		if _, err := fmt.Sscanf(pushed.Digest, "sha256:%x", &digest); err != nil {
			return exit.Wrap("read the digest of "+name, err)
		}
		copy(d.Spec.ImageDigest[:], digest)
	}
	return nil
}
