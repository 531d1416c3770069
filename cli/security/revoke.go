package security

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/verify"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

func callRevoke(s *client.Session, request api.RevokeRequest) (reply api.RevokeReply, err error) {
	payload, err := json.Marshal(request)
	if err == nil {
		err = s.Call(api.CodeRevoke, payload, &reply)
	}
	if err != nil {
		return reply, s.Explain("revoke "+request.Cell, err)
	}
	return reply, nil
}

type revokeFlags struct {
	format      client.OutputFormat
	force       bool
	keep, expel []string
}

// others stands for every listed cell that no other flag names.
const others = "others"

// RevokeCommand returns `colloid cells revoke`.
func RevokeCommand(a *client.App) *cobra.Command {
	var flags revokeFlags
	command := &cobra.Command{
		Use:               "revoke CELL",
		ValidArgsFunction: a.CompleteFirst(client.CellNames),
		Short:             "Expel a stolen or compromised host",
		Long: `CELL is a cell ID, a unique ID prefix or a host name. The cell may be running. The other cells stop talking to it
and take over its workloads as after a failure. All join tokens and windows become invalid. A revocation cannot be
undone, and volumes with no other replica stay on the revoked machine.

A compromised cell can make up identities, so the cells that joined through it, directly or indirectly, are expelled
too. It also knows the join token. Unless operators sign admissions, the same therefore applies to every cell that may
have joined after it. If there are such cells, the command lists them and changes nothing until --keep or --expel names
each one. The word "others" names all remaining ones. The cell on which you run the command always stays.

The command waits up to five seconds for the other cells to confirm the revocation, names those that have not, and
fails if none has. It then lists the secrets that the cell could have read, the operator keys that stay valid, and the
workloads that were last applied on the cell. Repeat it with the cell ID to see the lists again.`,
		Example: `  colloid cells revoke node3
  colloid cells revoke node2 --keep others
  colloid cells revoke node1 --keep node2 --keep node3 --expel others`,
		Args:        cobra.ExactArgs(1),
		Annotations: client.Properties{Immediate: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			a.Avoid(arguments[0])
			return a.With(func(s *client.Session) error { return revokeCell(command.Context(), a, s, arguments[0], flags) })
		},
	}

	flags.format.Register(command, api.RevokeReply{})
	command.Flags().BoolVar(&flags.force, "force", false, "revoke the cell even if a volume cannot fail over without it")
	command.Flags().StringSliceVar(&flags.keep, "keep", nil, "CELL that stays although it joined through or after the revoked cell; may be repeated")
	command.Flags().StringSliceVar(&flags.expel, "expel", nil, "CELL that is expelled with the revoked cell; may be repeated")
	return command
}

// chooseKept returns the dependents that the flags keep. Every dependent needs a choice.
func chooseKept(s *client.Session, cells []api.CellInfo, dependents []string, flags revokeFlags) (kept []string, err error) {
	a := s.App
	choices := map[string]bool{}
	for i, name := range slices.Concat(flags.keep, flags.expel) {
		id, keep := others, i < len(flags.keep)
		if name != others {
			id, err = s.ResolveCell(name)
			if err != nil {
				return nil, err
			}

			if listed := slices.Contains(dependents, id); !listed && keep {
				kept = append(kept, id) // a flood of identities may have pushed it off the list
			} else if !listed {
				return nil, exit.Errorf(exit.Usage, "--expel %s: that cell does not depend on the revoked one\n"+
					"  Revoke it separately.", name)
			}
		}

		if earlier, chosen := choices[id]; chosen && earlier != keep {
			return nil, exit.Errorf(exit.Usage, "both --keep and --expel name %s", name)
		}

		choices[id] = keep
	}

	var undecided []string
	for _, id := range dependents {
		keep, chosen := choices[id]
		if !chosen {
			keep, chosen = choices[others]
		}

		if !chosen {
			undecided = append(undecided, id)
		} else if keep {
			kept = append(kept, id)
		}
	}

	if len(undecided) > 0 {
		a.Talk("These cells may have joined through or after that cell, so it could have made them up:")
		for _, line := range describeCells(cells, undecided...) {
			a.Talk("  %s", output.Printable(line))
		}
		return nil, exit.Errorf(exit.Usage, "nothing was revoked\n"+
			"  Name each of these cells with --keep or --expel; the word `others` covers the rest.")
	}

	return kept, nil
}

// revocationFacts describes the cell that the command revokes.
type revocationFacts struct {
	isListed, isRevoked bool
	dependents          []string
	namesake            string // a revoked cell that had the name which the operator has used
}

