package workloads

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/internal/trust"
)

// DeleteCommand returns `colloid delete`.
func DeleteCommand(a *client.App) *cobra.Command {
	var files fileFlags
	var force, withVolumes, yes bool
	command := &cobra.Command{
		Use:   "delete NAME... | -f FILE | -p PROJECT",
		Short: "Delete workloads",
		Long: `Deletes the named workloads, or all workloads in a file, and stops their instances. A workload named on the
command line must exist. Missing workloads in a file are ignored. A Compose file, or -p alone, selects a
whole project, and each service then stops before its dependencies.

Volumes are kept. With --volumes, the project's volumes are deleted with all their snapshots, which cannot be undone.`,
		Example:           "  colloid delete web\n  colloid delete -f web.colloid\n  colloid delete -p staging --volumes",
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, keys []string) error {
			deleteWhole := func(project string) error {
				if withVolumes {
					return deleteWithVolumes(command.Context(), a, project, force, yes)
				}
				return deleteProject(command.Context(), a, project, deletion{force: force})
			}

			if project := files.compose.Name; project != "" && len(keys)+len(files.files) == 0 {
				return deleteWhole(project)
			}
			if (len(keys) > 0) == (len(files.files) > 0) {
				return exit.Errorf(exit.Usage, "specify either workloads, -f FILE or -p PROJECT")
			}

			if project, err := files.openProject(a); err != nil {
				return err
			} else if project != nil {
				return deleteWhole(project.Name)
			}
			if withVolumes {
				return exit.Errorf(exit.Usage, "--volumes needs a whole project\n  Use -p PROJECT, or `colloid volumes rm` afterwards.")
			}

			mustExist := len(keys) > 0
			if !mustExist {
				all, err := loadKeys(a, files, named)
				if err != nil {
					return err
				}
				for _, d := range all {
					keys = append(keys, d.Key)
				}
			}

			return a.Change(func(s *client.Session) error {
				return deleteAll(a, s, keys, deletion{mustExist: mustExist, force: force})
			})
		},
	}

	files.register(command)
	command.Flags().BoolVar(&force, "force", false, "delete a workload even if it is in conflict or is being restored")
	command.Flags().BoolVar(&withVolumes, "volumes", false, "also delete the project's volumes")
	command.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation on a terminal")
	return command
}

// deleteWithVolumes deletes a project and the volumes that no other uses. Its releases outlive it for some minutes, so a
// repeated command still finds those volumes.
func deleteWithVolumes(ctx context.Context, a *client.App, project string, force, yes bool) error {
	var names []string
	err := a.With(func(s *client.Session) (err error) {
		names, err = client.Agree(s, "the volumes of "+project, func(host *client.Session) ([]string, error) {
			return exclusiveVolumes(host, project)
		})
		if err != nil {
			return err
		}
		return checkMayRemove(s, names)
	})
	if err != nil {
		return err
	}

	input, isFile := a.Input.(*os.File)
	isInteractive := isFile && output.IsTerminal(input)
	if len(names) > 0 && !yes && isInteractive {
		a.Talk("This deletes %s, and all data and snapshots of %s. It cannot be undone.", project, strings.Join(names, ", "))
		if err := volumes.Confirm(a); err != nil {
			return err
		}
	}

	// Nothing is left that an interrupted restore could save.
	if err := deleteProject(ctx, a, project, deletion{force: force, removesVolumes: true}); err != nil {
		return err
	}

	return a.With(func(s *client.Session) error {
		for _, name := range names {
			if err := volumes.Remove(ctx, s, name); err != nil {
				return exit.WithLine(err, "the workloads are deleted, but some volumes remain\n"+
					"  Repeat the command, or use `colloid volumes rm`.")
			}
			a.Data("%s removed", name)
			a.Result.Add(client.KindVolume, name, "deleted")
		}

		awaitRemoval(ctx, s, names)
		return nil
	})
}

// awaitRemoval gives the cells a moment to drop volumes, because a new copy is refused while they are listed.
func awaitRemoval(ctx context.Context, s *client.Session, names []string) {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()

	_ = s.Await(ctx, func() (bool, error) { // the removal has been stored in any case
		status, err := s.Status(false)
		if err != nil {
			return false, err
		}
		return !slices.ContainsFunc(names, func(name string) bool { return FindVolume(status, name) != nil }), nil
	})
}

