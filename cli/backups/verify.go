package backups

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
)

func verifyCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := onUnit(a, &cobra.Command{
		Use:   "verify",
		Short: "Read all backups, and list the damaged ones",
		Long: `Has a host download and verify everything at the destination. If there is damage, the host then reads each backup
to find out which are affected. That can take hours. Scheduled backups continue meanwhile.

The command lists the damaged backups, prints the steps of the repair, and exits with status 1. It repairs nothing
itself. The findings are stored at the destination, so that later backups do not build on damaged ones.`,
		Example: "  colloid backups verify",
		Args:    cobra.NoArgs,
	}, func(u *Unit, _ []string) error {
		a.Talk("%s is reading all data in %s", client.CellName(u.Status, u.Cell), u.Destination)

		var result api.BackupVerification
		err := u.Call(api.BackupVerify, "", &result)
		if err != nil {
			return u.Explain(err)
		}

		damaged := slices.DeleteFunc(slices.Clone(result.Backups), func(b api.Backup) bool { return len(b.Damaged) == 0 })
		flawed := slices.DeleteFunc(slices.Clone(result.Backups), func(b api.Backup) bool { return len(b.Damaged)+len(b.Missing) == 0 })
		switch {
		case format == client.FormatJSON:
			err = a.PrintJSON(result)
		case len(flawed) > 0:
			err = printBackups(a, u.Status, flawed)
		case result.Problem == "":
			a.Data("%s verified", output.Counted(len(result.Backups), "backup"))
		}
		if err != nil {
			return err
		}
		return u.Explain(judge(result, len(damaged)))
	})

	format.Register(command, api.BackupVerification{})
	return command
}

// judge returns an error with the remedy unless the repository is sound and its newest backup complete.
func judge(result api.BackupVerification, damaged int) error {
	const salvage = "To get the undamaged files of a damaged backup, run `colloid restore PROJECT --from BACKUP --accept-damage`."

	switch total := len(result.Backups); {
	case damaged > 0 && result.Problem != "":
		return fmt.Errorf("%d of %d backups are damaged\n  %s", damaged, total, api.BackupRepairSteps)
	case result.Problem != "":
		return fmt.Errorf("all backups can be read, but %s\n  A backup that ran meanwhile can cause that. %s", result.Problem, api.BackupRepairSteps)
	case total == 0:
		return errors.New("there is no backup\n  Make one with `colloid backups now`.")
	case len(result.Backups[0].Damaged)+len(result.Backups[0].Missing) > 0:
		return fmt.Errorf("the newest backup is damaged or incomplete\n  Run `colloid backups now --full`. %s", salvage)
	case damaged > 0:
		return fmt.Errorf("the newest backup is intact, but %d of %d backups are damaged for good\n  %s", damaged, total, salvage)
	}
	return nil
}
