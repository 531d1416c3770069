package workloads

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// ReleasesCommand returns `colloid releases`.
func ReleasesCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:     "releases PROJECT",
		Aliases: []string{"release", "rollout"},
		Short:   "List what was deployed, by whom, and whether it worked",
		Long: `Each apply, rollback or restore that changes a project records a release. A workload outside a project is a project
of one. The cluster keeps the last eight releases and the last good one, with their secrets, files and pushed images.

A release is good once it has passed its probation and its routes work. It is unproven if it is still in progress, or was
replaced before it had a result.

DATA is the time of the snapshots with which "colloid rollback --with-data" can return to a release. They are taken when
the next release begins, and kept for seven days if there is room.`,
		Example:           "  colloid releases shop\n  colloid releases status shop --wait",
		ValidArgsFunction: a.CompleteKeys,
		Args: func(_ *cobra.Command, arguments []string) error {
			if len(arguments) != 1 || arguments[0] == "" {
				return exit.Errorf(exit.Usage, "usage: colloid releases PROJECT; to return to a release, use `colloid rollback`")
			}
			return nil
		},
		RunE: func(command *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				h, err := findHistory(s, arguments[0])
				if err != nil {
					return err
				}

				snapshots, err := readSnapshots(command.Context(), s, h.status, h.allVolumes(), false)
				if err != nil {
					a.Talk("warning: some releases may have data that is not shown: %v", err)
				}
				return h.print(a, format, snapshots)
			})
		},
	}

	format.Register(command, []releaseRow{})
	command.AddCommand(rolloutStatusCommand(a))
	return command
}

// history holds the releases of a project, and its present state.
type history struct {
	project  string
	status   *api.Status
	releases []api.Release             // newest first
	current  *api.Release              // the newest that the stored workloads match, or nil
	stored   map[string]*workload.Spec // the project's workloads by key, except for those in conflict
}

// projectOf returns the name under which a workload's releases are kept.
func projectOf(key, project string) string { return cmp.Or(project, client.NameOf(key)) }

// findHistory reads the history of the project that has a name, or else of the named workload's project.
func findHistory(s *client.Session, name string) (*history, error) {
	status, err := s.Status(false)
	if err != nil {
		return nil, err
	}

	if !slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Project == name }) {
		key, err := s.WorkloadKey(name)
		if err != nil {
			return nil, err
		}

		name = client.NameOf(key)
		if w := client.FindWorkload(status, key); w != nil {
			name = projectOf(key, w.Project)
		}
	}

	return readHistory(s, status, name)
}

func readHistory(s *client.Session, status *api.Status, project string) (h *history, err error) {
	h = &history{project: project, status: status, stored: map[string]*workload.Spec{}}
	h.releases, err = s.Releases(project)
	if err != nil {
		return nil, err
	}

	for _, w := range status.Workloads {
		if projectOf(w.Key, w.Project) != project || w.State == api.WorkloadConflict {
			continue
		}

		spec, _, err := storedSpec(s, w.Key)
		if err != nil {
			return nil, err
		}
		isMember := spec != nil && projectOf(w.Key, spec.Project) == project
		if isMember && spec.Client == "" { // the jobs of `colloid run` belong to no release
			h.stored[w.Key] = spec
		}
	}

	if at := slices.IndexFunc(h.releases, h.isCurrent); at >= 0 {
		h.current = &h.releases[at]
		h.current.Outcome = outcomeOf(status, h.current)
	}

	return h, nil
}

// storedSpec returns a spec that is stored under a key, or nil if there is none.
func storedSpec(s *client.Session, key string) (spec *workload.Spec, encoded []byte, err error) {
	entries, err := s.Get(key)
	if err != nil {
		return nil, nil, err
	}

	for _, v := range client.LiveValues(entries) {
		if spec, err := workload.Decode(v.Value); err == nil {
			return spec, v.Value, nil
		}
	}

	return nil, nil, nil
}

// presentKey returns the key that a workload has now, or "". A service's kind changes with its first or last volume.
func (h *history) presentKey(key string) string {
	if client.FindWorkload(h.status, key) != nil {
		return key
	}
	return storedKey(h.stored, client.NameOf(key))
}

// matches reports whether the stored workloads have the revisions of a release. Some may have been deleted since.
func (h *history) matches(release api.Release) bool {
	matched := false
	for _, revision := range release.Revisions {
		if h.presentKey(revision.Key) == "" {
			continue
		}

		spec, _ := workload.Decode(revision.Spec)
		if !workload.SameRevision(spec, h.stored[revision.Key]) {
			return false
		}
		matched = true
	}

	return matched
}

// isCurrent is like matches, but a release from before a restore has ended even if its code runs again.
func (h *history) isCurrent(release api.Release) bool {
	for key, spec := range specsOf(release) {
		if stored := h.stored[key]; stored != nil && stored.RestoreID > spec.RestoreID {
			return false
		}
	}
	return h.matches(release)
}

// outcomeOf judges the release that is current. An outage after its probation does not count against it.
func outcomeOf(status *api.Status, release *api.Release) api.ReleaseOutcome {
	outcome := api.ReleaseGood
	for _, revision := range release.Revisions {
		w := client.FindWorkload(status, revision.Key)
		spec, err := workload.Decode(revision.Spec)
		isJudged := err == nil && !revision.Skipped && spec.Schedule == ""
		if w == nil || !isJudged {
			continue
		}

		wasReady := w.Good && w.Desired == "" && w.State != api.WorkloadStalled
		hasPassed := isComplete(w) || wasReady
		switch {
		case hasPassed && isUnanswered(status, w):
			// Its instances are ready but serve no visitor, so a rollback must not choose it.
			return api.ReleaseFailed
		case hasPassed:
		case rolloutExit(w, true) == exit.NeedsOperator || w.State == api.WorkloadCrashLoop:
			return api.ReleaseFailed
		default:
			outcome = api.ReleaseUnproven
		}
	}

	return outcome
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

func (h *history) print(a *client.App, format client.OutputFormat, snapshots Snapshots) error {
	rows := []releaseRow{}
	for i, release := range h.releases {
		row := releaseRow{Release: release, Current: h.current == &h.releases[i], Versions: map[string]string{}}
		row.Data = h.dataOf(release, snapshots)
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

	return t.Flush()
}
