package workloads

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/images"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// wantsRegistry reports whether a pull is requested, of an image whose registry may be asked.
func (d *draft) wantsRegistry() bool { return d.pull && !d.isLocal && images.HasRegistry(d.Spec) }

// findPushed returns the record of the pushed image that the workload's image line means, or nil. signed is its stored revision
// if that has a signature, and otherwise nil.
func (d *draft) findPushed(ctx context.Context, a *client.App, signed *workload.Spec, tags *images.TagResolver) *client.PushedImage {
	image := d.Spec.Image
	record := a.PushedImages().Find(image)
	if record == nil {
		return d.recordOfMove(a, signed)
	}

	// No deploy follows a push of the image that already runs. It must not count as newer than the workload's next image.
	if key := cmp.Or(d.basis, d.Key); record.Digest == digestOrNone(signed) && !slices.Contains(record.Applied, key) {
		record.Applied = append(record.Applied, key)
		_ = a.PushedImages().Save(image, record) // the push has reported a directory that cannot be written
	}

	isOpen := record.Origin == client.OriginUnknown || len(record.UnconfirmedDigests) > 0
	if !d.wantsRegistry() || !isOpen || record.FollowsRegistry() {
		return record
	}

	if record.Origin == client.OriginUnknown {
		images.Retrace(ctx, a, image, record)
	}
	tags.Confirm(ctx, image, record)
	_ = a.PushedImages().Save(image, record) // otherwise the next pull asks again
	return record
}

// recordOfMove stands in for the record of another account that has moved the workload from Docker. It may return nil.
func (d *draft) recordOfMove(a *client.App, signed *workload.Spec) *client.PushedImage {
	if !d.hasImageLineOf(signed) || !signed.RunsMovedImage() || a.PulledImage(d.Spec.Image).Load() != nil {
		return nil
	}

	record := client.RecordOfMove(signed)
	record.Applied = []string{cmp.Or(d.basis, d.Key)}
	return record
}

// keepMovedCopies gives each workload whose file pins a digest the copy of that image which a move has taken from Docker. The
// move does so only if the registry has not supplied the digest.
func keepMovedCopies(stored *client.Registers, all []draft) {
	for i := range all {
		d := &all[i]
		previous, isUnsigned := d.previous(stored)
		if d.needsDigest() || isUnsigned || !d.hasImageLineOf(previous) {
			continue
		}

		if previous.RunsMovedImage() && previous.MovedImage.RegistryDigest == d.Spec.ImageDigest {
			d.Spec.ImageDigest, d.Spec.Architecture = previous.ImageDigest, previous.Architecture
		}
	}
}

// pullsPast reports whether the workload asks the registry for a name that this machine has pushed. A push that awaits its
// deployment comes first, because the operator has chosen that image, and a move from Docker must not upgrade a database.
func (d *draft) pullsPast(record *client.PushedImage, previous *workload.Spec) bool {
	if !d.wantsRegistry() || !record.FollowsRegistry() || !d.hasImageLineOf(previous) {
		return false
	}
	return record.Digest == client.ImageDigest(previous) || slices.Contains(record.Applied, cmp.Or(d.basis, d.Key))
}

// choosePushed decides between the stored image and the one that this machine has pushed under the same name.
func (d *draft) choosePushed(record *client.PushedImage, previous *workload.Spec) error {
	name := d.Name()
	isNewer := !slices.Contains(record.Applied, cmp.Or(d.basis, d.Key))
	switch {
	case record.Digest == client.ImageDigest(previous):
		d.isPinnedAnew = true
		if d.wantsRegistry() {
			d.missesUpdates = record.Origin == client.OriginUnknown && !d.isBuilt
			d.addNote("warning: %s keeps the %s that you pushed, because that image was not found in the name's registry\n"+
				"  To follow the registry instead, run `%s`, and pull again.",
				name, d.Spec.Image, cmdline.Format("colloid images pull %s", d.Spec.Image))
		}
	case isNewer && d.pull:
		return d.pin(&record.Resolved)
	case isNewer:
		d.addNote("%s keeps its image\n  To deploy the %s that you have pushed, use --pull.", name, d.Spec.Image)
	case d.pull:
		d.addNote("warning: %s keeps its image, which has replaced the %s that you pushed\n"+
			"  To deploy your image, push it again. To follow the registry, run `%s`, and pull again.",
			name, d.Spec.Image, cmdline.Format("colloid images pull %s", d.Spec.Image))
	}

	return d.keepImage(previous)
}

// chooseUnanswered decides a pull that the registry has not answered. Either err is set, or the host has offered a loaded image.
//
// A pull fails, as Docker's does. But cron's `down && pull && up` would then leave the site down, so the pull keeps the image if
// the operator has accepted that, or if it would have done so when the service was deployed.
func (d *draft) chooseUnanswered(previous *workload.Spec, loaded *operator.Resolved, err error) error {
	if err == nil {
		err = fmt.Errorf("cannot resolve image %s: %s", d.Spec.Image, images.RegistryFailure(d.Spec.Image, loaded))
	}

	isTraced := d.pushed != nil && d.pushed.Origin == client.OriginTraced
	isPushed := loaded != nil || d.pushed != nil
	mustUpdate := isTraced || previous.MovedImage.IsPulled() || !isPushed
	isAccepted := slices.Contains(previous.Accepted, string(accept.NoUpdates))

	// No pull fails for an image that the project builds, which may be meant for no registry.
	isFollowed := d.pushed != nil || previous.MovedImage.IsPulled()
	if mustUpdate && !isAccepted {
		d.missesUpdates = d.isBuilt && isFollowed
		return err
	}

	d.missesUpdates = !d.isBuilt || isFollowed
	d.addNote("warning: %s keeps its image: %v", d.Name(), err)
	return d.keepImage(previous)
}

// notePull raises or clears the alarm about a workload that gets no updates.
func (d *draft) notePull(tags *images.TagResolver) {
	outcome := api.PullAnswered
	if d.missesUpdates {
		outcome = api.PullUnanswered
	}
	tags.NotePull(d.Key, outcome)
}

// resolveLocal finds an image that `colloid images pull` has fetched, or that the host has loaded. It asks no registry.
func (d *draft) resolveLocal(ctx context.Context, a *client.App, tags *images.TagResolver) (*operator.Resolved, error) {
	image := d.Spec.Image
	if pulled := a.PulledImage(image).Load(); pulled != nil {
		described, err := tags.Inspect(ctx, image+"@"+pulled.Digest)
		if err != nil {
			return nil, err
		}
		return &operator.Resolved{Digest: pulled.Digest, Architectures: []string{pulled.Architecture}, Volumes: described.Volumes}, nil
	}

	loaded, err := images.ResolveLoaded(ctx, a, image, "")
	if err != nil {
		return nil, fmt.Errorf("%w, and pull_policy: never forbids asking its registry\n  First run `%s`, or `%s`.", err,
			cmdline.Format("colloid images push %s", image), cmdline.Format("colloid images pull %s", image))
	}
	return loaded, nil
}
