package workloads

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/images"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Under Docker, all accounts share the images, so root's `docker compose up` deploys what another account has built. Here each account
// has its own record of the next image. A linked `up` or `run` therefore looks at Docker's tags itself.

// takeDockersImages makes Docker's image of a tag the next one of each service, if no registry has supplied that image, no kept
// release has had it, and it was tagged after the service's image last changed. If Docker does not answer, the images stay.
func takeDockersImages(ctx context.Context, a *client.App, p *placedProject, all []draft) {
	if a.Dialect != client.DialectCompose {
		return
	}

	list, _ := movedlist.Read(a.Variable) // the command has come here through that list
	listed := list.Project(p.Spelling)
	candidates := slices.DeleteFunc(slices.Clone(all), func(d draft) bool { return !d.needsDigest() || d.isPinnedAnew })
	if listed == nil || len(candidates) == 0 {
		return
	}

	var names []string
	for _, d := range candidates {
		names = append(names, p.dockerImageOf(d))
	}

	limited, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()

	docker := engine.Unprivileged(listed.Engine, a.Variable)
	found, _ := docker.Images(limited, names...)
	if !slices.ContainsFunc(found, func(image engine.Image) bool { return !image.Metadata.LastTagTime.IsZero() }) {
		return
	}

	err := a.With(func(s *client.Session) error {
		releases, err := s.Releases(p.Name)
		if err != nil {
			return err
		}

		for i, d := range candidates {
			at := slices.IndexFunc(found, func(image engine.Image) bool { return hasTag(image, names[i]) })
			if at < 0 {
				continue
			}

			offer := dockersImage{docker: docker, name: names[i], Image: found[at]}
			if err := offer.take(ctx, a, d, p.stored[cmp.Or(d.basis, d.Key)], releases); err != nil {
				a.Talk("warning: %s does not get Docker's %s: %v", d.Name(), names[i], err)
			}
		}
		return nil
	})
	if err != nil {
		a.Talk("warning: no service gets an image that was built with Docker: %v", err)
	}
}

// dockerImageOf returns Docker's name for the image of a service. That differs if the Compose file only has a build.
func (p *placedProject) dockerImageOf(d draft) string {
	service := p.ServiceOf(client.NameOf(cmp.Or(d.basis, d.Key)))
	if config, exists := p.Model().Services[service]; exists && config.Image == "" {
		return p.Spelling + "-" + service
	}
	return d.Spec.Image
}

func hasTag(image engine.Image, name string) bool {
	return slices.ContainsFunc(image.RepoTags, func(tag string) bool {
		return client.ShortImageName(tag) == client.WithTag(client.ShortImageName(name))
	})
}

// dockersImage is the image that Docker has under the name of a service's image.
type dockersImage struct {
	engine.Image
	name   string
	docker *engine.Client
}

// take applies the rule of takeDockersImages to one service. stored may be nil.
func (i dockersImage) take(ctx context.Context, a *client.App, d draft, stored *workload.Spec, releases []api.Release) error {
	key := cmp.Or(d.basis, d.Key)
	if !i.Metadata.LastTagTime.After(lastImageChange(releases, key)) || i.isFromRegistry() {
		return nil
	}

	// This account's own pull or build may have come later.
	if info, err := os.Stat(string(d.nextImage(a))); err == nil && info.ModTime().After(i.Metadata.LastTagTime) {
		return nil
	}

	// If the registry gives no answer, a service that follows it must not get an image that may have come from there.
	before := a.PushedImages().Find(d.Spec.Image)
	followsRegistry := stored != nil && images.HasRegistry(stored) && !isLocalImage(before, stored)
	isNewBuild := func(pushed *client.PushedImage) bool {
		mayBePulled := pushed.FollowsRegistry() || (len(pushed.UnconfirmedDigests) > 0 && followsRegistry)
		wasReleased := pushed.Digest == digestOrNone(stored) || slices.ContainsFunc(releases, func(release api.Release) bool {
			return digestOrNone(deploy.SpecsOf(release)[key]) == pushed.Digest
		})
		return !mayBePulled && !wasReleased
	}

	// Only a push shows the image's digest in the cluster. An image that is not taken stays in Docker, and must not be sent each time.
	record := a.DockerImage(d.Spec.Image)
	if known := record.Load(); known != nil && known.ID == i.ID && !isNewBuild(&known.PushedImage) {
		return nil
	}

	pushed, err := images.PushFrom(ctx, a, i.docker, images.Export{LocalName: i.name, Name: d.Spec.Image, AsksRegistry: true})
	if err != nil {
		return err
	}

	_ = record.Save(&client.DockerImage{ID: i.ID, PushedImage: *pushed}) // without it, the next up pushes again
	if isNewBuild(pushed) {
		return d.nextImage(a).Save(&client.NextImage{Resolved: pushed.Resolved, Replaces: digestOrNone(stored)})
	}

	// The push must not change what a later pull does.
	if before != nil {
		return a.PushedImages().Save(d.Spec.Image, before)
	}
	a.PushedImages().Forget(d.Spec.Image)
	return nil
}

// isFromRegistry reports whether Docker lists a registry's digest for the image. A digest that equals the image's ID does not
// count, because containerd's store lists one even for a local build.
func (i dockersImage) isFromRegistry() bool {
	return slices.ContainsFunc(images.DigestsIn(i.RepoDigests, i.name), func(digest string) bool { return !strings.HasSuffix(i.ID, digest) })
}

// isLocalImage reports whether a service runs an image that no registry is known to have. pushed is this account's record, or nil.
func isLocalImage(pushed *client.PushedImage, stored *workload.Spec) bool {
	record := cmp.Or(client.RecordOfMove(stored), pushed)
	return record != nil && !record.FollowsRegistry()
}

// lastImageChange returns the time of the release that has given a workload its present image, or the zero time.
func lastImageChange(releases []api.Release, key string) (changed time.Time) {
	var digest string
	for _, release := range slices.SortedFunc(slices.Values(releases), func(a, b api.Release) int { return a.Time.Compare(b.Time) }) {
		if next := digestOrNone(deploy.SpecsOf(release)[key]); next != "" && next != digest {
			digest, changed = next, release.Time
		}
	}
	return changed
}
