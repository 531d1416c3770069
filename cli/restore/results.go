package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// results records how each project of a command has fared. A project that has not failed so far has a nil error.
//
// The project is the unit of failure. Every step that works on several projects goes through try or each, so that nothing
// which one project stores or defines can keep the others from being restored.
type results map[string]error

// try takes a step for a project, unless an earlier step has failed.
func (r results) try(project string, step func() error) {
	if r[project] == nil {
		r[project] = step()
	}
}

// each takes a step for every plan. A volume that projects share is restored by one of them, and if that project fails, the
// others must not start without the data.
func (r results) each(plans []*restorePlan, step func(*restorePlan) error) {
	for _, p := range plans {
		r.try(p.Project, func() error { return step(p) })
	}

	for hasSpread := true; hasSpread; {
		hasSpread = false
		for _, p := range r.remaining(plans) {
			r[p.Project] = r.checkSharedVolumes(p, plans)
			hasSpread = hasSpread || r[p.Project] != nil
		}
	}
}

func (r results) checkSharedVolumes(p *restorePlan, plans []*restorePlan) error {
	for _, other := range plans {
		if r[other.Project] == nil {
			continue
		}

		specs, err := p.revisions(workload.RestoreDone)
		if err != nil {
			return err
		}
		for _, v := range other.Volumes {
			if firstUser(specs, v.Name) != "" {
				return exit.Errorf(exit.Failed, "it shares volume %s with %s, whose restore has failed", v.Name, other.Project)
			}
		}
	}

	return nil
}

// remaining returns the plans whose projects have not failed.
func (r results) remaining(plans []*restorePlan) []*restorePlan {
	return slices.DeleteFunc(slices.Clone(plans), func(p *restorePlan) bool { return r[p.Project] != nil })
}

// ErrPartial is in the chain of the error of a command that has restored some projects, and has failed for others.
var ErrPartial = errors.New("some projects were not restored")

// err returns the command's error, which names each project that has failed.
func (r results) err() error {
	all := &exit.Error{Code: exit.NeedsDNS}
	var causes []error
	var failed, succeeded []string
	for _, project := range slices.Sorted(maps.Keys(r)) {
		err := explainDamage(r[project], project)
		if len(r) == 1 {
			return err
		}

		// A project that lacks only its DNS records has been restored.
		code := exitCodeOf(err)
		if code == exit.OK || code == exit.NeedsDNS {
			succeeded = append(succeeded, project)
		} else {
			failed = append(failed, project)
			all.Code = min(all.Code, code)
		}
		if err == nil {
			continue
		}

		causes = append(causes, err)
		for line := range strings.Lines(err.Error()) {
			if !output.IsDetail(line) {
				line = "project " + project + ": " + line
			}
			all.Lines = append(all.Lines, strings.TrimSuffix(line, "\n"))
		}
	}

	if len(causes) == 0 {
		return nil
	}
	if len(failed) > 0 && len(succeeded) > 0 {
		causes = append(causes, ErrPartial)
		all.Lines = append(all.Lines, fmt.Sprintf("could not restore %s; this does not affect %s", strings.Join(failed, ", "),
			strings.Join(succeeded, ", ")))
	}

	all.Code = cmp.Or(r.interruption(), all.Code)
	all.Cause = errors.Join(causes...)
	return all
}

// interruption returns the exit status of a command that was cancelled or has lost its cell, and otherwise 0.
func (r results) interruption() int {
	for _, err := range r {
		if code := exitCodeOf(err); code == exit.Interrupted || code == exit.Unreachable {
			return code
		}
	}
	return 0
}

func exitCodeOf(err error) int {
	failure, hasStatus := errors.AsType[*exit.Error](err)
	switch {
	case err == nil:
		return exit.OK
	case errors.Is(err, context.Canceled):
		return exit.Interrupted
	case hasStatus:
		return failure.Code
	}
	return exit.Failed
}

// explainDamage adds the command that restores the newest intact backup to an error that names one.
func explainDamage(err error, project string) error {
	damage, isDamaged := errors.AsType[*volumes.DamagedError](err)
	if !isDamaged || damage.Newest.ID == "" {
		return err
	}

	command := cmdline.Format("colloid restore %s --from %s", project, damage.Newest.ID)
	if project == "" {
		command = cmdline.Format("colloid restore --all --from %s", damage.Newest.ID)
	}
	return exit.WithLine(err, "  To restore that backup instead, abort this restore if it has begun, and run `"+command+"`.")
}