// askAboutRevocation asks two hosts. If they disagree, the revocation goes ahead with the word of the session's own.
func askAboutRevocation(s *client.Session, name, id string) (revocationFacts, error) {
	facts, err := client.AgreeNow(s, "cell "+id, func(host *client.Session) (facts revocationFacts, err error) {
		status, err := host.Status()
		if err != nil {
			return facts, err
		}

		for _, cell := range status.Cells {
			if cell.ID == id {
				facts.isListed = true
				facts.isRevoked = cell.Revoked
			} else if cell.Revoked && cell.Hostname == name {
				facts.namesake = cell.ID
			}
		}

		preview, err := callRevoke(host, api.RevokeRequest{Cell: id, Preview: true})
		facts.dependents = slices.Sorted(slices.Values(preview.Dependents))
		return facts, err
	})
	if errors.Is(err, verify.ErrDisagreement) {
		return facts, nil
	}
	return facts, err
}

// checkVolumes returns an error if a volume cannot fail over without some cells.
func checkVolumes(host *client.Session, cells []string) error {
	status, err := host.Status()
	if err != nil {
		return err
	}

	if names := volumesNeeding(status.Volumes, cells...); len(names) > 0 {
		return exit.Errorf(exit.Failed, "without this cell, too few replicas of %s are reachable\n"+
			"  Bring the others back, drain the cell, or use --force if it is stolen.", output.Printable(strings.Join(names, ", ")))
	}
	return nil
}

func revokeCell(ctx context.Context, a *client.App, s *client.Session, name string, flags revokeFlags) error {
	id, err := s.ResolveCell(name)
	if err != nil {
		return err
	}

	// The context may know the host by another name. It is then neither used nor asked to confirm anything.
	if a.Avoid(id) || (s.Cell() == id && a.Avoid(s.Path)) {
		return a.With(func(other *client.Session) error { return revokeID(ctx, a, other, name, id, flags) })
	}
	return revokeID(ctx, a, s, name, id, flags)
}

func revokeID(ctx context.Context, a *client.App, s *client.Session, name, id string, flags revokeFlags) error {
	facts, err := askAboutRevocation(s, name, id)
	if err != nil {
		return err
	}
	if facts.namesake != "" && !facts.isRevoked && !strings.EqualFold(id, name) {
		return exit.Errorf(exit.Usage, "%q names both the revoked cell %s and cell %s\n  Use the cell ID.", name, facts.namesake, id)
	}

	status, _ := s.Status() // only for names and advice
	request := api.RevokeRequest{Cell: id}
	if !facts.isRevoked || len(facts.dependents) > 0 {
		request.Keep, err = chooseKept(s, status.Cells, facts.dependents, flags)
		if err != nil {
			return err
		}
	}

	out := slices.DeleteFunc(append(facts.dependents, id), func(id string) bool { return slices.Contains(request.Keep, id) })
	if !flags.force && !facts.isRevoked {
		if err := s.CheckNow("the volumes", func(host *client.Session) error { return checkVolumes(host, out) }); err != nil {
			return err
		}
	}

	client.WarnOfLostProtections(a, status, out...)
	keys := LinkKeysOf(s, status, out...)
	reply, err := revokeSigned(s, request, out, facts.isRevoked)
	if err != nil {
		return err
	}
	if !facts.isListed {
		a.Talk("warning: no member has the ID %s\n  If you meant to expel one, check `colloid cells`.", id)
	}

	dropErr := a.DropCells(cmp.Or(s.Cluster(), status.Cell.Cluster), out, client.CellsRevoked)
	reply.Unconfirmed = awaitConfirmations(s, status.Cells, id, reply.Unconfirmed)
	keys.Remove(ctx, a)
	if flags.format == client.FormatJSON {
		if err := a.PrintJSON(reply); err != nil {
			return err
		}
	} else {
		printRevocation(a, status, id, reply, operatorNames(s))
	}

	return cmp.Or(reportUnconfirmed(a, status, out, reply.Unconfirmed), dropErr)
}

// confirmationTimeout is how long the command waits for the other cells.
const confirmationTimeout = 5 * time.Second

