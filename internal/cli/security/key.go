package security

import (
	"encoding/hex"
	"encoding/json"
	"slices"
	"strings"

	"colloid.net/internal/cli/client"
	"colloid.net/internal/cli/exit"
	"colloid.net/internal/cli/output"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// KeyCommand returns `colloid key`.
func KeyCommand(a *client.App) *cobra.Command {
	command := &cobra.Command{Use: "key", Short: "Manage the cluster key", Example: "  colloid key rotate"}
	command.AddCommand(&cobra.Command{
		Use:   "rotate",
		Short: "Replace the cluster key",
		Long: `Gives every cell a new key for mesh traffic and stored secrets. Workloads keep running, and offline cells
catch up when they return. Join windows, approvals and the tokens that the cluster issued become invalid.

Rotation does not lock out a machine or a copy of its state directory; use "colloid cells revoke" for that.`,
		Example: "  colloid key rotate",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return a.With(func(s *client.Session) error {
				reply, err := rotateKey(s, "key rotate", api.KeyRequest{})
				if err == nil {
					a.Data("switched to cluster key %d; `colloid token` prints the new join token", reply.Rotations)
					warnUnadmitted(s, "")
				}
				return err
			})
		},
	})
	return command
}

// warnUnadmitted names the cells that a rotation left without the new key, other than the one just revoked. It ignores
// errors because the rotation has already succeeded.
func warnUnadmitted(s *client.Session, revoked string) {
	view, err := s.TrustView(trust.PrefixAdmit)
	if err != nil || len(admittedCells(view)) == 0 {
		return
	}
	status, err := s.Status(false)
	if err != nil {
		return
	}
	for _, c := range status.Cells {
		if c.ID != revoked && !c.Revoked && c.State != "gone" && view.Heads[trust.PrefixAdmit+c.ID] == nil {
			s.App.Talk("warning: %s is not admitted, so it gets no new key and appears dead until `colloid trust admit`",
				output.Printable(describeCells(status.Cells, c.ID)[0]))
		}
	}
}

func rotateKey(s *client.Session, operation string, request api.KeyRequest) (reply api.KeyReply, err error) {
	payload, err := json.Marshal(request)
	if err == nil {
		err = s.Call(api.CodeKey, payload, &reply)
	}
	if err != nil {
		return reply, s.Explain(operation, err)
	}
	return reply, nil
}

// RevokeCommand returns `colloid cells revoke`.
func RevokeCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var force bool
	command := &cobra.Command{
		Use:               "revoke CELL",
		ValidArgsFunction: a.CompleteFirst(client.CellNames),
		Short:             "Expel a stolen or compromised cell and rotate the cluster key",
		Long: `CELL is a cell ID, a unique ID prefix or a host name. The cell may be running. The other cells drop it, switch to
a key that it cannot obtain, and take over its workloads as after a failure. All join tokens and windows become
invalid. A revocation cannot be undone, and volumes with no other replica stay on the revoked machine.

The command lists the secrets that the cell could have read and the cells that it admitted. Repeat it with
the cell ID to see the lists again.`,
		Example: "  colloid cells revoke node3",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error { return revokeCell(a, s, arguments[0], format, force) })
		},
	}
	format.Register(command)
	command.Flags().BoolVar(&force, "force", false, "revoke the cell even if a volume cannot fail over without it")
	return command
}

func revokeCell(a *client.App, s *client.Session, name string, format client.OutputFormat, force bool) error {
	status, err := s.Status(false)
	if err != nil {
		return err
	}
	cell, err := client.FindCell(status.Cells, name)
	listed := err == nil
	if raw, _ := hex.DecodeString(name); len(name) == 16 && len(raw) == 8 {
		cell.ID = strings.ToLower(name) // a cell that never finished joining is not listed
	} else if err != nil {
		return err
	}
	earlier := slices.IndexFunc(status.Cells, func(c api.CellInfo) bool { return c.Revoked && c.Hostname == name })
	if earlier >= 0 && !cell.Revoked && !strings.EqualFold(cell.ID, name) {
		return exit.Errorf(exit.Usage, "%q names both the revoked cell %s and cell %s: use the cell ID",
			name, status.Cells[earlier].ID, cell.ID)
	}
	if names := volumesNeeding(status.Volumes, cell.ID); len(names) > 0 && !force && !cell.Revoked {
		return exit.Errorf(exit.Failed, "without this cell, too few replicas of %s are reachable: bring the others back, "+
			"drain the cell, or use --force if it is stolen", output.Printable(strings.Join(names, ", ")))
	}
	reply, err := revokeSigned(s, cell.ID)
	if err != nil {
		return err
	}
	if !listed {
		a.Talk("warning: no member has the ID %s; if you meant to expel one, check `colloid cells`", cell.ID)
	}
	warnUnadmitted(s, cell.ID)
	for _, c := range status.Cells {
		if c.ID != cell.ID && c.State != "gone" && (c.Unreached || c.State == "dead" || c.State == "suspect") {
			a.Talk("colloid: %s is unreachable and trusts the revoked cell until it reaches another member",
				output.Printable(describeCells(status.Cells, c.ID)[0]))
		}
	}
	if format == client.FormatJSON {
		return a.PrintJSON(reply)
	}
	a.Data("%s revoked; the cluster uses key %d", output.Printable(describeCells(status.Cells, cell.ID)[0]), reply.Rotations)
	a.Data("Earlier join tokens, token files and windows are invalid; `colloid token` prints the new token.")
	section := func(title string, lines []string) {
		if len(lines) > 0 {
			a.Data("\n%s", title)
		}
		for _, line := range lines {
			a.Data("  %s", output.Printable(line))
		}
	}
	section("The cell could have read these secrets. Change them and apply the workloads again:", reply.Secrets)
	if status.Ingress != nil {
		a.Data("\nIt could read the ingress TLS keys. Run `colloid ingress renew`, and again with --ca for the local CA.")
	}
	section("It admitted these cells:", describeCells(status.Cells, reply.Admitted...))
	section("These cells can obtain the new key. Revoke any that you do not recognize:",
		describeCells(status.Cells, reply.Remaining...))
	return nil
}

// volumesNeeding lists the volumes that lose their majority or their last replica with a cell.
func volumesNeeding(volumes []api.VolumeStatus, cell string) (names []string) {
	for _, v := range volumes {
		members, left, holds := 0, 0, false
		for _, r := range v.Replicas {
			if !r.Member {
				continue
			}
			if members++; r.Cell == cell {
				holds = true
			} else if r.Reachable {
				left++
			}
		}
		if holds && (left == 0 || 2*left <= members && v.Failover != "ap") {
			names = append(names, v.Name)
		}
	}
	return names
}

// describeCells adds the host name and address to each cell ID.
func describeCells(cells []api.CellInfo, ids ...string) (lines []string) {
	for _, id := range ids {
		if c, err := client.FindCell(cells, id); err == nil {
			id += " (" + strings.TrimSpace(c.Hostname+" "+c.Address) + ")"
		}
		lines = append(lines, id)
	}
	return lines
}
