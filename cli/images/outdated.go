package images

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// OutdatedImage is a workload whose image tag has moved in its registry.
type OutdatedImage struct {
	Project   string `json:"project,omitempty"`
	Workload  string `json:"workload"`
	Image     string `json:"image"`     // as in the workload's file, without a digest
	Deployed  string `json:"deployed"`  // sha256:...
	Available string `json:"available"` // the digest that the tag has now
}

// HasRegistry reports whether a workload runs a container image whose name could be looked up in a registry.
func HasRegistry(spec *workload.Spec) bool {
	return spec.Runtime == workload.RuntimeOCI && !strings.HasPrefix(spec.Image, "localhost/")
}

func imageOutdated(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "outdated",
		Short: "List the workloads whose image tag now points to another image",
		Long: `Compares the image of each workload, in all projects, with the image that its tag names in the registry now. It changes
nothing, and Docker Hub does not count its requests as pulls. To update a project, run "colloid up -d --pull always" beside its file,
or "colloid update" on a host. If the file pins a digest, change that digest instead.

It does not look for other tags, such as 1.28 for 1.27. It skips pushed and loaded images, unless they came from the
registry, and a move or this machine has pushed them.
The exit status is 1 if any tag could not be checked.`,
		Example: "  colloid images outdated",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			return a.With(func(s *client.Session) error {
				report, err := checkTags(command.Context(), s, func(string, *workload.Spec) bool { return true })
				if err != nil {
					return err
				}
				if err := report.print(a, format); err != nil || len(report.failures) == 0 {
					return err
				}
				return &exit.Error{Code: exit.Failed, Lines: report.failures}
			})
		},
	}

	format.Register(command, []OutdatedImage{})
	return command
}

// tagReport is the result of comparing all workloads with their registries.
type tagReport struct {
	checked  int
	outdated []OutdatedImage
	failures []string
}

// FindOutdated compares the selected workloads with their registries. failures describes the tags that could not be checked.
func FindOutdated(ctx context.Context, s *client.Session, isSelected func(key string, _ *workload.Spec) bool) (_ []OutdatedImage, failures []string, _ error) {
	report, err := checkTags(ctx, s, isSelected)
	if err != nil {
		return nil, nil, err
	}
	return report.outdated, report.failures, nil
}

func checkTags(ctx context.Context, s *client.Session, isSelected func(key string, _ *workload.Spec) bool) (*tagReport, error) {
	status, err := s.Status()
	if err != nil {
		return nil, err
	}
	all, err := s.Workloads()
	if err != nil {
		return nil, err
	}

	report, tags := &tagReport{outdated: []OutdatedImage{}}, NewTagResolver(s)
	for _, stored := range all {
		for _, v := range client.LiveValues(stored) {
			spec, err := workload.Decode(v.Value)
			if err != nil {
				report.failures = append(report.failures, fmt.Sprintf("cannot read %s: %v", client.NameOf(stored.Key), err))
				continue
			}

			isPushed := slices.ContainsFunc(status.Images, func(i api.PushedImage) bool { return i.Digest == client.ImageDigest(spec) })
			record := s.App.PushedImages().Find(spec.Image)
			if record == nil {
				record = client.RecordOfMove(spec)
			}

			follows := !isPushed || (record != nil && record.FollowsRegistry())
			canBeOutdated := HasRegistry(spec) && follows && !spec.IsRehearsal
			if canBeOutdated && isSelected(stored.Key, spec) {
				report.check(ctx, tags, client.NameOf(stored.Key), spec, record)
			}
		}
	}

	slices.SortFunc(report.outdated, func(a, b OutdatedImage) int { return strings.Compare(a.Workload, b.Workload) })
	return report, ctx.Err()
}

func (r *tagReport) check(ctx context.Context, tags *TagResolver, name string, spec *workload.Spec, pushed *client.PushedImage) {
	current, err := tags.Current(ctx, spec.Image)
	switch {
	case err != nil:
		r.failures = append(r.failures, fmt.Sprintf("cannot check %s of %s: %v", spec.Image, name, err))
	case current.Loaded:
		r.failures = append(r.failures, fmt.Sprintf("cannot check %s of %s: %s", spec.Image, name, RegistryFailure(spec.Image, current)))
	case !pushed.IsSame(client.ImageDigest(spec), current.Digest):
		r.outdated = append(r.outdated, OutdatedImage{spec.Project, name, spec.Image, client.ImageDigest(spec), current.Digest})
	default:
		r.checked++
	}
}

func (r *tagReport) print(a *client.App, format client.OutputFormat) error {
	if format == client.FormatJSON {
		return a.PrintJSON(r.outdated)
	}
	if len(r.outdated) == 0 {
		a.Talk("checked %s, and found no tag that has moved", output.Counted(r.checked, "workload"))
		return nil
	}

	t := output.NewTable(a.Output, "PROJECT", "WORKLOAD", "IMAGE", "DEPLOYED", "AVAILABLE")
	for _, o := range r.outdated {
		t.Row(output.OrDash(o.Project), o.Workload, o.Image, shortDigest(o.Deployed), shortDigest(output.Printable(o.Available)))
	}
	if err := t.Flush(); err != nil {
		return err
	}

	a.Talk("to update a project, run `colloid up -d --pull always` beside its file, or `sudo colloid update PROJECT` on a host")
	return nil
}
