package workloads

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/images/builder"
)

// buildFlags are the flags of the commands that build images.
type buildFlags struct {
	always, never bool
	builder       string
	arguments     []string // for the builder, besides those of the file
}

func (f *buildFlags) register(command *cobra.Command) {
	command.Flags().BoolVar(&f.always, "build", false, "build the images of a Compose file on this machine, and push them")
	images.RegisterBuilder(command, &f.builder)
}

// buildNeeded builds as Docker Compose does: all images with --build, and otherwise those that cannot be found.
func (f *buildFlags) buildNeeded(ctx context.Context, a *client.App, p *placedProject, all []draft) error {
	if !f.always {
		takeDockersImages(ctx, a, p, all)
	}

	needed := slices.DeleteFunc(slices.Clone(all), func(d draft) bool {
		key := cmp.Or(d.basis, d.Key)
		if f.never || d.isPinnedAnew || !p.BuildsImage(client.NameOf(key)) {
			return true
		}
		return !f.always && (d.hasImageLineOf(p.stored[key]) || d.imageExists(ctx, a))
	})
	if len(needed) == 0 {
		return nil
	}
	return f.buildImages(ctx, a, p.Project, needed, all)
}

// imageExists reports whether this machine has pushed the workload's image, or a registry that may be asked has it.
func (d *draft) imageExists(ctx context.Context, a *client.App) bool {
	image := d.Spec.Image
	if a.PushedImages().Find(image) != nil {
		return true
	}
	if d.isLocal {
		return a.PulledImage(image).Load() != nil
	}

	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()

	find := func(s *client.Session) error {
		_, err := images.NewTagResolver(s).Current(ctx, image)
		return err
	}
	return !strings.HasPrefix(image, "localhost/") && a.With(find) == nil
}

// buildImages builds and pushes the images of the selected services that have a build section. It pins all workloads that use them.
func (f *buildFlags) buildImages(ctx context.Context, a *client.App, project *compose.Project, selected, all []draft) error {
	architecture, err := cellArchitecture(a)
	if err != nil {
		return err
	}

	builds, err := project.Builds("linux/" + architecture)
	if err != nil {
		return exit.Rejected(err.Error())
	}

	builds = slices.DeleteFunc(builds, func(build compose.Build) bool {
		return !slices.ContainsFunc(selected, func(d draft) bool { return d.Spec.Image == build.Image })
	})
	if len(builds) == 0 {
		a.Talk("no service has a build section")
		return nil
	}

	candidates, err := images.Builders(a, f.builder)
	if err != nil {
		return err
	}

	b, err := builder.FirstWorking(ctx, candidates)
	if err != nil {
		return exit.Rejected(err.Error())
	}

	for _, build := range builds {
		a.Talk("%s: building with %s", build.Image, b)
		if err := f.runBuild(ctx, a, b, project, build); err != nil {
			return &exit.Error{Code: exit.Failed, Lines: []string{build.Image + ": " + err.Error()}, Outcome: "nothing was written", Cause: ctx.Err()}
		}
	}

	for _, build := range builds {
		pushed, err := images.PushBuilt(ctx, a, b, build.LocalName, build.Image)
		if err != nil {
			return err
		}

		for i := range all {
			if d := &all[i]; d.Spec.Image == build.Image {
				if err := d.pin(pushed); err != nil {
					return exit.Rejected(d.Name() + ": " + err.Error())
				}
			}
		}
	}

	return nil
}

func (f *buildFlags) runBuild(ctx context.Context, a *client.App, b builder.Builder, project *compose.Project, build compose.Build) error {
	inputs, err := project.OpenBuild(build)
	if err != nil {
		return err
	}

	// A copy of the context may be large, so an interrupt must wait for its removal.
	defer a.HandlesInterrupt.Store(a.HandlesInterrupt.Swap(true))
	defer inputs.Close()

	if inputs.HidesCredentials() {
		a.Talk("%s: the build does not get the credentials in .git; use `secrets` for those that it needs", build.Image)
	}

	run := func(arguments []string) error {
		return b.Build(ctx, slices.Insert(arguments, slices.Index(arguments, "--"), f.arguments...), a.Errors)
	}
	if b.IsSnap() {
		err = run(inputs.Arguments())
	} else {
		err = inputs.Show(b.StaysInContext(), run)
	}
	if err != nil {
		return err
	}

	for _, name := range build.Tags {
		if err := b.Tag(ctx, build.LocalName, name); err != nil {
			return err
		}
	}
	return nil
}

// cellArchitecture returns the architecture of the cell that receives images. It may differ from this machine's.
func cellArchitecture(a *client.App) (architecture string, err error) {
	err = a.With(func(s *client.Session) error {
		architecture, err = client.Agree(s, "the architecture of "+s.Path, func(host *client.Session) (string, error) {
			status, err := host.Status()
			for _, cell := range status.Cells {
				if cell.ID == s.Cell() || (cell.Self && s.Cell() == "") {
					return cell.Arch, nil
				}
			}
			return "", err
		})
		return err
	})
	if err == nil && !slices.Contains(architectures, architecture) { // the name becomes an argument of the builder
		err = exit.Errorf(exit.Failed, "the host reports the architecture %.20q\n  Check runnerd in `colloid status`.", architecture)
	}

	return architecture, err
}
