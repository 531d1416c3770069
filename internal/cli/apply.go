package cli

import (
	"bytes"
	"errors"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

func applyCommand(a *app) *cobra.Command {
	var files fileFlags
	var dryRun, force bool
	command := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Make the cluster hold the workloads of a file",
		Long: `Reads all files, checks every block, compares with what the cluster holds and writes what differs.
Nothing is written when any block is invalid. Each key is reported on standard output:

  spread.web created|updated|unchanged|retried|conflict

A key that holds concurrent values, or that changed while this ran, is a conflict and stays as it is
unless --force is given. Applying a file again changes nothing, unless the update of a workload had failed: then
it is tried once more. Workloads that are not in the file
stay; "colloid delete" removes them.`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			all, err := loadFiles(a, files)
			if err != nil {
				return err
			}
			return a.with(func(s *session) error {
				steps, err := s.plan(all)
				if err != nil {
					return err
				}
				if dryRun {
					return printPlan(a, steps, force)
				}
				return carryOut(a, s, steps, force)
			})
		},
	}
	files.register(command)
	command.Flags().BoolVar(&dryRun, "dry-run", false, "say what would be done and write nothing")
	command.Flags().BoolVar(&force, "force", false, "replace whatever the key holds, concurrent values too")
	return command
}

// carryOut writes the steps one by one. A failure stops it: what is already written was reported.
func carryOut(a *app, s *session, steps []step, force bool) error {
	if err := storeEnvironments(a, s, steps); err != nil {
		return err
	}
	exit := ExitOK
	for _, st := range steps {
		result, err := writeStep(a, s, st, force)
		if err != nil {
			return err
		}
		a.data("%s %s", st.key, result)
		if result == conflicted {
			exit = ExitConflict
		}
	}
	if exit != ExitOK {
		return silent(exit)
	}
	return nil
}

// writeStep does one step and tells what became of it.
func writeStep(a *app, s *session, st step, force bool) (verdict, error) {
	if st.verdict == unchanged {
		failed, err := s.hasFailed(st.key)
		if err != nil || !failed {
			return unchanged, err
		}
		st.verdict = retried
	}
	if st.verdict == conflicted && !force {
		adviseConflict(a, st.held)
		return conflicted, nil
	}
	request := api.WriteRequest{Expect: api.ExpectAny, Key: st.key, Value: st.encoded}
	if !force {
		expect, err := expectation(st.held)
		if err != nil {
			return "", err
		}
		request.Expect = expect
	}
	done := st.verdict
	if done == conflicted {
		done = updated
	}
	var changed *api.ConflictError
	err := s.write(api.CodeSet, request)
	switch {
	case err == nil:
		return done, nil
	case errors.As(err, &changed):
		return lostRace(a, st, &changed.Entries), nil
	}
	return "", s.explain(st.key, err)
}

// lostRace handles a key that changed between reading and writing. If somebody wrote the very same
// value, all is well.
func lostRace(a *app, st step, now *api.Entries) verdict {
	if len(now.Entries) == 1 && !now.Entries[0].Deleted && bytes.Equal(now.Entries[0].Value, st.encoded) {
		return unchanged
	}
	if inConflict(now) {
		adviseConflict(a, now)
		return conflicted
	}
	a.talk("colloid: %s changed while this ran; look at it with `colloid diff` and apply again", st.key)
	return conflicted
}

func printPlan(a *app, steps []step, force bool) error {
	exit := ExitOK
	for _, st := range steps {
		a.data("%s %s (dry run, %d of %d bytes)", st.key, st.verdict, len(st.encoded), specSizeMax)
		printChanges(a, st)
		if st.verdict == conflicted && !force {
			adviseConflict(a, st.held)
			exit = ExitConflict
		}
	}
	if exit != ExitOK {
		return silent(exit)
	}
	return nil
}

func printChanges(a *app, st step) {
	for _, change := range st.changes {
		a.data("  %s", printable(change))
	}
}

func diffCommand(a *app) *cobra.Command {
	var files fileFlags
	command := &cobra.Command{
		Use:   "diff -f FILE",
		Short: "Show how a file differs from what the cluster holds",
		Long:  `Prints what "colloid apply" would change, nothing if it would change nothing. Writes nothing.`,
		Args:  cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			all, err := loadFiles(a, files)
			if err != nil {
				return err
			}
			return a.with(func(s *session) error {
				steps, err := s.plan(all)
				if err != nil {
					return err
				}
				return printDifferences(a, steps)
			})
		},
	}
	files.register(command)
	return command
}

func printDifferences(a *app, steps []step) error {
	exit := ExitOK
	for _, st := range steps {
		switch st.verdict {
		case unchanged:
			continue
		case conflicted:
			adviseConflict(a, st.held)
			exit = ExitConflict
		}
		a.data("%s %s", st.key, map[verdict]string{
			created: "is new", updated: "differs", conflicted: "is in conflict"}[st.verdict])
		printChanges(a, st)
	}
	if exit != ExitOK {
		return silent(exit)
	}
	return nil
}

// hasFailed reports whether the update of a workload waits for a person.
func (s *session) hasFailed(key string) (bool, error) {
	entries, err := s.get(rolloutKey(key, "verdict"))
	if err != nil || len(liveValues(entries)) == 0 {
		return false, err
	}
	w, err := s.workloadStatus(key)
	if err != nil {
		return false, err
	}
	return w.State == "held" || w.State == "stalled", nil
}
