package workloads

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
)

// resolveTimeout is the total time allowed for resolving image tags.
const resolveTimeout = 2 * time.Minute

// architectures lists the supported values of the arch key.
var architectures = []string{"amd64", "arm64"}

// needsDigest reports whether the file names the image or module only by a tag or URL.
func (d *draft) needsDigest() bool {
	return d.Spec.Runtime != workload.RuntimeProcess && d.Spec.ImageDigest == [32]byte{}
}

// noteImageSource records whether the file leaves the choice of the image to its registry. It must precede any pinning.
func (d *draft) noteImageSource() {
	switch {
	case d.ImageSource != workload.SourceUnknown: // a move has pinned Docker's image since
	case d.Spec.Runtime != workload.RuntimeOCI || d.Spec.Client != "":
	case d.needsDigest() && !d.isLocal && !d.isBuilt && images.HasRegistry(d.Spec):
		d.ImageSource = workload.SourceTag
	default:
		d.ImageSource = workload.SourceFixed
	}
}

// wouldRunFailedImage reports whether a one-off job has got an image that its service keeps out. service may be nil.
func (d *draft) wouldRunFailedImage(a *client.App, service *workload.Spec) bool {
	if d.Spec.Client == "" || service == nil || plan.AcceptsFailedImage(a.Accepted, client.NameOf(d.basis), service.Project) {
		return false
	}
	return service.Marks.Find(d.Spec.ImageDigest) != nil || service.Marks.Find(d.RegistryDigests...) != nil
}

// keepOutFailedImage gives a one-off job the image of its service. The job may be a migration that precedes `up`.
func (d *draft) keepOutFailedImage(service *workload.Spec) error {
	d.addNote("warning: the job runs the deployed image of %s, because the newer one was rolled back or has failed a rehearsal",
		client.NameOf(d.basis))
	d.Spec.Image, d.IsPushed = service.Image, false
	return d.keepImage(service)
}

// resolveImages pins each image tag and module URL to a digest, so that all cells run the same image whenever they
// start it. A single-architecture image restricts the workload to that architecture.
func resolveImages(a *client.App, tags *images.TagResolver, stored *client.Registers, all []draft) error {
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()

	var problems []string
	code := exit.Usage // unless the error is transient
	for i := range all {
		d := &all[i]
		if !d.needsDigest() {
			continue
		}

		previous, isUnsigned := d.previous(stored)
		signed := previous
		if isUnsigned {
			signed = nil
		}

		asksRegistry := d.wantsRegistry() && d.hasImageLineOf(previous)
		d.pushed = d.findPushed(ctx, a, signed, tags)
		if asksRegistry && !isUnsigned && d.isUpToDate(ctx, previous, tags) {
			d.nextImage(a).Forget()
			d.pull = false
			d.addNote("%s: %s is still %s", d.Name(), d.Spec.Image, client.ImageDigest(previous))
		}

		d.vouched = d.signedImages(stored)
		err := d.chooseImage(ctx, a, previous, tags)
		if asksRegistry {
			d.notePull(tags)
		}
		d.RegistryDigests = d.pushed.RegistryDigestsOf(d.Spec)
		if err == nil && d.wouldRunFailedImage(a, signed) {
			err = d.keepOutFailedImage(signed)
		}
		if err == nil && isUnsigned && !d.isPinnedAnew {
			err = exit.Errorf(exit.Failed, "the hosts show no valid signature for its image %s\n"+
				"  Apply with --pull or --build, or write that digest in the file if you trust it.", client.ImageDigest(d.Spec))
		}
		if err != nil {
			var f *exit.Error
			if !errors.As(err, &f) || f.Code != exit.Usage {
				code = exit.Failed
			}
			problems = append(problems, fmt.Sprintf("%s: %s: %v", d.Place, d.Name(), err))
		}
	}

	if len(problems) > 0 {
		return &exit.Error{Code: code, Lines: problems, Outcome: "nothing was written"}
	}

	return nil
}

