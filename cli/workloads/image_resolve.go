package workloads

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"path"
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
// workloads by key.
func resolveImages(a *client.App, stored map[string]*workload.Spec, all []desired) error {
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()

	known := map[string]*operator.Resolved{}
	var problems []string
	code := exit.Usage // unless the error is transient
	for i := range all {
		d := &all[i]
		if !d.needsDigest() {
			continue
		}

		var err error
		if previous := stored[cmp.Or(d.basis, d.key)]; d.keepsImageOf(previous) {
			err = d.keepImage(ctx, a, previous)
		} else {
			if known[d.spec.Image] == nil {
				known[d.spec.Image] = d.justLoadedImage(ctx, a)
			}
			if known[d.spec.Image] == nil {
				known[d.spec.Image], err = resolveImage(ctx, a, d.spec.Image)
			}
			if err == nil {
				err = d.pin(known[d.spec.Image])
			}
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

// keepsImageOf reports whether the workload stays with the digest of its stored revision, which may be nil. A tag that
// moved must not upgrade a database just because another line of the file has changed.
func (d *desired) keepsImageOf(previous *workload.Spec) bool {
	if d.pull || previous == nil || previous.ImageDigest == [32]byte{} {
		return false
	}
	sameArchitecture := d.spec.Architecture == "" || d.spec.Architecture == previous.Architecture
	return previous.Image == d.spec.Image && sameArchitecture
}

// justLoaded is how long loading an image counts as a request to use it. An older one may have been superseded.
const justLoaded = time.Hour

// keepImage pins the workload like its stored revision, unless the operator has just loaded an image under its tag.
func (d *desired) keepImage(ctx context.Context, a *client.App, previous *workload.Spec) (err error) {
	// A machine without runnerd has no loaded images.
	if local, err := resolveLoaded(ctx, a, d.spec.Image); err == nil {
		if time.Since(local.LoadedAt) < justLoaded {
			return d.pin(local)
		}
		if local.Digest != fmt.Sprintf("sha256:%x", previous.ImageDigest) {
			d.addNote("%s: keeping its image; to use the one that was loaded here as %s, load it again", client.NameOf(d.key), d.spec.Image)
		}
	}

	d.spec.ImageDigest, d.spec.Architecture = previous.ImageDigest, previous.Architecture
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

// justLoadedImage returns the image that the operator has just loaded or pushed under the workload's tag, or nil. It
// takes precedence over a registry's image of the same name, unless the workload asks for a pull.
func (d *desired) justLoadedImage(ctx context.Context, a *client.App) *operator.Resolved {
	if d.pull {
		return nil
	}
	local, err := resolveLoaded(ctx, a, d.spec.Image)
	if err != nil || time.Since(local.LoadedAt) >= justLoaded {
		return nil
	}
	return local
}

// resolveImage asks runnerd to resolve an image reference.
func resolveImage(ctx context.Context, a *client.App, reference string) (*operator.Resolved, error) {
	var resolved *operator.Resolved
	request := operator.Request{Operation: operator.OperationResolve, Reference: reference}
	err := askRunnerd(ctx, a, request, nil, func(r operator.Reply) {
		if r.Resolved != nil {
			resolved = r.Resolved
		}
	})
	if err == nil && resolved == nil {
		err = fmt.Errorf("no reply from runnerd")
	}

	if err != nil && strings.Contains(reference, "://") {
		return nil, fmt.Errorf("cannot resolve module %s: %w; or add its sha256 to the workload", reference, err)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot resolve image %s: %w; or specify its digest: image %s@sha256:DIGEST",
			reference, err, reference)
	}

	return resolved, nil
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
	d.note = fmt.Sprintf("%s: %s is sha256:%x", client.NameOf(d.key), d.spec.Image, raw)
	if r.Loaded {
		d.note += ", loaded on this machine"
	}
	if err := d.chooseArchitecture(r.Architectures); err != nil {
		return err
	}

	for _, volume := range r.Volumes {
		if !d.spec.Mounts(path.Clean(volume)) {
			d.note += fmt.Sprintf("\nwarning: %s: the image keeps data in %.200q, which is lost at every restart: "+
				"add a volume there in a stateful block, or a tmpfs if that is intended", client.NameOf(d.key), volume)
		}
	}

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
