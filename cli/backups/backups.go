// Package backups implements "colloid backups".
package backups

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
)

const (
	// documentMax limits the list of backups and the definitions, in bytes. Secrets and files appear twice, in base64.
	documentMax = 512 << 20
	// startTimeout is how long a unit may take to start and report after its policy was written.
	startTimeout = 5 * time.Second
)

// Command returns `colloid backups`.
func Command(a *client.App) *cobra.Command {
	command := &cobra.Command{
		Use:   "backups",
		Short: "Set up, list, make and verify off-site backups",
		Long: `Backups contain all volumes and workloads, including their secrets. They are made on a schedule, once
"colloid backups setup" has set a destination. To restore a backup, see "colloid restore".`,
		Example: "  colloid backups ls\n  colloid backups now",
		Args:    cobra.NoArgs,
	}

	command.AddCommand(listCommand(a), nowCommand(a), verifyCommand(a))
	return command
}

// Unit sends requests to the backup unit of one host.
type Unit struct {
	api.BackupHost
	ctx     context.Context
	session *client.Session
	Status  *api.Status
	isNamed bool // the operator has chosen the host
}

// NewUnit returns the unit of a host that the status lists.
func NewUnit(ctx context.Context, s *client.Session, status *api.Status, host api.BackupHost) *Unit {
	return &Unit{BackupHost: host, ctx: ctx, session: s, Status: status}
}

// onUnit completes a command that talks to a backup unit.
func onUnit(a *client.App, command *cobra.Command, run func(u *Unit, arguments []string) error) *cobra.Command {
	cell := command.Flags().String("cell", "", "use the backup destination of this `HOST` (default: the connected host, if it has a destination)")
	command.RunE = func(command *cobra.Command, arguments []string) error {
		return a.With(func(s *client.Session) error {
			u, err := FindUnit(command.Context(), s, *cell)
			if err != nil {
				return err
			}
			return run(u, arguments)
		})
	}

	return command
}

// awaitUnits returns the status once it lists a backup unit, or after startTimeout. Setting a destination and making
// the first backup are usually consecutive commands.
func awaitUnits(ctx context.Context, s *client.Session) (status *api.Status, err error) {
	err = s.Await(ctx, client.Within(startTimeout, func() (_ bool, err error) {
		status, err = s.Status()
		if err != nil {
			return false, err
		}
		return len(status.Backups) > 0, nil
	}))
	if errors.Is(err, client.ErrTimeout) {
		return status, nil
	}
	return status, err
}

func chooseHost(status *api.Status, cell string) (api.BackupHost, error) {
	if cell == "" {
		return api.BackupHostFor(status)
	}

	for _, h := range status.Backups {
		matches := h.Cell == cell || client.CellName(status, h.Cell) == cell
		if matches && h.State != api.BackupDown {
			return h, nil
		}
	}

	return api.BackupHost{}, errors.New("no running host of that name has a backup destination\n  List the hosts with `colloid cells`.")
}

// Open sends a request. Cancelling the command closes the reply.
func (u *Unit) Open(request, argument string) (io.ReadCloser, error) {
	reply, err := u.session.Dialer.OpenBackup(volumes.VolumeCellID(u.Cell), request, argument)
	if err == nil {
		context.AfterFunc(u.ctx, func() { reply.Close() })
	}
	return reply, err
}

// noteIfSlow names the destination, unless stop is called soon.
func (u *Unit) noteIfSlow() (stop func()) {
	return u.session.App.NoteIfSlow(client.CellName(u.Status, u.Cell) + " and its backup destination " + u.Destination)
}

// Call sends a request whose reply is a JSON document.
func (u *Unit) Call(request, argument string, document any) error {
	defer u.noteIfSlow()()

	reply, err := u.Open(request, argument)
	if err != nil {
		return err
	}
	defer reply.Close()

	text, err := io.ReadAll(io.LimitReader(reply, documentMax))
	if err != nil {
		return err
	}

	if err := json.Unmarshal(text, document); err != nil {
		return fmt.Errorf("decode the reply: %w", err)
	}
	return nil
}