// exclusiveVolumes returns the volumes of a project that no other project uses.
func exclusiveVolumes(s *client.Session, project string) ([]string, error) {
	status, err := s.Status(false)
	if err != nil {
		return nil, err
	}

	h, err := ReadHistory(s, status, project)
	if err != nil {
		return nil, err
	}

	// A volume that an earlier release had under another name may belong to anyone by now.
	isOwn := func(name string) bool {
		isNamed := slices.Contains(h.VolumesOf(h.Stored), name) || strings.HasPrefix(name, project+"-")
		return isNamed && !IsUsedOutside(status, FindVolume(status, name), project)
	}
	return slices.DeleteFunc(h.AllVolumes(), func(name string) bool { return !isOwn(name) }), nil
}

// OwnEntry returns the operator's entry in the roster. It is zero if the cluster requires no signatures.
func OwnEntry(s *client.Session) (trust.Operator, error) {
	roster, err := s.Verify(trust.SubjectRoster)
	if errors.Is(err, client.ErrNoTrust) {
		return trust.Operator{}, nil
	}
	if err != nil {
		return trust.Operator{}, err
	}

	key, err := client.OperatorKey(s.App)
	if err != nil {
		return trust.Operator{}, err
	}

	o, _ := roster.Operator(trust.PublicKey(key))
	return o, nil
}

// checkOwns fails for a deploy key that would see no workloads of a project even if it had some.
func checkOwns(s *client.Session, project string) error {
	o, err := OwnEntry(s)
	if err == nil && o.Role == trust.RoleDeploy && !o.Owns(project) {
		return exit.Errorf(exit.Failed, "operator %s may not delete the project %s: its names must begin with %s", o.Name, project,
			strings.Join(o.Prefixes, " or "))
	}
	return err
}

// checkMayRemove keeps a deploy key from deleting the workloads of volumes that it then has to leave.
func checkMayRemove(s *client.Session, names []string) error {
	o, err := OwnEntry(s)
	if err != nil {
		return err
	}

	for _, name := range names {
		if o.Role == trust.RoleDeploy && !o.OwnsCopy(name) {
			return exit.Errorf(exit.Failed, "operator %s may not delete volume %s, so nothing was deleted: a deploy key needs `colloid "+
				"trust add --copy`, and a prefix for its copies that does not cover the original", o.Name, name)
		}
	}

	return nil
}

// deletion holds the options of deleteAll.
type deletion struct {
	mustExist bool
	force     bool
	isRename  bool // the volumes pass to successors, so the operator must not be told how to delete them

	removesVolumes bool // the command goes on to delete them
}

// deleteAll checks every key before it deletes the first.
func deleteAll(a *client.App, s *client.Session, names []string, options deletion) error {
	var held []*client.Stored
	var strays []string
	for _, name := range names {
		entries, err := readForDeletion(s, name, options.mustExist)
		if err == nil {
			if project := heldProject(entries); project != "" && !options.force && !options.removesVolumes {
				return BeingRestoredError(project)
			}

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
		reportWorkload(a, key, deleted)
	}

	for _, entries := range held {
		result, err := deleteOne(a, s, entries, options.force)
		if err != nil {
			return err
		}

		reportWorkload(a, entries.Key, result)
		if result == conflicted {
			code = exit.Conflict
		} else {
			gone = append(gone, entries.Key)
		}
	}

	if !options.isRename && !options.removesVolumes {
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
		return nil, exit.Errorf(exit.Failed, "%s: not found\n  List the workloads with `colloid ps`.", client.NameOf(key))
	}
	return entries, err
}

// heldProject returns the project of a workload that a restore holds, or "". The job of `colloid run` ends in any case.
func heldProject(stored *client.Stored) string {
	if spec := HeldSpec(stored); spec != nil && spec.Client == "" {
		return spec.ProjectName(stored.Key)
	}
	return ""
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
		a.Talk("colloid: %s was modified concurrently\n  Review it with `colloid get` and delete again.", client.NameOf(entries.Key))
		return conflicted, nil
	}

	return deleted, s.Explain(entries.Key, err)
}
