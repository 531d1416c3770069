package workloads

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/operator"
)

// resolveTimeout is the total time allowed for resolving image tags.
const resolveTimeout = 2 * time.Minute

// architectures lists the supported values of the arch key.
var architectures = []string{"amd64", "arm64"}

// needsDigest reports whether the file names the image or module only by a tag or URL.
func (d *desired) needsDigest() bool {
	return d.spec.Runtime != workload.RuntimeProcess && d.spec.ImageDigest == [32]byte{}
}

// resolveImages pins each image tag and module URL to a digest, so that all cells run the same image whenever they
// start it. A single-architecture image restricts the workload to that architecture. stored holds the cluster's
// workloads by key, and unsigned those of them that lack a valid signature.
func resolveImages(a *client.App, tags *tagResolver, stored map[string]*workload.Spec, unsigned map[string]bool, all []desired) error {
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()

	var problems []string
	code := exit.Usage // unless the error is transient
	for i := range all {
		d := &all[i]
		if !d.needsDigest() {
			continue
		}

		basis := cmp.Or(d.basis, d.key)
		err := d.chooseImage(ctx, a, stored[basis], tags)
		if err == nil && unsigned[basis] && !d.isPinnedAnew {
			err = exit.Errorf(exit.Failed, "the hosts show no valid signature for its image %s: apply with --pull or --build, "+
				"or write that digest in the file if you trust it", imageDigest(d.spec))
		}
		if err != nil {
			var f *exit.Error
			if !errors.As(err, &f) || f.Code != exit.Usage {
				code = exit.Failed
			}
			problems = append(problems, fmt.Sprintf("%s: %s: %v", d.place, client.NameOf(d.key), err))
		}
	}

	if len(problems) > 0 {
		return &exit.Error{Code: code, Lines: append(problems, "nothing was written")}
	}

	return nil
}

// chooseImage pins the workload. previous is its stored revision, or nil.
//
// Unless the operator asks for a pull, only a changed image line changes the image. A tag that has moved must not upgrade
// a database, and a name that someone else has loaded on a cell must not get this operator's signature.
func (d *desired) chooseImage(ctx context.Context, a *client.App, previous *workload.Spec, tags *tagResolver) (err error) {
	name, image := client.NameOf(d.key), d.spec.Image
	isSameLine := d.hasImageLineOf(previous)

	// This machine's own record of a push is the only source that needs no host's word.
	if record := a.PushedImages().Find(image); record != nil {
		if !isSameLine {
			return d.pin(&record.Resolved)
		}
		return d.choosePushed(record, previous)
	}

	hasRegistry := !strings.HasPrefix(image, "localhost/")
	if isSameLine && !d.pull {
		return d.keepImage(previous)
	}

	var resolved *operator.Resolved
	if hasRegistry || !isSameLine {
		resolved, err = tags.resolve(ctx, image)
		if err != nil {
			return err
		}
	}

	switch {
	case resolved != nil && hasRegistry && !resolved.Loaded:
		return d.pin(resolved)
	case isSameLine:
		d.addNote("warning: %s keeps its image: no registry has supplied %s, and it was not pushed from this machine", name, image)
		return d.keepImage(previous)
	case hasRegistry:
		return fmt.Errorf("no registry has supplied %s, and the cell's image of that name was not pushed from this machine: "+
			"push it, or write image %[1]s@%s if you trust that one", image, resolved.Digest)
	case tags.isStrict():
		// A compromised host could name an image of its own, and honest hosts would run it once it is signed.
		return fmt.Errorf("%s was not pushed from this machine, so only one host vouches for it: push it, or write image "+
			"%[1]s@%s if you trust that one", image, resolved.Digest)
	default:
		err = d.pin(resolved)
		d.addNote("warning: %s: %s was not pushed from this machine, so that digest is the cell's choice", name, image)
		return err
	}
}

