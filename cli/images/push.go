package images

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/images/builder"
	"colloid.net/cli/output"
	"colloid.net/ipc/operator"
)

// environmentBuilder is the environment variable that holds the default of --builder.
const environmentBuilder = "COLLOID_BUILDER"

// RegisterBuilder adds the flag --builder.
func RegisterBuilder(command *cobra.Command, name *string) {
	command.Flags().StringVar(name, "builder", "", "docker, podman or buildah (default $COLLOID_BUILDER, or the first that works)")
}

// Builders returns the builders to try, given the value of --builder.
func Builders(a *client.App, name string) ([]builder.Builder, error) {
	candidates, err := builder.Candidates(cmp.Or(name, a.Variable(environmentBuilder)))
	if err != nil {
		return nil, exit.Errorf(exit.Usage, "%w", err)
	}
	return candidates, nil
}

func imagePush(a *client.App) *cobra.Command {
	var builderName string
	command := &cobra.Command{
		Use:   "push IMAGE...",
		Short: "Send images from a local Docker, Podman or Buildah to the cluster",
		Long: `Sends each image to one host, and prints its digest. Layers that the host has from earlier pushes are skipped. You
need no registry: once a workload uses the image, three hosts keep a copy, and backups include it. The image must be
built for the host's architecture.

Your machine remembers which image you pushed under each name. To deploy that image to every workload that uses the
name, run "colloid up -d --pull always". Without --pull, only new workloads and those with a changed image line get it, and
only if their Compose project does not use that name yet.

If the image came from the registry that its name refers to, later pulls get newer images from that registry. Any
other pushed image stays until you push another, or run "colloid images pull".`,
		Example: "  colloid images push web:1.4",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(command *cobra.Command, names []string) error {
			candidates, err := Builders(a, builderName)
			if err != nil {
				return err
			}

			for _, name := range names {
				pushed, err := Push(command.Context(), a, candidates, name, name)
				if err != nil {
					return err
				}
				a.Data("%s@%s", name, pushed.Digest)
				a.Result.Add(client.KindImage, name+"@"+pushed.Digest, "pushed")
			}

			return nil
		},
	}

	RegisterBuilder(command, &builderName)
	return command
}

// A Store has images on this machine. Its methods are those of [builder.Builder].
type Store interface {
	fmt.Stringer
	Save(ctx context.Context, image string, to io.Writer) error
	Digests(ctx context.Context, image string) ([]string, error)
}

// Export says which image of a store is pushed, and how.
type Export struct {
	LocalName string // a name or an ID in the store
	Name      string // in the cluster

	// AsksRegistry lets the name's registry confirm the digests that the store cannot vouch for.
	AsksRegistry bool
	// IsPinned is set for an image that a file names by its digest. The name alone then keeps its meaning on this machine.
	IsPinned bool
	isBuilt  bool // just now, so it has no origin
}

// Push sends an image from the first builder that has it as localName to the selected cell, where it gets name. If the image came
// from the repository of that name, later pulls follow the registry.
func Push(ctx context.Context, a *client.App, candidates []builder.Builder, localName, name string) (*operator.Resolved, error) {
	var stores []Store
	for _, b := range candidates {
		stores = append(stores, b)
	}
	return resolvedOf(push(ctx, a, stores, Export{LocalName: localName, Name: name, AsksRegistry: true}))
}

// PushFrom is like Push for one store.
func PushFrom(ctx context.Context, a *client.App, store Store, e Export) (*client.PushedImage, error) {
	return push(ctx, a, []Store{store}, e)
}

// PushBuilt is like Push for an image that has just been built, and asks no registry.
func PushBuilt(ctx context.Context, a *client.App, b builder.Builder, localName, name string) (*operator.Resolved, error) {
	return resolvedOf(push(ctx, a, []Store{b}, Export{LocalName: localName, Name: name, isBuilt: true}))
}

func resolvedOf(record *client.PushedImage, err error) (*operator.Resolved, error) {
	if err != nil {
		return nil, err
	}
	return &record.Resolved, nil
}

