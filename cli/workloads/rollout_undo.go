package workloads

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

func rolloutHistoryCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:               "history NAME",
		Short:             "List the versions of a workload, newest first",
		Example:           "  colloid rollout history web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				key, err := s.FullKey(arguments[0])
				if err != nil {
					return err
				}

				present, err := currentRevision(s, key)
				if err != nil {
					return err
				}

				versions, err := previousRevisions(s, key)
				if err != nil {
					return err
				}
				if format == client.FormatJSON {
					return a.PrintJSON(historyRows(present, versions))
				}

				printHistory(a, present, versions)
				if len(versions) == 0 {
					a.Talk("%s has no previous versions", client.NameOf(key))
				}

				return nil
			})
		},
	}

	format.Register(command)
	return command
}

// historyRow is one element of `colloid rollout history -o json`.
type historyRow struct {
	Version string `json:"version"`
	Digest  string `json:"digest"`
	Current bool   `json:"current"`
	Outcome string `json:"outcome"`
	Summary string `json:"summary"`
}

func historyRows(present *specRevision, versions []specRevision) []historyRow {
	rows := []historyRow{}
	add := func(v *specRevision) {
		rows = append(rows, historyRow{v.name(), v.digest, v == present, cmp.Or(v.outcome, outcomeOpen), workload.Summary(v.spec)})
	}
	if present != nil {
		add(present)
	}

	for _, v := range versions {
		if present == nil || v.digest != present.digest {
			add(&v)
		}
	}

	return rows
}

// printHistory lists revisions and their outcomes. Like status, it names them by instance digest. Revisions that differ
// only in replicas or placement share that name, which then selects the newest.
func printHistory(a *client.App, present *specRevision, versions []specRevision) {
	seen := map[string]bool{}
	line := func(v *specRevision, mark string) {
		text := fmt.Sprintf("%s  %-15s  %s", v.name(), mark, output.Printable(workload.Summary(v.spec)))
		if seen[v.name()] {
			text += " (differs only in replicas or placement: --to " + v.digest + ")"
		}
		seen[v.name()] = true
		a.Data("%s", text)
	}
	if present != nil {
		line(present, strings.TrimSuffix("current, "+present.outcome, ", "))
	}

	for i := range versions {
		if v := &versions[i]; present == nil || v.digest != present.digest {
			line(v, cmp.Or(v.outcome, outcomeOpen))
		}
	}
}

// specRevision is one revision of a workload's spec.
type specRevision struct {
	digest  string // digest of the whole spec
	spec    *workload.Spec
	encoded []byte
	outcome string // outcomeGood, outcomeFailed, or "" if replaced before the rollout finished
}

// Rollout outcomes, as stored by cells and shown in the history.
const (
	outcomeGood   = "good"
	outcomeFailed = "failed"
	outcomeOpen   = "unproven"
)

// name returns the instance digest, which status shows as the version.
func (v *specRevision) name() string { return fmt.Sprintf("%016x", v.spec.InstanceDigest()) }

// is reports whether to, in lower case, is a prefix of the revision's instance digest or spec digest.
func (v *specRevision) is(to string) bool {
	return strings.HasPrefix(v.name(), to) || strings.HasPrefix(v.digest, to)
}

// rolloutKey returns the key of one field of a workload's rollout state.
func rolloutKey(key, field string) string {
	_, name, _ := workload.SplitKey(key)
	return "rollout." + name + "." + field
}

// currentRevision returns the applied revision and its outcome, or nil if the key is in conflict or undecodable.
func currentRevision(s *client.Session, key string) (*specRevision, error) {
	present, err := version(s, key)
	if err != nil || present == nil {
		return nil, err
	}

	good, err := version(s, rolloutKey(key, "good"))
	if err != nil {
		return nil, err
	}

	status, err := s.Status(false)
	if err != nil {
		return nil, err
	}

	for i := range status.Workloads {
		if w := &status.Workloads[i]; w.Key == key && (w.State == "held" || w.State == "stalled") {
			present.outcome = outcomeFailed
		}
	}

	if good != nil && good.digest == present.digest {
		present.outcome = outcomeGood
	}

	return present, nil
}

// outcomes returns the outcomes of previous revisions by digest.
func outcomes(s *client.Session, key string) (map[string]string, error) {
	entries, err := s.Get(rolloutKey(key, "marks"))
	if err != nil {
		return nil, err
	}

	outcomes := map[string]string{}
	for _, value := range client.LiveValues(entries) {
		for mark := range strings.FieldsSeq(value.Text) {
			if digest, outcome, _ := strings.Cut(mark, "="); outcome == outcomeGood || outcome == outcomeFailed {
				outcomes[digest] = outcome
			}
		}
	}

	good, err := version(s, rolloutKey(key, "good"))
	if good != nil {
		outcomes[good.digest] = outcomeGood
	}

	return outcomes, err
}

// previousRevisions returns the revision history, newest first.
func previousRevisions(s *client.Session, key string) ([]specRevision, error) {
	outcomes, err := outcomes(s, key)
	if err != nil {
		return nil, err
	}

	entries, err := s.Get(rolloutKey(key, "past"))
	if err != nil {
		return nil, err
	}

	var versions []specRevision
	seen := map[string]bool{}
	for _, value := range client.LiveValues(entries) {
		for digest := range strings.FieldsSeq(value.Text) {
			if seen[digest] {
				continue
			}

			seen[digest] = true
			v, err := version(s, rolloutKey(key, "past-"+digest))
			if err != nil {
				return nil, err
			}
			if v != nil {
				v.digest, v.outcome = digest, outcomes[digest]
				versions = append(versions, *v)
			}
		}
	}

	return versions, nil
}

