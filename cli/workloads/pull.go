package workloads

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/internal/workload"
)

const nextDeployHelp = `Nothing that runs is changed. The next "colloid up" or "colloid apply" on this machine deploys these images, unless
someone has deployed another image in the meantime. "colloid run" uses the new images at once.`

// imageFlags are the flags that pull and build share.
type imageFlags struct {
	files                   fileFlags
	quiet, withDependencies bool
}

func (f *imageFlags) register(command *cobra.Command, dependencies string) {
	f.files.register(command)
	command.Flags().BoolVarP(&f.quiet, "quiet", "q", false, "do not print the results")
	command.Flags().BoolVar(&f.withDependencies, dependencies, false, "include the dependencies of the named services")
}

// load returns the named services, and all others that have the same images. On a Docker host, a tag means one image too.
func (f *imageFlags) load(a *client.App, services []string) (*placedProject, []draft, error) {
	f.files.quiet = true
	f.files.compose.Build = true
	f.files.compose.Services = services
	project, err := f.files.needProject(a)
	if err != nil {
		return nil, nil, err
	}

	p, err := placeProject(a, f.files, project)
	if err != nil {
		return nil, nil, err
	}
	selected, err := selectServices(project, p.blocks, services)
	if err != nil {
		return nil, nil, err
	}

	isWanted := map[string]bool{}
	for _, b := range selected {
		if f.withDependencies || isNamed(project, b.Name, services) {
			isWanted[b.Spec.Image] = true
		}
	}

	all, err := p.prepare(a, f.files, slices.DeleteFunc(p.blocks, func(b workload.Block) bool { return !isWanted[b.Spec.Image] }))
	return p, all, err
}

// record keeps the images that the services have just been pinned to for their next deploy.
func (f *imageFlags) record(a *client.App, p *placedProject, all []draft) error {
	for _, d := range all {
		stored := p.stored[cmp.Or(d.basis, d.Key)]
		deployed := digestOrNone(stored)
		result, text := "unchanged", "is up to date"
		if d.resolved == nil || d.resolved.Digest == deployed {
			d.nextImage(a).Forget()
		} else {
			if err := d.nextImage(a).Save(&client.NextImage{Resolved: *d.resolved, Replaces: deployed}); err != nil {
				return exit.Errorf(exit.Failed, "record the image of %s: %w", d.Name(), err)
			}
			result, text = "updated", fmt.Sprintf("is %.19s, which the next `colloid up` deploys", d.resolved.Digest)
			if hasFailed(stored, d.resolved.Digest) {
				text = fmt.Sprintf("is %.19s, which has failed before, so `colloid up` keeps it out", d.resolved.Digest)
			}
		}

		a.Result.Add(client.KindImage, d.Spec.Image, result)
		if !f.quiet {
			a.Data("%s: %s %s", d.Name(), d.Spec.Image, a.Advise(text))
		}
	}
	return nil
}

// PullCommand returns `colloid pull`.
func PullCommand(a *client.App) *cobra.Command {
	var f imageFlags
	var ignoreBuildable, ignoreFailures bool
	command := &cobra.Command{
		Use:     "pull [SERVICE...]",
		Short:   "Look up the newest images for the next deploy",
		Long:    "Finds the image that each service's tag points to now. The hosts download an image when it is deployed.\n\n" + nextDeployHelp,
		Example: "  colloid pull\n  colloid up -d",
		Args:    cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, services []string) error {
			p, all, err := f.load(a, services)
			if err != nil {
				return err
			}

			all = slices.DeleteFunc(all, func(d draft) bool {
				isOnlyBuilt := d.isBuilt && (ignoreBuildable || !images.HasRegistry(d.Spec))
				return d.isLocal || isOnlyBuilt
			})
			return a.With(func(s *client.Session) error {
				found, err := pullImages(s, all, func(d draft) bool { return ignoreFailures || d.isBuilt })
				if err != nil {
					return err
				}
				return f.record(a, p, found)
			})
		},
	}

	f.register(command, "include-deps")
	command.Flags().BoolVar(&ignoreBuildable, "ignore-buildable", false, "skip the images that the project builds")
	command.Flags().BoolVar(&ignoreFailures, "ignore-pull-failures", false, "skip the images that cannot be found")
	return command
}

// pullImages pins services to the images that their tags point to now, and returns those for which that has worked.
func pullImages(s *client.Session, all []draft, mayFail func(draft) bool) (found []draft, err error) {
	stored, err := s.ReadAll()
	if err != nil {
		return nil, err
	}

	tags := images.NewTagResolver(s)
	for i := range all {
		d := &all[i]
		d.pull = true
		d.Notes = nil

		switch err := resolveImages(s.App, tags, stored, all[i:i+1]); {
		case err != nil && !mayFail(*d):
			return nil, err
		case err != nil:
			s.App.Talk("warning: %s is skipped, because %s cannot be pulled", d.Name(), d.Spec.Image)
		case d.pull && d.resolved == nil && len(d.Notes) > 0: // it keeps an image that may not be the newest
			s.App.TalkGrouped([]string{d.Notes[0].Message})
		default:
			found = append(found, *d)
		}
	}
	return found, nil
}

// BuildCommand returns `colloid build`.
func BuildCommand(a *client.App) *cobra.Command {
	var f imageFlags
	var build buildFlags
	var variables []string
	command := &cobra.Command{
		Use:     "build [SERVICE...]",
		Short:   "Build images for the next deploy",
		Long:    "Builds the services' images on this machine with Docker, Podman or Buildah, and sends them to the cluster.\n\n" + nextDeployHelp,
		Example: "  colloid build --pull web\n  colloid up -d",
		Args:    cobra.ArbitraryArgs,
		RunE: func(command *cobra.Command, services []string) error {
			for _, name := range []string{"pull", "no-cache", "quiet"} {
				if isSet, _ := command.Flags().GetBool(name); isSet {
					build.arguments = append(build.arguments, "--"+name)
				}
			}
			for _, variable := range variables {
				build.arguments = append(build.arguments, "--build-arg="+variable)
			}

			p, all, err := f.load(a, services)
			if err != nil {
				return err
			}

			a.Announce(p.Name)
			if err := build.buildImages(command.Context(), a, p.Project, all, all); err != nil {
				return err
			}
			return f.record(a, p, slices.DeleteFunc(all, func(d draft) bool { return d.resolved == nil }))
		},
	}

	f.register(command, "with-dependencies")
	images.RegisterBuilder(command, &build.builder)
	command.Flags().Bool("pull", false, "use the newest base images")
	command.Flags().Bool("no-cache", false, "do not use the builder's cache")
	command.Flags().StringArrayVar(&variables, "build-arg", nil, "set the build-time variable NAME=VALUE; may be repeated")
	return command
}

// hasFailed reports whether a stored spec, which may be nil, marks an image as failed.
func hasFailed(stored *workload.Spec, image string) bool {
	digest, isValid := client.ParseDigest(image)
	return stored != nil && isValid && stored.Marks.Find(digest) != nil
}