// awaitConfirmations waits for the cells that are not known to be dead, and returns all that have not confirmed.
func awaitConfirmations(s *client.Session, cells []api.CellInfo, target string, unconfirmed []string) []string {
	awaited := func(c api.CellInfo) bool { return c.State != api.MemberDead && slices.Contains(unconfirmed, c.ID) }
	if !slices.ContainsFunc(cells, awaited) {
		return unconfirmed
	}

	// However the wait ends, the revocation is stored, so its lists must still be printed.
	_ = s.Await(context.Background(), client.Within(confirmationTimeout, func() (bool, error) {
		reply, err := callRevoke(s, api.RevokeRequest{Cell: target, Preview: true})
		if err != nil {
			return false, err
		}

		unconfirmed = reply.Unconfirmed
		return !slices.ContainsFunc(cells, awaited), nil
	}))

	return unconfirmed
}

// reportUnconfirmed warns about the cells that still trust the expelled ones. It returns an error if all others do.
func reportUnconfirmed(a *client.App, status *api.Status, expelled, unconfirmed []string) error {
	if len(unconfirmed) == 0 {
		return nil
	}

	for _, line := range describeCells(status.Cells, unconfirmed...) {
		a.Talk("warning: %s has not confirmed the revocation, and trusts the revoked cell until it does", output.Printable(line))
	}

	if names := volumesNeeding(status.Volumes, slices.Concat(expelled, unconfirmed)...); len(names) > 0 {
		a.Talk("warning: until those cells return, too few replicas of %s are reachable", output.Printable(strings.Join(names, ", ")))
	}

	confirmed := func(c api.CellInfo) bool {
		remains := c.State != api.MemberGone && !slices.Contains(expelled, c.ID)
		return !c.Self && remains && !slices.Contains(unconfirmed, c.ID)
	}
	if slices.ContainsFunc(status.Cells, confirmed) {
		return nil
	}

	return exit.Errorf(exit.Failed, "the revocation is stored, but no other cell has confirmed it\n"+
		"  Keep this cell running, and repeat the command on a cell that reaches the others.")
}

// operatorNames returns the names of the roster's admins and deploy keys. Nothing records on which machines those keys are stored.
func operatorNames(s *client.Session) (names []string) {
	registers, err := s.Read()
	if err != nil {
		return []string{"(cannot read the roster: " + err.Error() + ")"}
	}

	for _, o := range registers.Operators() {
		if o.Role != trust.RoleControl {
			names = append(names, o.Name+" ("+o.Role+")")
		}
	}
	return names
}

func printRevocation(a *client.App, status *api.Status, id string, reply api.RevokeReply, operators []string) {
	a.Data("%s revoked", output.Printable(describeCells(status.Cells, id)[0]))
	a.Data("Earlier join tokens, token files and windows are invalid; `colloid cluster token` prints the new token.")
	section := func(title string, lines []string) {
		if len(lines) > 0 {
			a.Data("\n%s", title)
		}
		for _, line := range lines {
			a.Data("  %s", output.Printable(line))
		}
	}

	section("These cells were expelled with it:", describeCells(status.Cells, reply.Expelled...))
	section("The cell could have read these secrets. Change them and apply the workloads again:", reply.Secrets)
	if status.Ingress != nil {
		a.Data("\nIt could read the ingress TLS keys. Run `colloid network ingress renew`, and again with --ca for the local CA.")
	}

	a.Data("\nIt could read all volumes, logs and command lines, and every file in its own /etc/colloid.")
	f, _ := a.ClusterFile()
	if f == nil {
		a.Data("Replace any credentials that it had there: for backups, webhooks, DNS, BGP, registries and the audit mirror.")
	} else {
		section("Its policy had these credentials. Replace them at their providers, and then in the cluster file:",
			credentialsOf(f, append([]string{id}, reply.Expelled...)))
	}

	section("These operator keys stay valid. If that host stored one, remove it with `colloid trust rm NAME`:", operators)
	section("These workloads were last applied on an expelled cell, and keep running. Check them:", reply.Workloads)
	section("These cells remain members. Revoke any that you do not recognize:", describeCells(status.Cells, reply.Remaining...))
}

// volumesNeeding lists the volumes that lose their majority or their last replica with the given cells.
func volumesNeeding(volumes []api.VolumeStatus, cells ...string) (names []string) {
	for _, v := range volumes {
		members, left, holds, keepsCastingVote := 0, 0, false, false
		for _, r := range v.Replicas {
			if !r.Member {
				continue
			}
			members++
			if slices.Contains(cells, r.Cell) {
				holds = true
			} else if r.Reachable {
				left++
				keepsCastingVote = keepsCastingVote || r.CastingVote
			}
		}

		losesMajority := 2*left <= members && v.Failover != "ap" && !keepsCastingVote
		if holds && (left == 0 || losesMajority) {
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