// version reads the revision stored under a key, or returns nil if there is none.
func version(s *client.Session, name string) (*specRevision, error) {
	entries, err := s.Get(name)
	if err != nil {
		return nil, err
	}

	for _, value := range client.LiveValues(entries) {
		if spec, err := workload.Decode(value.Value); err == nil {
			return &specRevision{digest: fmt.Sprintf("%016x", spec.Digest()), spec: spec, encoded: value.Value}, nil
		}
	}

	return nil, nil
}

func rolloutUndoCommand(a *client.App) *cobra.Command {
	var to string
	var force bool
	command := &cobra.Command{
		Use:   "undo NAME",
		Short: "Roll a workload back to its last good version",
		Long: `Applies the most recent previous version whose replicas were all ready for min_ready. If there is none, nothing
changes. --to selects any version in "colloid rollout history", including a failed one. The number of replicas stays
as it is. A version that would unmount or move a volume needs --force.`,
		Example:           "  colloid rollout undo web\n  colloid rollout undo web --to 3f9a",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.Change(func(s *client.Session) error { return rolloutUndo(a, s, arguments[0], to, force) })
		},
	}

	command.Flags().StringVar(&to, "to", "", "digest or digest prefix of the version to roll back to")
	command.Flags().BoolVar(&force, "force", false, "roll back despite a changed volume mount")
	return command
}

func rolloutUndo(a *client.App, s *client.Session, name, to string, force bool) error {
	key, err := s.FullKey(name)
	if err != nil {
		return err
	}

	held, err := s.Get(key)
	if err != nil {
		return err
	}

	live := client.LiveValues(held)
	if client.InConflict(held) {
		adviseConflict(a, held)
		return exit.Silent(exit.Conflict)
	}
	if len(live) == 0 {
		return exit.Errorf(exit.Failed, "%s: not found: see colloid status", client.NameOf(key))
	}

	current, _ := workload.Decode(live[0].Value) // nil if it is unreadable, which an undo can repair
	chosen, err := chooseVersion(s, key, current, to)
	if err == nil {
		err = client.CheckWasSigned(s, key, chosen.encoded)
	}
	if err == nil && current != nil {
		chosen.spec = restored(chosen.spec, current)
		chosen.encoded, err = workload.Encode(chosen.spec)
	}
	if err != nil {
		return err
	}

	if current != nil && !force {
		if err := checkMounts(current, chosen.spec); err != nil {
			return exit.Errorf(exit.Failed, "%s: %w", client.NameOf(key), err)
		}
	}

	if err := checkPorts(s, []step{{desired: desired{key: key, spec: chosen.spec}, held: held}}, nil); err != nil {
		return err
	}

	expect, err := client.Expectation(held)
	if err != nil {
		return err
	}

	var changed *api.ConflictError
	err = s.Write(api.CodeSet, api.WriteRequest{Expect: expect, Key: key, Value: chosen.encoded})
	if errors.As(err, &changed) {
		return exit.Errorf(exit.Conflict, "%s was modified concurrently: review it with `colloid get` and undo again", client.NameOf(key))
	}
	if err != nil {
		return s.Explain(key, err)
	}

	a.Data("%s rolled back to %s: %s", client.NameOf(key), chosen.name(), output.Printable(workload.Summary(chosen.spec)))
	return nil
}

// restored returns the spec that a rollback from current to old applies. It undoes neither scaling nor a conversion of
// the volumes.
func restored(old, current *workload.Spec) *workload.Spec {
	spec := new(*old)
	if len(current.Volumes) > 0 && len(spec.Volumes) > 0 {
		spec = spec.WithKind(current.IsSync())
		spec.Conversion = workload.ConversionNone
		spec.ConversionID = 0
	}

	spec.Replicas = current.Replicas
	spec.EveryCell = current.EveryCell
	spec.StoppedReplicas = current.StoppedReplicas
	spec.StoppedEveryCell = current.StoppedEveryCell
	return spec
}

// chooseVersion returns the revision to roll back to. current may be nil.
func chooseVersion(s *client.Session, key string, current *workload.Spec, to string) (*specRevision, error) {
	versions, err := previousRevisions(s, key)
	if err != nil {
		return nil, err
	}

	good, err := version(s, rolloutKey(key, "good"))
	if err != nil {
		return nil, err
	}
	if good != nil {
		good.outcome = outcomeGood
		versions = append([]specRevision{*good}, versions...)
	}
	if to == "" {
		return lastGood(key, current, versions)
	}

	var found *specRevision
	for i := range versions {
		v := &versions[i]
		switch {
		case !v.is(strings.ToLower(to)):
		case found == nil:
			found = v
		case v.name() != found.name():
			return nil, exit.Errorf(exit.Usage, "%q matches several versions of %s: use a longer digest prefix", to, client.NameOf(key))
		}
	}

	if found == nil {
		return nil, exit.Errorf(exit.Failed, "%s has no previous version %q: see `colloid rollout history %s`",
			client.NameOf(key), to, client.NameOf(key))
	}

	return found, nil
}

// lastGood returns the newest good revision other than the current one. Failed and unfinished revisions must be
// selected explicitly.
func lastGood(key string, current *workload.Spec, versions []specRevision) (*specRevision, error) {
	others := 0
	for i := range versions {
		v := &versions[i]
		if current != nil && restored(v.spec, current).Digest() == current.Digest() {
			continue
		}
		if v.outcome == outcomeGood {
			return v, nil
		}
		others++
	}

	if others == 0 {
		return nil, exit.Errorf(exit.Failed, "%s has no previous version", client.NameOf(key))
	}

	return nil, exit.Errorf(exit.Failed, "%s has no other version that is known to be good: choose one of "+
		"`colloid rollout history %s` with --to", client.NameOf(key), client.NameOf(key))
}
