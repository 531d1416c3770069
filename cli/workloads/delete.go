package workloads

import (
	"errors"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
)

// DeleteCommand returns `colloid delete`.
func DeleteCommand(a *client.App) *cobra.Command {
	var files fileFlags
	var force bool
	command := &cobra.Command{
		Use:   "delete NAME... | -f FILE | -p PROJECT",
		Short: "Delete workloads",
		Long: `Deletes the named workloads, or all workloads in a file, and stops their instances. A workload named on the
command line must exist. Missing workloads in a file are ignored. A Compose file, or -p alone, selects a
whole project, whose services stop before those on which they depend.`,
		Example:           "  colloid delete web\n  colloid delete -f web.colloid",
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, keys []string) error {
			if project := files.compose.Name; project != "" && len(keys)+len(files.files) == 0 {
				return deleteProject(command.Context(), a, project, force)
			}
			if (len(keys) > 0) == (len(files.files) > 0) {
				return exit.Errorf(exit.Usage, "specify either workloads, -f FILE or -p PROJECT")
			}

			if project, err := files.openProject(a); err != nil {
				return err
			} else if project != nil {
				return deleteProject(command.Context(), a, project.Name, force)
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

			return a.Change(func(s *client.Session) error {
				return deleteAll(a, s, keys, deletion{mustExist: mustExist, force: force})
			})
		},
	}

	files.register(command)
	command.Flags().BoolVar(&force, "force", false, "delete even if the key is in conflict")
	return command
}

// deletion holds the options of deleteAll.
type deletion struct {
	mustExist bool
	force     bool
	isRename  bool // the volumes pass to successors, so the operator must not be told how to delete them
}

// deleteAll checks every key before it deletes the first.
func deleteAll(a *client.App, s *client.Session, names []string, options deletion) error {
	var held []*client.Stored
	var strays []string
	for _, name := range names {
		entries, err := readForDeletion(s, name, options.mustExist)
		if err == nil {
			held = append(held, entries)
			continue
		}

		found, _ := client.FindStrays(s, name) // the first error says more
		if len(found) == 0 {
			return err
		}
		strays = append(strays, found...)
	}

	code := exit.OK
	var gone []string
	before, _ := s.Status(false) // only needed for the note about volumes
	for _, key := range strays {
		if err := client.DeleteStray(s, key); err != nil {
			return err
		}
		a.Data("%s %s", client.NameOf(key), deleted)
	}

	for _, entries := range held {
		result, err := deleteOne(a, s, entries, options.force)
		if err != nil {
			return err
		}

		a.Data("%s %s", client.NameOf(entries.Key), result)
		if result == conflicted {
			code = exit.Conflict
		} else {
			gone = append(gone, entries.Key)
		}
	}

	if !options.isRename {
		volumes.NoteKeptVolumes(a, before, gone)
	}
	if code != exit.OK {
		return exit.Silent(code)
	}

	return nil
}

func readForDeletion(s *client.Session, name string, mustExist bool) (*client.Stored, error) {
	key, err := s.FullKey(name)
	if err != nil {
		return nil, err
	}

	entries, err := s.Get(key)
	if err == nil && len(client.LiveValues(entries)) == 0 && mustExist {
		return nil, exit.Errorf(exit.Failed, "%s: not found: see colloid status", client.NameOf(key))
	}
	return entries, err
}

const (
	deleted applyResult = "deleted"
	absent  applyResult = "absent"
)

func deleteOne(a *client.App, s *client.Session, entries *client.Stored, force bool) (applyResult, error) {
	if len(client.LiveValues(entries)) == 0 {
		return absent, nil
	}
	if client.InConflict(entries) && !force {
		adviseConflict(a, entries)
		return conflicted, nil
	}

	var changed *client.ChangedError
	err := s.Write(client.Change{Basis: entries, Force: force})
	if errors.As(err, &changed) {
		a.Talk("colloid: %s was modified concurrently; review it with `colloid get` and delete again", client.NameOf(entries.Key))
		return conflicted, nil
	}

	return deleted, s.Explain(entries.Key, err)
}
