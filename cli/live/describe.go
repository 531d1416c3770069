package live

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/hostaccess"
	"colloid.net/ipc/api"
)

// This file has what an operator must know before a directory becomes live, and about one that has not.

// Describe returns the lines of a plan for some examined candidates: the changes to this host, and what stops working.
func Describe(all []Candidate) (changes, losses []string) {
	table, _ := hostaccess.LocalMounts() // root has just read it
	var writable []string
	for _, c := range all {
		if c.Obstacle != nil {
			losses = append(losses, c.Name+" keeps the data of today, so a backup of that path gets no new data")
			continue
		}

		changes = append(changes, c.describe(table))
		if !c.IsReadOnly() {
			writable = append(writable, c.Path)
		}
		if c.link != "" {
			losses = append(losses, fmt.Sprintf("following the symbolic links in %s, such as %q, with a program of this host; archivers still store them\n"+
				"  A container could point a link at any file of this host. To allow that, run `%s` afterwards.",
				c.Path, c.link, cmdline.Format("colloid volumes attach --follow-symlinks %s", c.Path)))
		}
	}

	if len(writable) > 0 {
		losses = append(losses, "renaming or removing "+strings.Join(writable, ", ")+", which is then a mount point\n"+
			"  Move the files instead, as in `mkdir data.old && find data -mindepth 1 -maxdepth 1 -exec mv -t data.old {} +`.")
	}
	if len(changes) > 0 {
		losses = append(losses, "a backup of a parent directory with --one-file-system or -x, which skips a live directory and succeeds\n"+
			"  Name each live directory in that backup too.")
	}
	return changes, losses
}

func (c Candidate) describe(table hostaccess.Mounts) string {
	aside := asideOf(table, c.Project, c.Directory)
	switch {
	case c.IsReadOnly():
		return fmt.Sprintf("show the current data in Docker's volume %s, read-only, and keep Docker's files in %s", c.DockerVolume, aside)
	case !c.isInProject():
		return fmt.Sprintf("mount the volume on %s, and keep the present directory in %s\n"+
			"  Every program of this host loses that path while the project runs on another host.\n"+
			"  To prevent that, list the path under `host` or `share` instead of `replicate`.", c.Path, aside)
	}
	return fmt.Sprintf("mount the volume on %s, and keep the present directory in %s", c.Path, strings.TrimPrefix(aside, c.Project+"/"))
}

// backupTimeout is how long a backup destination may take to list its backups.
const backupTimeout = time.Minute

// CheckBackups refuses to make a directory live until a backup destination has answered. The operator's own backup may skip that
// directory from then on, and still succeed.
func CheckBackups(ctx context.Context, s *client.Session, all []Candidate) []accept.Refusal {
	attachesAny := slices.ContainsFunc(all, func(c Candidate) bool { return c.Obstacle == nil })
	if !attachesAny || s.App.Accepted.Has(accept.NoBackup) {
		return nil
	}

	err := askDestination(ctx, s)
	if err == nil {
		return nil
	}

	return []accept.Refusal{{
		Kind:  accept.NoBackup,
		Cause: "the data would have no backup that is known to work: " + exit.CauseOf(err),
		Remedy: "A backup with --one-file-system skips a live directory, and some backup programs succeed while that directory is locked.\n" +
			"Set up Colloid's backups as the guide \"Backups\" shows, and check them with `colloid backups ls`.",
	}}
}

// CheckFirstAttach is like CheckBackups for a host's first live directory. If the host already has a live directory or a moved
// project, the operator has made that choice before, and nothing is refused.
func CheckFirstAttach(ctx context.Context, s *client.Session, all []Candidate) []accept.Refusal {
	// A list that cannot be read shows no such choice.
	directories, _ := Read(s.App)
	moved, _ := movedlist.Read(s.App.Variable)
	if len(directories)+len(moved) > 0 {
		return nil
	}
	return CheckBackups(ctx, s, all)
}

// askDestination returns nil if a backup destination lists its backups.
func askDestination(ctx context.Context, s *client.Session) error {
	status, err := s.Status()
	if err != nil {
		return err
	}
	host, err := api.BackupHostFor(status)
	if err != nil {
		return err
	}

	reply, err := s.Dialer.OpenBackup(volumes.VolumeCellID(host.Cell), api.BackupList, "")
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, backupTimeout)
	defer cancel()
	context.AfterFunc(ctx, func() { reply.Close() })

	if _, err := io.Copy(io.Discard, reply); err != nil {
		return fmt.Errorf("%s does not answer: %w", host.Destination, err)
	}
	return nil
}

// RaiseStale adds an alarm for each path of this host that a move has left with old data.
func RaiseStale(s *client.Session, status *api.Status) {
	moved, _ := movedlist.Read(s.App.Variable) // the commands that need the lists report their errors
	list, _ := Read(s.App)

	var alarms []api.Alarm
	for _, project := range moved {
		var keys []string
		for _, w := range status.Workloads {
			if w.Project == compose.NativeName(project.Name) {
				keys = append(keys, w.Key)
			}
		}

		for _, source := range project.Sources {
			hasOldFiles := source.IsStale && list.At(source.Path) == nil && !isMissing(source.Path)
			if !hasOldFiles || len(keys) == 0 {
				continue
			}

			text := fmt.Sprintf("%s on this host is stale: it has the data from before %s moved from Docker", source.Path, project.Name)
			hint := fmt.Sprintf("To make the path live, run `%s` in %s. If no program needs the path, rename or delete it.",
				cmdline.Format("colloid volumes attach %s", source.Path), project.Directory)
			alarms = append(alarms, api.AlarmDirectoryStale.Warning(text, hint).ForItem(source.Path).Affecting(keys...))
		}
	}
	if len(alarms) == 0 {
		return
	}

	if cell, _, _ := s.LocalCell(); cell != "" {
		status.Alarms = append(status.Alarms, alarms...)
	}
}
