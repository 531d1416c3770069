package restore

import (
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/workloads"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// ReleasesCommand returns `colloid releases`.
func ReleasesCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:     "releases [PROJECT]",
		Aliases: []string{"release"},
		Short:   "List what was deployed, by whom, and whether it worked",
		Long: `Each deploy, rollback or restore that changes a project records a release. The cluster keeps the last eight releases
and the last good release, with their secrets, files and pushed images. PROJECT can also be a workload that belongs
to no project. The default is the Compose project in the working directory.

A release is good once its services have stayed healthy for a probation period and its routes work. A release is
unproven if it is still in progress, or was replaced before it had a result.

DATA is the time of the snapshots that "colloid rollback --with-data" would restore for a release. These snapshots
are taken when the next release begins. They are kept for seven days if the hosts have enough free space.`,
		Example:           "  colloid releases shop\n  colloid releases status shop --wait",
		ValidArgsFunction: a.CompleteKeys,
		Args: func(_ *cobra.Command, arguments []string) error {
			if len(arguments) > 1 || slices.Contains(arguments, "") {
				return exit.Errorf(exit.Usage, "usage: colloid releases [PROJECT]\n  To return to a release, use `colloid rollback`.")
			}
			return nil
		},
		RunE: func(command *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				project, _, err := projectOf(s, arguments)
				if err != nil {
					return err
				}

				h, err := deploy.FindHistory(s, project)
				if err != nil {
					return err
				}

				snapshots, err := readSnapshots(command.Context(), s, h.Status, h.AllVolumes())
				if err != nil {
					a.Talk("warning: some releases may have data that is not shown: %v", err)
				}
				return printReleases(a, h, format, snapshots)
			})
		},
	}

	format.Register(command, []releaseRow{})
	command.AddCommand(workloads.RolloutStatusCommand(a))
	return a.InProject(command)
}

// releaseRow is one element of `colloid releases -o json`.
type releaseRow struct {
	api.Release
	Current bool `json:"current"`
	// Data is the time of the snapshots with which a rollback can return to the release, or zero.
	Data time.Time `json:"data,omitzero"`
	// Versions has the version of each workload, as status shows it, by name.
	Versions map[string]string `json:"versions"`
}

func printReleases(a *client.App, h *deploy.History, format client.OutputFormat, snapshots Snapshots) error {
	rows := []releaseRow{}
	for i, release := range h.Releases {
		row := releaseRow{Release: release, Current: h.Current == &h.Releases[i], Versions: map[string]string{}}
		row.Data = snapshots.dataOf(h, release)
		row.Revisions = nil // specs contain variables
		for _, revision := range release.Revisions {
			if spec, err := workload.Decode(revision.Spec); err == nil {
				row.Versions[client.NameOf(revision.Key)] = fmt.Sprintf("%016x", spec.InstanceDigest())
			}
		}
		rows = append(rows, row)
	}
	if format == client.FormatJSON {
		return a.PrintJSON(rows)
	}

	const minutes = "2006-01-02 15:04"
	t := output.NewTable(a.Output, "RELEASE", "ID", "TIME", "OPERATOR", "COMMIT", "DATA", "RESULT", "SUMMARY")
	for _, row := range rows {
		result := string(row.Outcome)
		if row.Current {
			result = "current, " + result
		}
		data := "-"
		if !row.Data.IsZero() {
			data = row.Data.Local().Format(minutes)
		}
		t.Row(fmt.Sprint(row.Number), fmt.Sprintf("%.8s", row.ID), row.Time.Local().Format(minutes),
			output.OrDash(row.Operator), output.OrDash(row.Commit), data, result, row.Summary)
	}

	if err := t.Flush(); err != nil {
		return err
	}

	// The last good release is the one to which a rollback returns by default.
	i := slices.IndexFunc(rows, func(row releaseRow) bool { return !row.Current && row.Outcome == api.ReleaseGood })
	if i >= 0 && rows[i].Data.IsZero() && len(h.VolumesOf(deploy.SpecsOf(h.Releases[i]))) > 0 {
		a.Talk("a rollback to release %d cannot bring back its data, because its snapshots were not found\n"+
			"  To find a backup of that time, run `colloid backups ls`.", rows[i].Number)
	}
	return nil
}