func push(ctx context.Context, a *client.App, candidates []Store, e Export) (*client.PushedImage, error) {
	name := e.Name
	if strings.Contains(name, "@") {
		return nil, exit.Errorf(exit.Usage, "%s: name the image by a tag, because its digest in the cluster will differ", name)
	}

	source, saved, remove, err := saveImage(ctx, a, candidates, e)
	if err != nil {
		return nil, err
	}
	defer remove()

	image, err := builder.ReadArchive(io.NewSectionReader(saved, 0, math.MaxInt64))
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "read %s: %w", name, err)
	}

	record := &client.PushedImage{Origin: client.OriginTraced}
	if !e.isBuilt {
		references, err := source.Digests(ctx, client.WithTag(e.LocalName))
		if err != nil {
			return nil, exit.Errorf(exit.Failed, "ask for the origin of %s: %w", name, err)
		}
		trace(record, source, references, image.Contents, name)
	}

	if err := sendImage(ctx, a, name, image); err != nil {
		return nil, err
	}

	pushed, err := resolvePushed(ctx, a, name, image.Manifest().Digest)
	if err != nil {
		return nil, err
	}

	// These enter the signed spec, so they come from the archive and not from the cell.
	architecture, volumes, err := image.Describe()
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "read %s: %w", name, err)
	}
	pushed.Architectures = []string{architecture}
	pushed.Volumes = volumes

	record.Resolved = *pushed
	if e.IsPinned {
		return record, nil
	}

	if e.AsksRegistry && len(record.UnconfirmedDigests) > 0 {
		_ = a.With(func(s *client.Session) error { // otherwise the first pull asks
			NewTagResolver(s).Confirm(ctx, name, record)
			return nil
		})
	}

	recordPushed(a, name, record)
	return record, nil
}

// resolvePushed returns the cell's description of the image that this machine has just loaded under a name.
func resolvePushed(ctx context.Context, a *client.App, name, digest string) (*operator.Resolved, error) {
	loaded, err := ResolveLoaded(ctx, a, name, digest)
	if err != nil {
		return nil, err
	}
	if loaded.Digest != digest {
		return nil, exit.Errorf(exit.Conflict, "another image was pushed as %s at the same time\n  Repeat the command.", name)
	}

	return loaded, nil
}

// recordPushed remembers the image that this machine has loaded under a name.
func recordPushed(a *client.App, name string, record *client.PushedImage) {
	a.PulledImage(name).Forget()
	if err := a.PushedImages().Save(name, record); err != nil {
		a.Talk("warning: this machine cannot remember %s, so name it with its digest: %v", name, err)
	}
}

// saveImage returns the first store that has an image, the archive, and a function that removes the archive.
func saveImage(ctx context.Context, a *client.App, candidates []Store, e Export) (Store, *os.File, func(), error) {
	var failures []string
	for _, b := range candidates {
		// Without a tag, Docker saves the whole repository.
		file, remove, err := spool(a, func(to io.Writer) error { return b.Save(ctx, client.WithTag(e.LocalName), to) })
		if err == nil {
			a.Talk("%s: read from %s", e.Name, b)
			return b, file, remove, nil
		}
		if ctx.Err() != nil {
			return nil, nil, nil, ctx.Err()
		}

		failures = append(failures, err.Error())
	}

	return nil, nil, nil, &exit.Error{Code: exit.Failed, Lines: failures}
}

// sendImage loads an image on the selected cell, without the layers that the cell has.
func sendImage(ctx context.Context, a *client.App, name string, image *builder.Image) error {
	question := operator.Request{Operation: operator.OperationMissing}
	for _, layer := range image.Layers {
		question.Blobs = append(question.Blobs, layer.Digest)
	}

	var missing []string
	if err := client.AskRunnerd(ctx, a, question, nil, func(r operator.Reply) { missing = r.Missing }); err != nil {
		return err
	}

	var size int64
	for _, layer := range image.Layers {
		if slices.Contains(missing, layer.Digest) {
			size += layer.Size
		}
	}

	a.Talk("%s: sending %d of %s, %s", name, len(missing), output.Counted(len(image.Layers), "layer"), mebibytes(size))
	layout, remove, err := spool(a, func(to io.Writer) error { return image.WriteLayout(to, name, missing) })
	if err != nil {
		return err
	}
	defer remove()

	return showImages(ctx, a, operator.Request{Operation: operator.OperationLoad}, layout, "", func(*operator.Image) {})
}
