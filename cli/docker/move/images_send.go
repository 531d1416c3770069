package move

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/images/builder"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
)

// usesDockerImage reports whether Docker sends the image of a workload.
func (m *Move) usesDockerImage(d plan.Desired) bool {
	image := m.images[d.Key]
	return image != nil && image.Loaded
}

// sendImages gives runnerd the image of every workload, so that no download can fail once Docker has stopped. It pins the
// workloads to the digests that Docker's images have in the cluster.
func (m *Move) sendImages(ctx context.Context, workloads []plan.Desired) error {
	sent := map[images.Export]*client.PushedImage{}
	for i, d := range workloads {
		if d.Spec.Runtime != workload.RuntimeOCI {
			continue
		}
		if !m.usesDockerImage(d) {
			if err := images.Fetch(ctx, m.app, d.Spec); err != nil {
				return exit.Wrap("pull the image of "+d.Name(), err)
			}
			continue
		}

		err := m.sendImage(ctx, d, sent)
		if errors.Is(err, builder.ErrIncomplete) {
			workloads[i].IsPushed = false
			err = m.pullUnsaved(ctx, d)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// sendImage pins a workload to Docker's image, and pushes that image unless it is in sent.
func (m *Move) sendImage(ctx context.Context, d plan.Desired, sent map[images.Export]*client.PushedImage) error {
	image := m.images[d.Key]
	image.lacksUpdates = image.lacksUpdates && m.acceptsNoUpdates(d) // otherwise the hosts have got Docker's access

	export := images.Export{LocalName: image.Digest, Name: d.Spec.Image, IsPinned: image.pinned != [32]byte{}, AsksRegistry: m.mayAskRegistry(d)}
	if sent[export] == nil {
		pushed, err := images.PushFrom(ctx, m.app, m.docker, export)
		if err != nil {
			return err
		}
		sent[export] = pushed
	}

	return exit.Wrap("read the digest of "+d.Spec.Image, image.pin(d.Spec, sent[export]))
}

// pullUnsaved gets an image from its registry, because Docker cannot save it. Only containerd's store has such images. The spec
// still has the image's ID, which in that store is its digest in the registry.
func (m *Move) pullUnsaved(ctx context.Context, d plan.Desired) error {
	problem := "Docker cannot save all layers of " + d.Spec.Image
	service := m.Project.ServiceOf(d.Name())
	if !m.mayAskRegistry(d) {
		return exit.Errorf(exit.Failed, "%s, and no registry may be asked for it\n"+
			"  Build or load the image again, and run `%s`.", problem, m.docker.Advice("compose", "up", "-d", service))
	}

	m.app.Talk("%s, so Colloid pulls the same image from its registry", problem)
	err := images.Fetch(ctx, m.app, d.Spec)
	if err == nil {
		return nil
	}

	remedy := images.RemedyFor(d.Spec.Image, operator.CauseOf(err))
	if operator.CauseOf(err) == operator.CauseAbsent {
		remedy = "\n  To run an image that the registry has, first run `" + m.docker.Advice("compose", "up", "-d", "--pull", "always", service) + "`."
	}
	return exit.Errorf(exit.Failed, "%s, and Colloid cannot pull it: %w%s", problem, err, remedy)
}

// pin gives a spec the image that has been pushed, and its origin.
func (i *serviceImage) pin(spec *workload.Spec, pushed *client.PushedImage) (err error) {
	moved := workload.MovedImage{RegistryDigest: i.pinned}
	moved.Digest, err = parseDigest(pushed.Digest)
	if err == nil && !moved.IsPulled() && pushed.FollowsRegistry() {
		moved.RegistryDigest, err = parseDigest(pushed.RegistryDigests[0])
	}

	spec.ImageDigest, spec.MovedImage = moved.Digest, moved
	if i.lacksUpdates {
		spec.Accept(string(accept.NoUpdates))
	}
	return err
}

func parseDigest(text string) (digest [32]byte, err error) {
	var raw []byte
	_, err = fmt.Sscanf(strings.TrimPrefix(text, "sha256:"), "%x", &raw)
	copy(digest[:], raw)
	return digest, err
}