// Explain adds the destination and the host to an error.
func (u *Unit) Explain(err error) error {
	if err == nil {
		return nil
	}
	text := u.Destination + " on " + client.CellName(u.Status, u.Cell) + ": " + client.WithHostNames(u.Status, err.Error())
	return exit.Errorf(exit.Failed, "%s", text)
}

// List returns the backups at the destination, newest first.
func (u *Unit) List() (backups []api.Backup, err error) {
	err = u.Call(api.BackupList, "", &backups)
	return backups, u.Explain(err)
}

// Newest returns the ID of a cluster's newest backup in the destination of a cell. It fails if a third cluster, which is
// neither that one nor the cell's, has a newer backup of one of its projects.
func Newest(ctx context.Context, s *client.Session, status *api.Status, cell, cluster string) (string, error) {
	host, err := chooseHost(status, cell)
	if err != nil {
		return "", exit.Errorf(exit.Failed, "%w", err)
	}

	u := NewUnit(ctx, s, status, host)

	// The unit restarts when its policy changes, as it does when a rebuild is repeated with a corrected password.
	var backups []api.Backup
	var failure error
	err = s.Await(ctx, client.Within(restartTimeout, func() (bool, error) {
		failure = u.Call(api.BackupList, "", &backups)
		return !errors.Is(failure, api.ErrNoBackupUnit), nil
	}))
	if err := cmp.Or(u.Explain(failure), err); err != nil {
		return "", err
	}

	backups = slices.DeleteFunc(backups, func(b api.Backup) bool { return b.Cluster == status.Cell.Cluster || b.IsFromTheFuture(time.Now()) })
	id, err := newestOf(backups, cluster)
	return id, u.Explain(err)
}

// restartTimeout is how long a backup unit may take to answer again after a change of its policy.
const restartTimeout = 30 * time.Second

// newestOf chooses among backups that are ordered newest first.
func newestOf(backups []api.Backup, cluster string) (id string, err error) {
	i := slices.IndexFunc(backups, func(b api.Backup) bool { return b.Cluster == cluster })
	if i < 0 {
		return "", errors.New("cluster " + cluster + " has no backup\n  Choose a backup from `colloid backups ls` with --from.")
	}

	// Only the operator knows whether such a cluster has succeeded this one, or was a rehearsal.
	own := backups[i]
	for _, newer := range backups[:i] {
		if slices.ContainsFunc(own.Projects, newer.HasIntact) {
			return "", fmt.Errorf("cluster %s has a newer backup of the same projects, so the cluster file may be from before an earlier rebuild\n"+
				"  Add --from %s for the data of %s, or --from %s for the data of %s.",
				newer.Cluster, newer.ID, newer.Time.Format(time.RFC3339), own.ID, own.Time.Format(time.RFC3339))
		}
	}

	return own.ID, nil
}

func listCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := onUnit(a, &cobra.Command{
		Use:   "ls [VOLUME|PROJECT]",
		Short: "List the backups at the destination",
		Long: `Lists the backups, newest first. With an argument, it lists only the backups that contain that volume or project.

SIZE is the total size of the volumes. ADDED is the amount of data that this backup stored, before deduplication and
compression. If a backup is incomplete or damaged, the list says what is missing from it.`,
		Example: "  colloid backups ls\n  colloid backups ls shop-db-0 -o json",
		Args:    cobra.MaximumNArgs(1),
	}, func(u *Unit, arguments []string) error {
		backups, err := u.List()
		if err != nil {
			return err
		}

		if len(backups) == 0 {
			defer u.suggestOtherHost(a)
		}
		for _, name := range arguments {
			backups = slices.DeleteFunc(backups, func(b api.Backup) bool { return TargetIn(b, name) == Target{} })
		}

		if format == client.FormatJSON {
			return a.PrintJSON(backups)
		}
		if len(backups) == 0 {
			defer a.Talk("colloid: %s found no backup in %s", client.CellName(u.Status, u.Cell), u.Destination)
		}

		return printBackups(a, u.Status, backups)
	})

	format.Register(command, []api.Backup{})
	return command
}

