package workloads

import (
	"context"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/images"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// findOldFiles looks for the anonymous volumes that hide files of a service's image. The plan then refuses those or, with -V, renews
// them. project may be nil.
func (f *applyFlags) findOldFiles(ctx context.Context, s *client.Session, project *placedProject, named []string, goal plan.Goal) error {
	if project == nil {
		return nil
	}

	for i := range goal.Workloads {
		d := &goal.Workloads[i]
		c := fileComparison{Desired: d, old: project.storedOf(d.Name())}
		if c.old == nil {
			continue
		}

		for _, v := range d.Spec.Volumes {
			if project.isAnonymous(d.Name(), v) && !v.NoCopy && findVolume(c.old, v.Name) != nil {
				c.volumes = append(c.volumes, v)
			}
		}

		hasNewImage := c.old.ImageDigest != d.Spec.ImageDigest
		switch {
		case len(c.volumes) == 0:
		case f.renew:
			if err := c.chooseRenewed(ctx, s, len(named) > 0 && isNamed(project.Project, d.Name(), named)); err != nil {
				return err
			}
		case hasNewImage && !s.App.Accepted.Lifts(accept.OldFiles, d.Name()) && followsDown(s, c.old):
			c.reportOld(ctx, s, project.ServiceOf(d.Name()))
		}
	}
	return nil
}

// followsDown reports whether a service is down, or runs only because a refusal has started it again. Without `down`, Docker
// hands the anonymous volumes on to the new container too.
func followsDown(s *client.Session, deployed *workload.Spec) bool {
	if deployed.Down {
		return true
	}

	releases, err := s.Releases(deployed.Project)
	if err != nil || len(releases) == 0 {
		return err != nil
	}
	return len(releases[0].Refused) > 0 && releases[0].Refused[0] != api.RefusedImage
}

// fileComparison compares the image of a service with its deployed one, at the paths of its anonymous volumes.
type fileComparison struct {
	*plan.Desired
	old     *workload.Spec
	volumes []workload.Volume
}

// differing returns the volumes at whose paths the new image has regular files that the old one lacks. A nil old spec has none.
func (c fileComparison) differing(ctx context.Context, s *client.Session, old *workload.Spec) ([]workload.Volume, error) {
	if old != nil && old.ImageDigest == c.Spec.ImageDigest {
		return nil, nil
	}

	var paths []string
	for _, v := range c.volumes {
		paths = append(paths, v.MountPath)
	}
	next, err := images.HashFiles(ctx, s, c.Spec, paths)
	if err != nil || len(next) == 0 {
		return nil, err
	}

	var previous map[string]string
	if old != nil {
		previous, err = images.HashFiles(ctx, s, old, paths)
	}
	if err != nil {
		return nil, err
	}

	return slices.DeleteFunc(slices.Clone(c.volumes), func(v workload.Volume) bool {
		return next[v.MountPath] == "" || next[v.MountPath] == previous[v.MountPath]
	}), nil
}

// reportOld records the volumes that keep the plan from going on.
func (c fileComparison) reportOld(ctx context.Context, s *client.Session, service string) {
	stale, err := c.differing(ctx, s, c.old)
	doubt := ""
	if err != nil {
		stale = c.volumes
		doubt = exit.CauseOf(err)
	}

	for _, v := range stale {
		// The scripts of a service that an earlier version has deployed keep working, until its image line changes.
		isExempt := v.Anonymous == workload.NotAnonymous && c.old.Image == c.Spec.Image
		if !isExempt {
			c.OldFiles = append(c.OldFiles, plan.OldFiles{Path: v.MountPath, Doubt: doubt})
		} else if err == nil {
			c.Notes = append(c.Notes, plan.Note{Message: "warning: " + c.Name() + " keeps the old image's files in the anonymous volume at " + v.MountPath +
				"\n  To replace all of the volume's content with the new image's files, run `" + cmdline.Format("colloid up -d -V %s", service) + "`."})
		}
	}
}

// chooseRenewed selects the volumes that -V empties. Unlike under Docker, that is never one at whose path the image has no files, such
// as a database's. Unless the operator has named the service, those files must also have changed.
func (c fileComparison) chooseRenewed(ctx context.Context, s *client.Session, isNamed bool) error {
	old := c.old
	if isNamed {
		old = nil
	}

	renewed, err := c.differing(ctx, s, old)
	if err != nil {
		return exit.Errorf(exit.Failed, "%s: cannot tell which volumes to renew, so nothing was written: %w\n"+
			"  If the previous image is gone, name the service after -V.", c.Name(), err)
	}

	for _, v := range c.volumes {
		note := c.Name() + " keeps the data in " + v.MountPath + ", because its image has no new files there"
		if slices.Contains(renewed, v) {
			c.Renews = append(c.Renews, v.Name)
			note = c.Name() + ": the image's files replace the content of " + v.MountPath + ", after a snapshot"
		}
		c.Notes = append(c.Notes, plan.Note{Message: note})
	}
	return nil
}

// stopRenewed takes down the services whose volumes a goal renews. A container that ran on would fill them from the old image.
func (f *applyFlags) stopRenewed(ctx context.Context, s *client.Session, project *placedProject, goal plan.Goal) error {
	var keys []string
	for _, d := range goal.Workloads {
		if len(d.Renews) > 0 {
			keys = append(keys, deploy.KeyOf(project.stored, d.Name()))
		}
	}
	if len(keys) == 0 || f.DryRun {
		return nil
	}

	o, err := OwnEntry(s)
	if err != nil {
		return err
	}
	if o.Role == trust.RoleDeploy {
		return exit.Errorf(exit.Failed, "operator %s may not empty a volume, so nothing was written: -V needs an admin", o.Name)
	}
	if _, err := deploy.Prepare(s, goal); err != nil {
		return err
	}

	defer redirectOutput(s.App, s.App.Errors)() // standard output has one result for each workload
	_, err = deploy.Commit(ctx, s, plan.Goal{Edits: plan.Edits(plan.Down, keys)}, deploy.Flags{Wait: deploy.WaitFlags{Enabled: true, Timeout: f.Wait.Timeout}})
	return err
}

// emptyRenewed deletes the volumes that a plan renews. The hosts fill a missing volume from the image.
func emptyRenewed(ctx context.Context, s *client.Session, c *deploy.Change) error {
	for _, st := range c.Steps {
		for _, v := range c.Status.Volumes {
			if len(st.Renews) == 0 || !st.Spec.IsVolumeGroup(st.Key, v.Name) {
				continue
			}
			if err := volumes.RemoveMembers(ctx, s, v.Name, st.Renews); err != nil {
				return exit.WithLine(exit.Wrap("renew "+strings.Join(st.Renews, ", "), err), st.Name()+" is down\n  Repeat the command.")
			}
		}
	}
	return nil
}