// previous returns the stored revision whose image the workload may keep, or nil. Of concurrent values it prefers one with the
// same image line, so that resolving a conflict does not follow a tag that has moved.
func (d *draft) previous(registers *client.Registers) (_ *workload.Spec, isUnsigned bool) {
	stored := registers.Get(cmp.Or(d.basis, d.Key))
	specs := client.SpecsIn(stored)
	if len(specs) == 0 {
		return nil, false
	}
	return specs[max(0, slices.IndexFunc(specs, d.hasImageLineOf))], stored.IsUnsigned
}

// signedImages returns the digests under which the other services of the workload's project have the same image line. A key that
// has signed one of those could deploy this workload too.
func (d *draft) signedImages(registers *client.Registers) (digests []string) {
	for _, stored := range registers.All() {
		for _, spec := range stored.SharedSpecs() {
			isSibling := spec.Project != "" && strings.HasPrefix(d.Name(), spec.Project+"-")
			if isSibling && !stored.IsUnsigned && d.hasImageLineOf(spec) {
				digests = append(digests, client.ImageDigest(spec))
			}
		}
	}
	return digests
}

// isUpToDate reports whether a requested pull would change nothing, because the tag still names the stored revision's image.
// Unlike a pull, this check does not count against the registry's rate limit.
func (d *draft) isUpToDate(ctx context.Context, previous *workload.Spec, tags *images.TagResolver) bool {
	if d.pushed != nil && (!d.pullsPast(d.pushed, previous) || tags.IsLost(client.ImageDigest(previous))) {
		return false
	}

	current, err := tags.Current(ctx, d.Spec.Image) // chooseImage reports an error
	return err == nil && !current.Loaded && d.pushed.IsSame(client.ImageDigest(previous), current.Digest)
}

// chooseImage pins the workload. previous is its stored revision, or nil.
//
// Unless the operator asks for a pull, only a changed image line changes the image. A tag that has moved must not upgrade
// a database, and a name that someone else has loaded on a cell must not get this operator's signature.
func (d *draft) chooseImage(ctx context.Context, a *client.App, previous *workload.Spec, tags *images.TagResolver) (err error) {
	name, image := d.Name(), d.Spec.Image
	isSameLine := d.hasImageLineOf(previous)

	if next := d.nextImage(a).Load(); next != nil && !d.pull && next.Replaces == digestOrNone(previous) {
		return d.pin(&next.Resolved)
	}

	// This machine's own record of a push is the only source that needs no host's word.
	if record := d.pushed; record != nil && !d.pullsPast(record, previous) {
		if !isSameLine {
			return d.pin(&record.Resolved)
		}
		return d.choosePushed(record, previous)
	}

	hasRegistry := !strings.HasPrefix(image, "localhost/")
	if isSameLine && (!d.pull || d.isLocal) {
		return d.keepImage(previous)
	}

	if d.neverPulls && hasRegistry && !d.isLocal {
		return fmt.Errorf("%s has not been pulled, and --pull never forbids that\n  First run `colloid pull`.", image)
	}

	var resolved *operator.Resolved
	if d.isLocal && hasRegistry {
		resolved, err = d.resolveLocal(ctx, a, tags)
	} else if hasRegistry || !isSameLine {
		resolved, err = tags.Resolve(ctx, image)
	}

	switch {
	case resolved != nil && hasRegistry && !resolved.Loaded:
		return d.pin(resolved)
	case isSameLine && images.HasRegistry(d.Spec):
		return d.chooseUnanswered(previous, resolved, err)
	case err != nil:
		return err
	case isSameLine:
		d.addNote("warning: %s keeps its image: no registry has supplied %s, and this machine has pushed no newer one", name, image)
		return d.keepImage(previous)
	case slices.Contains(d.vouched, resolved.Digest):
		return d.pin(resolved)
	case hasRegistry:
		return fmt.Errorf("no registry has supplied %s, and the host's image of that name was not pushed from this machine\n"+
			"  Push the image. If you trust the host's copy, write image %[1]s@%s instead.", image, resolved.Digest)
	case tags.IsStrict():
		// A compromised host could name an image of its own, and honest hosts would run it once it is signed.
		return fmt.Errorf("%s was not pushed from this machine, so only one host vouches for it\n"+
			"  Push the image. If you trust the host's copy, write image %[1]s@%s instead.", image, resolved.Digest)
	default:
		err = d.pin(resolved)
		d.addNote("warning: %s: %s was not pushed from this machine, so the host's image of that name is used", name, image)
		return err
	}
}

