package cli

import (
	"errors"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

func deleteCommand(a *app) *cobra.Command {
	var files fileFlags
	var force bool
	command := &cobra.Command{
		Use:   "delete KEY... | -f FILE",
		Short: "Delete workloads",
		Long: `Deletes the named workloads, or all workloads in a file, and stops their instances. A workload named on the
command line must exist. Missing workloads in a file are ignored. A Compose file selects its whole project.`,
		Example:           "  colloid delete web\n  colloid delete -f web.colloid",
		ValidArgsFunction: a.completeKeys,
		SuggestFor:        []string{"down", "rm"},
		RunE: func(_ *cobra.Command, keys []string) error {
			if (len(keys) > 0) == (len(files.files) > 0) {
				return fail(ExitUsage, "specify either keys or -f FILE")
			}
			if project, err := files.openProject(); err != nil {
				return err
			} else if project != nil {
				return a.change(func(s *session) error { return deleteProject(a, s, project.Name, force) })
			}
			mustExist := len(keys) > 0
			if !mustExist {
				all, err := loadKeys(a, files, named)
				if err != nil {
					return err
				}
				for _, d := range all {
					keys = append(keys, d.key)
				}
			}
			return a.change(func(s *session) error { return deleteAll(a, s, keys, mustExist, force) })
		},
	}
	files.register(command)
	command.Flags().BoolVar(&force, "force", false, "delete even if the key is in conflict")
	return command
}

// deleteAll checks every key before it deletes the first.
func deleteAll(a *app, s *session, names []string, mustExist, force bool) error {
	var held []*api.Entries
	for _, name := range names {
		key, err := s.fullKey(name)
		if err != nil {
			return err
		}
		entries, err := s.get(key)
		if err != nil {
			return err
		}
		if len(liveValues(entries)) == 0 && mustExist {
			return fail(ExitError, "%s: not found: see colloid status", key)
		}
		held = append(held, entries)
	}
	exit := ExitOK
	before, _ := s.status(false) // only needed for the note about volumes
	for _, entries := range held {
		result, err := deleteOne(a, s, entries, force)
		if err != nil {
			return err
		}
		a.data("%s %s", entries.Key, result)
		if result == conflicted {
			exit = ExitConflict
		} else {
			noteKeptVolumes(a, before, entries.Key)
		}
	}
	if exit != ExitOK {
		return silent(exit)
	}
	return nil
}

const (
	deleted applyResult = "deleted"
	absent  applyResult = "absent"
)

func deleteOne(a *app, s *session, entries *api.Entries, force bool) (applyResult, error) {
	if len(liveValues(entries)) == 0 {
		return absent, nil
	}
	if inConflict(entries) && !force {
		adviseConflict(a, entries)
		return conflicted, nil
	}
	expect, err := expectation(entries)
	if err != nil {
		return "", err
	}
	if force {
		expect = api.ExpectAny
	}
	var changed *api.ConflictError
	err = s.write(api.CodeDelete, api.WriteRequest{Expect: expect, Key: entries.Key})
	if errors.As(err, &changed) {
		a.talk("colloid: %s was modified concurrently; review it with `colloid get` and delete again", entries.Key)
		return conflicted, nil
	}
	return deleted, s.explain(entries.Key, err)
}
