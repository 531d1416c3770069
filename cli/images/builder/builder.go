// Package builder runs the operator's Docker, Podman or Buildah, and reads the images that they save. Colloid builds
// nothing itself.
package builder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/docker/engine"
)

// Builder is the name of a command that builds and stores images.
type Builder string

// all lists the supported builders in order of preference.
var all = []Builder{"docker", "podman", "buildah"}

// Candidates returns the builder with a name or, if that is empty, all that are installed.
func Candidates(name string) ([]Builder, error) {
	wanted := all
	if name != "" {
		if !slices.Contains(all, Builder(name)) {
			return nil, fmt.Errorf("unknown builder %.40q: use docker, podman or buildah", name)
		}
		wanted = []Builder{Builder(name)}
	}

	installed := slices.DeleteFunc(slices.Clone(wanted), func(b Builder) bool {
		_, err := b.program()
		return err != nil
	})
	if len(installed) == 0 {
		return nil, fmt.Errorf("none of %s is installed on this machine", wanted)
	}

	return installed, nil
}

// FirstWorking returns the first candidate that can reach its daemon or its storage.
func FirstWorking(ctx context.Context, candidates []Builder) (Builder, error) {
	var failures []error
	for _, b := range candidates {
		err := b.run(ctx, "images", "--quiet")
		if err == nil {
			return b, nil
		}
		failures = append(failures, err)
	}

	return "", errors.Join(failures...)
}

// program returns the builder's path. The command docker may be a link to the CLI itself.
func (b Builder) program() (string, error) {
	if b == "docker" {
		return engine.Program(string(b), os.Getenv)
	}
	return exec.LookPath(string(b))
}

// IsSnap reports whether the builder is a snap. That has a mount namespace of its own, and sees none of its caller's mounts.
func (b Builder) IsSnap() bool {
	path, _ := b.program() // running it reports the failure
	launcher, _ := filepath.EvalSymlinks(path)
	return filepath.Base(launcher) == "snap"
}

// StaysInContext reports whether root's builder keeps the links in a context from leading out of it. Buildah and Podman do, by changing
// their root directory. They also mount the context itself for RUN --mount, where its links must work.
func (b Builder) StaysInContext() bool { return b != "docker" }

func (b Builder) command(ctx context.Context, arguments ...string) *exec.Cmd {
	path, err := b.program()
	command := exec.CommandContext(ctx, path, arguments...)
	command.Err = err
	command.Cancel = func() error { return command.Process.Signal(os.Interrupt) } // lets it remove its containers
	command.WaitDelay = 5 * time.Second
	return command
}

// run runs a subcommand. Its output appears only in the error.
func (b Builder) run(ctx context.Context, arguments ...string) error {
	output, err := b.command(ctx, arguments...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %s", b, arguments[0], cmp.Or(strings.TrimSpace(string(output)), err.Error()))
	}
	return nil
}

// Build runs the build subcommand with arguments that all builders accept, and writes its output to log.
func (b Builder) Build(ctx context.Context, arguments []string, log io.Writer) error {
	subcommand := []string{"build"}
	if b == "buildah" {
		subcommand = append(subcommand, "--layers") // otherwise every build has one new layer with all changes
	}
	if b != "docker" {
		subcommand = append(subcommand, "--format=docker") // the OCI format drops HEALTHCHECK

		policy, err := writePolicy()
		if err != nil {
			return fmt.Errorf("%s build: %w", b, err)
		}
		defer os.Remove(policy)
		subcommand = append(subcommand, "--signature-policy="+policy)
	}

	arguments, variables := withoutCredentials(arguments)
	command := b.command(ctx, append(subcommand, arguments...)...)
	command.Env = append(os.Environ(), variables...)
	command.Stdout = log
	command.Stderr = log
	if err := command.Run(); err != nil {
		return fmt.Errorf("%s build: %w", b, err)
	}

	return nil
}

// Tag gives a stored image another name. Unlike the other subcommands, tag never takes the new name for a transport.
func (b Builder) Tag(ctx context.Context, image, name string) error {
	return b.run(ctx, "tag", "--", image, name)
}

// Digests returns the references of the form REPOSITORY@DIGEST that the builder has for an image. They prove nothing, because
// Podman, and Docker with containerd's store, also list them for images that no registry has seen.
func (b Builder) Digests(ctx context.Context, image string) ([]string, error) {
	arguments := []string{"image", "inspect", "--format", "{{range .RepoDigests}}{{println .}}{{end}}"}
	if b == "buildah" {
		arguments = []string{"inspect", "--type", "image", "--format", "{{.FromImage}}@{{.FromImageDigest}}"}
	}

	output, err := b.command(ctx, append(arguments, "--", image)...).Output()
	if err != nil {
		return nil, fmt.Errorf("%s inspect: %w", b, err)
	}
	return strings.Fields(string(output)), nil
}

// String returns the name of the command.
func (b Builder) String() string { return string(b) }

// Save writes an image in the format of "docker save". It names no file, because Docker's snap sees other directories.
func (b Builder) Save(ctx context.Context, image string, to io.Writer) error {
	if strings.HasPrefix(image, "-") {
		return fmt.Errorf("invalid image name %.80q", image)
	}

	arguments := []string{"save", image}
	if b == "buildah" {
		arguments = []string{"push", "--quiet", image, "docker-archive:/dev/stdout"}
	}

	var complaint strings.Builder
	command := b.command(ctx, arguments...)
	command.Stdout = to
	command.Stderr = &complaint
	if err := command.Run(); err != nil {
		return fmt.Errorf("%s %s: %s", b, arguments[0], cmp.Or(strings.TrimSpace(complaint.String()), err.Error()))
	}
	return nil
}
