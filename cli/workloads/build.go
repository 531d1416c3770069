package workloads

import (
	"context"
	"os"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/images/builder"
)

// buildImages builds and pushes the images of a project's services that have a build section, and pins their workloads.
func buildImages(ctx context.Context, a *client.App, builderName string, project *compose.Project, all []draft) error {
	architecture, err := cellArchitecture(a)
	if err != nil {
		return err
	}

	builds, err := project.Builds("linux/" + architecture)
	if err != nil {
		return exit.Rejected(err.Error())
	}

	// Only some of the services may have been selected.
	builds = slices.DeleteFunc(builds, func(build compose.Build) bool {
		return !slices.ContainsFunc(all, func(d draft) bool { return d.Spec.Image == build.Image })
	})
	if len(builds) == 0 {
		a.Talk("no service has a build section")
		return nil
	}

	candidates, err := images.Builders(a, builderName)
	if err != nil {
		return err
	}

	b, err := builder.FirstWorking(ctx, candidates)
	if err != nil {
		return exit.Rejected(err.Error())
	}

	for _, build := range builds {
		a.Talk("%s: building with %s", build.Image, b)
		if err := runBuild(ctx, a, b, project, build); err != nil {
			return &exit.Error{Code: exit.Failed, Lines: []string{build.Image + ": " + err.Error(), "nothing was written"}, Cause: ctx.Err()}
		}
	}

	for _, build := range builds {
		pushed, err := images.Push(ctx, a, []builder.Builder{b}, build.LocalName, build.Image)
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

func runBuild(ctx context.Context, a *client.App, b builder.Builder, project *compose.Project, build compose.Build) error {
	copied, err := project.HideCredentials(&build)
	if err != nil {
		return err
	}

	if copied != "" {
		a.Talk("%s: the build does not get the credentials in .git; use `secrets` for those that it needs", build.Image)
		// The copy may be large, so an interrupt must wait for its removal.
		defer a.HandlesInterrupt.Store(a.HandlesInterrupt.Swap(true))
		defer os.RemoveAll(copied)
	}
	if err := b.Build(ctx, build.Arguments, a.Errors); err != nil {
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
			status, err := host.Status(false)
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