// suggestOtherHost names a host that reports a backup, for a unit that has found none. One path can be a different
// directory on each host.
func (u *Unit) suggestOtherHost(a *client.App) {
	for _, other := range u.Status.Backups {
		if other.Cell == u.Cell || other.Last.IsZero() {
			continue
		}

		host := client.CellName(u.Status, other.Cell)
		a.Talk("warning: %s reports a backup that %s does not find\n"+
			"  List it with `%s`. Then check that both hosts have the same destination.",
			host, client.CellName(u.Status, u.Cell), cmdline.Format("colloid backups ls --cell %s", host))
		return
	}
}

func printBackups(a *client.App, status *api.Status, backups []api.Backup) error {
	t := output.NewTable(a.Output, "BACKUP", "TIME", "CLUSTER", "KIND", "VOLUMES", "SIZE", "ADDED", "PROJECTS", "MISSING")
	for _, b := range backups {
		cluster := b.Cluster
		if cluster == status.Cell.Cluster {
			cluster = "this"
		}

		missing := slices.Clone(b.Missing)
		for _, name := range b.Damaged {
			missing = append(missing, name+" (damaged)")
		}

		for _, v := range b.Volumes {
			if v.Loss != nil {
				missing = append(missing, fmt.Sprintf("%s (%v)", v.Name, v.Loss))
			}
			if len(v.Newer) > 0 {
				missing = append(missing, fmt.Sprintf("%s (the newer data in %s)", v.Name, strings.Join(v.Newer, " and ")))
			}
		}

		size, added := sizesOf(b)
		t.Row(b.ID, b.Time.Local().Format(time.RFC3339), cluster, kindOf(b), strconv.Itoa(len(b.Volumes)), size, added,
			output.OrDash(strings.Join(b.Projects, ", ")), output.OrDash(strings.Join(missing, ", ")))
	}

	return t.Flush()
}

// sizesOf returns the data of a backup's volumes, and what the backup has given to restic for them.
func sizesOf(b api.Backup) (size, added string) {
	var bytes, addedBytes uint64
	for _, v := range b.Volumes {
		bytes += v.Bytes
		addedBytes += v.Added
	}
	return volumes.Size(bytes), volumes.Size(addedBytes)
}

func kindOf(b api.Backup) string {
	if b.Full {
		return "full"
	}
	return "incremental"
}

func nowCommand(a *client.App) *cobra.Command {
	var isFull, acceptsOlder bool
	command := onUnit(a, &cobra.Command{
		Use:   "now",
		Short: "Make a backup and wait for it",
		Long: `Backs up all volumes and workloads. If a backup is already running, the new one starts after it. The backup contains
all data that was saved with fsync before the command began.

The backup is incremental, unless the daily full backup is due. It continues if you interrupt the command.

If a volume has lost sectors, the backup saves all other data. The command then names the affected files, and exits with
status 1.

If a volume has gone back in time, as when its host was restored from a disk image, Colloid keeps the last backup with the
newer data, and raises an alarm. --accept-older ends that for all volumes. The kept backup then expires like any other.`,
		Example: "  colloid backups now",
		Args:    cobra.NoArgs,
	}, func(u *Unit, _ []string) error {
		var options []string
		if isFull {
			options = append(options, api.BackupFull)
		}
		if acceptsOlder {
			options = append(options, api.BackupAcceptOlder)
		}

		reply, err := u.Open(api.BackupNow, strings.Join(options, " "))
		if err != nil {
			return u.Explain(err)
		}
		defer reply.Close()

		b, err := followBackup(a, reply, u.noteIfSlow())
		if err != nil {
			return u.Explain(err)
		}

		if len(b.Damaged) > 0 {
			return u.Explain(fmt.Errorf("backup %s was made, but its copy of %s needs data that is damaged\n  %s",
				b.ID, strings.Join(b.Damaged, ", "), api.BackupRepairSteps))
		}

		size, added := sizesOf(b)
		a.Data("%s saved to %s: %s, %s (%s: %s)", b.ID, u.Destination, output.Counted(len(b.Volumes), "volume"), size, kindOf(b), added)
		a.Result.Add(client.KindBackup, b.ID, "created")
		return reportGaps(a, b)
	})

	command.Flags().BoolVar(&isFull, "full", false, "make a full backup instead of an incremental one")
	command.Flags().BoolVar(&acceptsOlder, "accept-older", false, "go on with volumes that have gone back in time, and give up their newer data")
	return command
}