// nextImage returns the record of pull and build. A one-off job uses that of its service, so that a migration can precede the deploy.
func (d *draft) nextImage(a *client.App) client.Record[client.NextImage] {
	if d.Spec.Client != "" {
		return a.NextImage(client.NameOf(d.basis), d.Spec.Image)
	}
	return a.NextImage(d.Name(), d.Spec.Image)
}

func digestOrNone(spec *workload.Spec) string {
	if spec == nil {
		return ""
	}
	return client.ImageDigest(spec)
}

// hasImageLineOf reports whether the workload names the same image as its stored revision, which may be nil.
func (d *draft) hasImageLineOf(previous *workload.Spec) bool {
	if previous == nil || previous.ImageDigest == [32]byte{} {
		return false
	}

	sameArchitecture := d.Spec.Architecture == "" || d.Spec.Architecture == previous.Architecture
	return previous.Image == d.Spec.Image && sameArchitecture
}

// keepImage pins the workload like its stored revision.
func (d *draft) keepImage(previous *workload.Spec) error {
	d.Spec.ImageDigest, d.Spec.Architecture = previous.ImageDigest, previous.Architecture

	isNewService := d.Origin == plan.FromCompose && d.basis != "" && client.NameOf(d.basis) != d.Name()
	if isNewService {
		d.setImageVolumes(previous.ImageVolumes)
	}

	return d.Spec.Validate()
}

// pin stores the resolved digest and architecture in the spec.
func (d *draft) pin(r *operator.Resolved) error {
	digest, isValid := client.ParseDigest(r.Digest)
	if !isValid {
		return fmt.Errorf("resolve %s: invalid digest %.80q from runnerd\n  Check that colloid and runnerd are the same version.",
			d.Spec.Image, output.Printable(r.Digest))
	}

	d.Spec.ImageDigest = digest
	d.isPinnedAnew = true
	d.resolved = r
	note := fmt.Sprintf("%s: %s is sha256:%x", d.Name(), d.Spec.Image, digest)
	if r.Loaded {
		d.IsPushed = true
		note += ", pushed or loaded"
	}

	wanted := d.Spec.Architecture
	if err := d.chooseArchitecture(r.Architectures); err != nil {
		return err
	}
	if d.Spec.Architecture != wanted {
		note += fmt.Sprintf(", for %s only", d.Spec.Architecture)
	}

	d.addNote("%s", note)
	d.setImageVolumes(r.Volumes)
	return d.Spec.Validate()
}

// chooseArchitecture checks the image's architectures against the workload's.
func (d *draft) chooseArchitecture(offered []string) error {
	if len(offered) == 0 {
		return nil
	}

	var usable []string
	for _, architecture := range architectures {
		if slices.Contains(offered, architecture) {
			usable = append(usable, architecture)
		}
	}

	switch wanted := d.Spec.Architecture; {
	case wanted != "" && !slices.Contains(offered, wanted):
		return fmt.Errorf("image %s is available for %q, but the workload requires arch %s", d.Spec.Image, offered, wanted)
	case len(usable) == 0:
		return fmt.Errorf("image %s is available for %q, expected %s", d.Spec.Image, offered, strings.Join(architectures, " or "))
	case wanted == "" && len(usable) == 1:
		d.Spec.Architecture = usable[0]
	}

	return nil
}