// choosePushed decides between the stored image and the one that this machine has pushed under the same name.
func (d *desired) choosePushed(record *client.PushedImage, previous *workload.Spec) error {
	name := client.NameOf(d.key)
	isNewer := !slices.Contains(record.Applied, cmp.Or(d.basis, d.key))
	switch {
	case record.Digest == imageDigest(previous):
		d.isPinnedAnew = true
	case isNewer && d.pull:
		return d.pin(&record.Resolved)
	case isNewer:
		d.addNote("%s keeps its image; to deploy the %s that you have pushed, use --pull", name, d.spec.Image)
	case d.pull:
		d.addNote("%s keeps its image, which has replaced the %s that you pushed; to deploy yours, push it again", name, d.spec.Image)
	}

	return d.keepImage(previous)
}

func imageDigest(spec *workload.Spec) string { return fmt.Sprintf("sha256:%x", spec.ImageDigest) }

// hasImageLineOf reports whether the workload names the same image as its stored revision, which may be nil.
func (d *desired) hasImageLineOf(previous *workload.Spec) bool {
	if previous == nil || previous.ImageDigest == [32]byte{} {
		return false
	}

	sameArchitecture := d.spec.Architecture == "" || d.spec.Architecture == previous.Architecture
	return previous.Image == d.spec.Image && sameArchitecture
}

// keepImage pins the workload like its stored revision.
func (d *desired) keepImage(previous *workload.Spec) (err error) {
	d.spec.ImageDigest, d.spec.Architecture = previous.ImageDigest, previous.Architecture

	isNewService := d.fromCompose && d.basis != "" && d.replaces == ""
	if isNewService {
		d.setImageVolumes(previous.ImageVolumes)
	}

	d.encoded, err = workload.Encode(d.spec)
	return err
}

// resolveLoaded returns the image that was loaded or pushed under a name. It contacts no registry.
func resolveLoaded(ctx context.Context, a *client.App, name string) (*operator.Resolved, error) {
	var local *operator.Resolved
	request := operator.Request{Operation: operator.OperationResolve, Reference: name, LoadedOnly: true}
	err := askRunnerd(ctx, a, request, nil, func(r operator.Reply) { local = cmp.Or(r.Resolved, local) })
	if err == nil && (local == nil || !local.Loaded) {
		err = exit.Errorf(exit.Failed, "no image %s was loaded on the cell", name)
	}
	return local, err
}

// pin stores the resolved digest and architecture in the spec.
func (d *desired) pin(r *operator.Resolved) error {
	digits, _ := strings.CutPrefix(r.Digest, "sha256:")
	raw, err := hex.DecodeString(digits)
	if err != nil || len(raw) != len(d.spec.ImageDigest) {
		return fmt.Errorf("resolve %s: invalid digest %.80q from runnerd: check that colloid and runnerd are the same version",
			d.spec.Image, output.Printable(r.Digest))
	}

	copy(d.spec.ImageDigest[:], raw)
	d.isPinnedAnew = true
	d.note = fmt.Sprintf("%s: %s is sha256:%x", client.NameOf(d.key), d.spec.Image, raw)
	if r.Loaded {
		d.isPushed = true
		d.note += ", pushed or loaded"
	}
	if err := d.chooseArchitecture(r.Architectures); err != nil {
		return err
	}

	d.setImageVolumes(r.Volumes)
	d.encoded, err = workload.Encode(d.spec)
	return err
}

// chooseArchitecture checks the image's architectures against the workload's.
func (d *desired) chooseArchitecture(offered []string) error {
	if len(offered) == 0 {
		return nil
	}

	var usable []string
	for _, architecture := range architectures {
		if slices.Contains(offered, architecture) {
			usable = append(usable, architecture)
		}
	}

	switch wanted := d.spec.Architecture; {
	case wanted != "" && !slices.Contains(offered, wanted):
		return fmt.Errorf("image %s is available for %q, but the workload requires arch %s", d.spec.Image, offered, wanted)
	case len(usable) == 0:
		return fmt.Errorf("image %s is available for %q, expected %s", d.spec.Image, offered, strings.Join(architectures, " or "))
	case wanted == "" && len(usable) == 1:
		d.spec.Architecture = usable[0]
		d.note += fmt.Sprintf(", for %s only", usable[0])
	}

	return nil
}
