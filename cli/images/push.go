package images

import (
	"cmp"
	"context"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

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

// Push sends an image from the first builder that has it as localName to the selected cell, where it gets name. If the image came
// from the repository of that name, later pulls follow the registry.
func Push(ctx context.Context, a *client.App, candidates []builder.Builder, localName, name string) (*operator.Resolved, error) {
	var stores []Store
	for _, b := range candidates {
		stores = append(stores, b)
	}
	return push(ctx, a, stores, localName, name, findInRegistry)
}

// A Store has images on this machine. Its methods are those of [builder.Builder], and messages print it as a string.
type Store interface {
	Save(ctx context.Context, image, path string) error
	Digests(ctx context.Context, image string) ([]string, error)
}

// PushFrom is like Push for one store. localName may be the ID of an image.
func PushFrom(ctx context.Context, a *client.App, store Store, localName, name string) (*operator.Resolved, error) {
	return push(ctx, a, []Store{store}, localName, name, findInRegistry)
}

// PushBuilt is like Push for an image that has just been built, and asks no registry.
func PushBuilt(ctx context.Context, a *client.App, b builder.Builder, localName, name string) (*operator.Resolved, error) {
	return push(ctx, a, []Store{b}, localName, name, nil)
}

// A digestFinder returns the value of PushedImage.RegistryDigests.
type digestFinder func(ctx context.Context, a *client.App, b Store, localName, name string) []string

// registryTimeout bounds the search for a pushed image in its registry, because a push also has to work offline.
const registryTimeout = 30 * time.Second

// findInRegistry returns those of the builder's digests for an image that the repository of name confirms.
func findInRegistry(ctx context.Context, a *client.App, b Store, localName, name string) (digests []string) {
	if strings.HasPrefix(name, "localhost/") {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()

	// After any failure, each pull warns that it keeps the image.
	references, _ := b.Digests(ctx, client.WithTag(localName))
	repository := repositoryOf(name)
	for _, reference := range references {
		origin, digest, _ := strings.Cut(reference, "@")
		if client.ShortImageName(repositoryOf(origin)) != client.ShortImageName(repository) {
			continue
		}

		err := a.With(func(s *client.Session) error {
			_, err := NewTagResolver(s).Current(ctx, repository+"@"+digest)
			return err
		})
		if err == nil {
			digests = append(digests, digest)
		}
	}

	return digests
}

// repositoryOf removes the tag from an image's name.
func repositoryOf(name string) string {
	tagged := client.WithTag(name)
	return tagged[:strings.LastIndexByte(tagged, ':')]
}

func push(ctx context.Context, a *client.App, candidates []Store, localName, name string, find digestFinder) (*operator.Resolved, error) {
	if strings.Contains(name, "@") {
		return nil, exit.Errorf(exit.Usage, "%s: name the image by a tag, because its digest in the cluster will differ", name)
	}

	directory, err := os.MkdirTemp("", "colloid-push-")
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w\n  Set TMPDIR to a writable directory.", err)
	}
	defer os.RemoveAll(directory)
	// The directory is large, so an interrupt must wait for its removal.
	defer a.HandlesInterrupt.Store(a.HandlesInterrupt.Swap(true))

	source, saved, err := saveImage(ctx, a, candidates, localName, name, filepath.Join(directory, "image.tar"))
	if err != nil {
		return nil, err
	}
	defer saved.Close()

	image, err := builder.ReadArchive(io.NewSectionReader(saved, 0, math.MaxInt64))
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "read %s: %w", name, err)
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

	record := &client.PushedImage{Resolved: *pushed}
	if find != nil {
		record.RegistryDigests = find(ctx, a, source, localName, name)
	}

	recordPushed(a, name, record)
	return pushed, nil
}

// resolvePushed returns the cell's description of the image that this machine has just loaded under a name.
func resolvePushed(ctx context.Context, a *client.App, name, digest string) (*operator.Resolved, error) {
	loaded, err := resolveLoaded(ctx, a, name, digest)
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
	if err := a.PushedImages().Save(name, record); err != nil {
		a.Talk("warning: this machine cannot remember %s, so name it with its digest: %v", name, err)
	}
}

func saveImage(ctx context.Context, a *client.App, candidates []Store, localName, name, path string) (Store, *os.File, error) {
	var failures []string
	for _, b := range candidates {
		_ = os.Remove(path)                                 // a failed attempt may have left a part
		err := b.Save(ctx, client.WithTag(localName), path) // without a tag, Docker saves the whole repository
		if ctx.Err() != nil {
			return nil, nil, ctx.Err()
		}
		if err == nil {
			a.Talk("%s: read from %s", name, b)
			file, err := os.Open(path)
			return b, file, err
		}

		failures = append(failures, err.Error())
	}

	return nil, nil, &exit.Error{Code: exit.Failed, Lines: failures}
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
	layout, remove, err := spool(func(to io.Writer) error { return image.WriteLayout(to, name, missing) })
	if err != nil {
		return err
	}
	defer remove()

	return showImages(ctx, a, operator.Request{Operation: operator.OperationLoad}, layout, "", func(*operator.Image) {})
}