// reportGaps names the data that a new backup lacks, and returns an error if the volumes have lost any sectors.
func reportGaps(a *client.App, b api.Backup) (err error) {
	for _, v := range b.Volumes {
		if len(v.Newer) > 0 {
			a.Talk("warning: volume %s has gone back in time, and backup %s has newer data\n"+
				"  Restore that backup, or repeat the command with --accept-older.", v.Name, v.Newer[0])
		}
		if v.Loss != nil {
			a.Talk("colloid: backup %s has all data of volume %s except %v\n  Replace or delete those files. If no file is named, run `%s`.",
				b.ID, v.Name, v.Loss, cmdline.Format("colloid volumes fsck %s --repair", v.Name))
			err = exit.Silent(exit.Failed)
		}
	}
	return err
}

// followBackup reads the reply to api.BackupNow, and shows its progress. It calls begun when data moves, and at the end.
func followBackup(a *client.App, reply io.Reader, begun func()) (backup api.Backup, err error) {
	defer begun()

	progress := a.NewProgress("backing up", 0)
	defer progress.Clear()

	values := json.NewDecoder(io.LimitReader(reply, documentMax))
	for {
		var value json.RawMessage
		if err := values.Decode(&value); err != nil {
			return backup, err
		}

		var saved uint64
		if json.Unmarshal(value, &saved) != nil {
			err = json.Unmarshal(value, &backup)
			return backup, err
		}
		if saved > 0 {
			begun()
		}
		progress.Show(saved, 0)
	}
}

// FindUnit returns the backup unit of a cell, or the best one for "".
func FindUnit(ctx context.Context, s *client.Session, cell string) (u *Unit, err error) {
	u = &Unit{ctx: ctx, session: s, isNamed: cell != ""}
	u.Status, err = awaitUnits(ctx, s)
	if err != nil {
		return nil, err
	}

	u.BackupHost, err = chooseHost(u.Status, cell)
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w", err)
	}
	return u, nil
}

// CheckTrusted returns an error unless data may be restored from the unit.
func (u *Unit) CheckTrusted() error {
	isSigned, err := u.session.RequiresSignatures()
	isChosen := u.isNamed || u.Cell == u.Status.Cell.ID
	if err == nil && isSigned && !isChosen {
		return errors.New("cannot tell which host's backups to trust, because any member can claim to have backups\n" +
			"  Name a host that has the destination with --cell or --ssh.")
	}
	return err
}

// Describe names a backup for the operator.
func (u *Unit) Describe(b api.Backup) string {
	origin := "this cluster"
	if b.Cluster != u.Status.Cell.Cluster {
		origin = "cluster " + b.Cluster
	}
	return fmt.Sprintf("backup %s of %s, from %s, read by %s", b.ID, origin, DescribeTime(b.Time), client.CellName(u.Status, u.Cell))
}

// DescribeTime formats a time together with its age.
func DescribeTime(t time.Time) string {
	return t.Local().Format(time.RFC3339) + " (" + output.Duration(int64(max(0, time.Since(t).Seconds()))) + " ago)"
}

// Target is the part of a backup that a name selects.
type Target struct{ project, Volume string }

// TargetIn interprets a name as a project, a volume such as db-0, or a group with one volume. It returns the zero value
// if the backup has none of them.
func TargetIn(b api.Backup, name string) Target {
	if slices.Contains(b.Projects, name) {
		return Target{project: name}
	}
	if _, exists := b.Volume(name); exists {
		return Target{Volume: name}
	}

	_, hasFirst := b.Volume(name + "-0")
	_, hasSecond := b.Volume(name + "-1")
	if hasFirst && !hasSecond {
		return Target{Volume: name + "-0"}
	}

	return Target{}
}
