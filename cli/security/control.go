package security

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// ControlCommand returns `colloid cluster control`.
func ControlCommand(a *client.App) *cobra.Command {
	command := &cobra.Command{
		Use: "control", Short: "Order and record changes with an optional Raft control plane",
		Long: `With the control plane, changes of workloads commit through Raft: each command is atomic, and concurrent edits
fail instead of conflicting. Changes then need a majority of its members. Failover, VIPs and volumes never do.`,
		Example: "  colloid cluster control init node1 node2 node3\n  colloid cluster control status",
	}

	command.AddCommand(controlEpochCommands(a)...)
	command.AddCommand(controlStatusCommand(a), controlBackupCommand(a))
	return command
}

// controlSurvey is the state of the control plane as its members report it.
type controlSurvey struct {
	api.ControlStatus
	voters []string // according to the leader
	local  *api.Status
}

func surveyControl(s *client.Session, view *trust.Store) (*controlSurvey, error) {
	local, err := s.Status()
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Second)
	defer cancel()

	members := view.Members()
	replies, failures := make([]protocol.MemberStatus, len(members)), make([]error, len(members))
	var group sync.WaitGroup
	for i, member := range members {
		group.Go(func() {
			failures[i] = protocol.ViaCell(s.Dialer, nil).Post(ctx, member, protocol.PathMember, nil, &replies[i])
		})
	}

	group.Wait()
	survey := &controlSurvey{local: local,
		Enabled: view.Controlled(), Epoch: view.Epoch, Members: []api.ControlMember{}}
	for i, reply := range replies {
		m := api.ControlMember{Cell: members[i].Cell().String(), Address: members[i].Address, State: "idle"}
		cell, _ := client.FindCell(local.Cells, m.Cell)
		m.Host = cell.Hostname
		if failures[i] != nil {
			m.State, m.Error = "unreachable", failures[i].Error()
		} else if reply.Plane == view.Control().Plane {
			m.State, m.Index = reply.State, reply.Index
			if !survey.Quorum {
				survey.voters = reply.Voters
			}
		}

		if m.State == "leader" {
			survey.Quorum, survey.Leader = true, m.Cell
		}

		survey.Index, survey.Members = max(survey.Index, m.Index), append(survey.Members, m)
	}

	for i, member := range members {
		survey.Members[i].Voter = slices.Contains(survey.voters, member.Key.String())
	}

	return survey, nil
}

// agreedSurvey is like surveyControl for a command that signs. A cell can forge the replies of the members, because it ends
// the TLS connections to them.
func agreedSurvey(s *client.Session, view *trust.Store) (*controlSurvey, error) {
	ask := func(host *client.Session) (*controlSurvey, error) { return surveyControl(host, view) }
	return client.AgreeOn(s, "the control plane", ask, func(survey *controlSurvey) any {
		conclusions := []any{survey.Quorum, survey.Index, survey.reachesMostCells()}
		for _, m := range survey.Members {
			conclusions = append(conclusions, m.Error == "", m.Index == 0)
		}
		return conclusions
	})
}

// isMissing reports whether a cell is a member that does not answer.
func isMissing(cell api.CellInfo) bool {
	isAlive := cell.State == api.MemberAlive && !cell.Unreached
	return !isAlive && cell.State != api.MemberGone && !cell.Revoked
}

func (c *controlSurvey) reachesMostCells() bool {
	balance := 0
	for _, cell := range c.local.Cells {
		if isMissing(cell) {
			balance--
		} else if cell.State == api.MemberAlive && !cell.Unreached {
			balance++
		}
	}
	return balance > 0
}

func (c *controlSurvey) print(a *client.App) error {
	a.Data("Quorum:     %t\nEpoch:      %d", c.Quorum, c.Epoch)
	if b := c.local.Control; b != nil {
		a.Data("This cell:  index %d, trusted %t, complete %t, fresh %t, clock offset %v", b.Index, b.Trusted, b.Complete, b.Fresh,
			time.Duration(b.SkewMilliseconds)*time.Millisecond)
	}

	a.Data("")
	t := output.NewTable(a.Output, "CELL", "HOST", "ADDRESS", "STATE", "VOTER", "INDEX")
	for _, m := range c.Members {
		voter, index := "-", "-"
		if c.voters != nil {
			voter = fmt.Sprint(m.Voter)
		}
		if m.Index != 0 {
			index = fmt.Sprint(m.Index)
		}
		t.Row(m.Cell, output.OrDash(m.Host), m.Address, m.State, voter, index)
	}

	err := t.Flush()
	for _, m := range c.Members {
		if m.Error != "" {
			a.Talk("warning: %s: %s", client.CellName(c.local, m.Cell), m.Error)
		}
	}

	return err
}

func controlStatusCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use: "status", Short: "Show the members, the leader, and whether this host is up to date",
		Long:    "Asks every member. Exits with status 3 if the control plane is enabled and has no quorum.",
		Example: "  colloid cluster control status", Args: cobra.NoArgs,
		Annotations: client.Properties{Immediate: true}.Annotations(),
		RunE: online(a, func(s *client.Session, _ []string) error {
			view, err := s.TrustView(trust.SubjectRoster)
			if err != nil {
				return err
			}

			survey, err := surveyControl(s, &view.Store)
			switch {
			case err != nil:
			case format == client.FormatJSON:
				err = a.PrintJSON(survey.ControlStatus)
			case !survey.Enabled:
				a.Data("%v", client.ErrNoControl)
			default:
				err = survey.print(a)
			}

			if err == nil && survey.Enabled && !survey.Quorum {
				return exit.Errorf(exit.NeedsOperator, "no quorum is reachable from this cell: changes need %d of the %d members\n"+
					"  Check from another cell, and use `colloid cluster control restore` only if they are lost for good.",
					len(survey.Members)/2+1, len(survey.Members))
			}

			return err
		}),
	}

	format.Register(command, api.ControlStatus{})
	return command
}

// transferTimeout limits a call that carries the whole state.
const transferTimeout = time.Minute

func controlBackupCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use: "backup FILE", Short: "Save the control plane's state and ledger",
		Long: `Without a quorum, it saves the newest state among the members that answer. The file has no private keys, secrets
or volume data, and can restore only this cluster.`,
		Example: "  colloid cluster control backup control.backup", Args: cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindFile, Result: "written"},
		}.Annotations(),
		RunE: online(a, func(s *client.Session, arguments []string) error {
			view, err := s.Verify(trust.SubjectRoster)
			if errors.Is(err, client.ErrNoTrust) || (err == nil && !view.Controlled()) {
				return exit.Errorf(exit.Failed, "%w", client.ErrNoControl)
			}
			if err != nil {
				return err
			}

			survey, err := surveyControl(s, &view.Store)
			if err != nil {
				return err
			}

			text, state, err := survey.backup(s, &view.Store)
			if state == nil {
				return exit.Errorf(exit.Failed, "back up the control plane: %w\n  Check the members with `colloid cluster control status`.", err)
			}
			if err := safepath.WriteFile(arguments[0], text, 0o600); err != nil {
				return exit.Errorf(exit.Failed, "write %s: %w", arguments[0], err)
			}
			if !survey.Quorum {
				a.Talk("warning: there is no quorum, so the backup may lack the last changes or include an unconfirmed one")
			}

			a.Data("saved index %d in %s", state.Index, arguments[0])
			return nil
		}),
	}
}

// backup fetches the leader's state or, without a quorum, the newest one. If there is none, err has the last cause.
func (c *controlSurvey) backup(s *client.Session, view *trust.Store) (file []byte, newest *fsm.State, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), transferTimeout)
	defer cancel()

	err = errors.New("no member answers")
	for i, member := range view.Members() {
		m := c.Members[i]
		follower := c.Quorum && m.Cell != c.Leader
		if m.Error != "" || follower {
			continue
		}

		var text json.RawMessage
		var state *fsm.State
		err = protocol.ViaCell(s.Dialer, nil).Post(ctx, member, protocol.PathBackup, nil, &text)
		if err == nil {
			state, err = openBackup(text, view)
		}
		if err == nil && (newest == nil || state.Sequence > newest.Sequence) {
			file, newest = text, state
		}
	}

	return file, newest, err
}

// openBackup verifies a backup against the cluster's root key or one of its predecessors.
func openBackup(text []byte, cluster *trust.Store) (state *fsm.State, err error) {
	var backup protocol.Backup
	if err := json.Unmarshal(text, &backup); err != nil {
		return nil, fmt.Errorf("not a complete control plane backup: %w", err)
	}

	roots := []trust.Key{cluster.Root}
	for _, rotation := range cluster.Heads[trust.SubjectRoot] {
		roots = append(roots, rotation.Signer)
	}

	for _, root := range roots {
		then := &trust.Store{Root: root}
		if roster(backup.Roster).addTo(then) != nil || then.Cluster != cluster.Cluster || then.Epoch > cluster.Epoch {
			continue
		}
		state = new(fsm.State)
		if signer, err := backup.State.Open(then, protocol.KindBackup, state); err != nil || signer.Role == trust.RoleControl {
			return state, err
		}
	}

	return nil, fmt.Errorf("the backup was not signed by a control plane that this cell knows under root %.16s", cluster.Root)
}
