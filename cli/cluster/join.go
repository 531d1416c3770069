package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/host"
	"colloid.net/cli/output"
	"colloid.net/internal/timetext"
	"colloid.net/ipc/api"
)

// ConnectCommand returns `colloid connect`.
func ConnectCommand(a *client.App) *cobra.Command {
	var merge, detach bool
	var wait time.Duration
	command := &cobra.Command{
		Use:   "connect HOST[:PORT][#TOKEN]",
		Short: "Join the cluster of another machine",
		Long: `Joins the cluster that HOST belongs to. The cluster admits this machine if it presents a join token
or a join window is open. Otherwise the command prints a code and waits until an operator runs
"colloid cells approve CODE" on any member.

If Colloid is not running on this machine, the command starts it in the foreground. If joining then fails, Colloid
exits, unless the machine is already a member of a cluster. Connecting to a member of the same cluster updates that
member's address.

A machine with workloads of its own joins only with --merge, which adds them to the other cluster.`,
		Example:     "  colloid connect 192.168.1.10\n  colloid connect node1 --join-token-file /etc/colloid/join-token",
		Args:        cobra.ExactArgs(1),
		Annotations: client.Properties{Scope: client.ScopeHost, Streams: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			target, err := host.ParseTarget(arguments[0])
			if err != nil {
				return err
			}

			token, err := host.ReadTokenFile(a)
			if err != nil {
				return err
			}

			target.Key = cmp.Or(target.Key, token)
			c := connection{a: a, target: target, wait: wait, detach: detach}
			if merge {
				c.mode = api.ConnectMerge
			}

			s, err := a.Dial()
			var f *exit.Error
			if errors.As(err, &f) && f.Code == exit.Unreachable && a.Socket == "" {
				c.mode = cmp.Or(c.mode, api.ConnectStartup)
				a.Cell.Connecting = true
				return host.RunCell(command, a, func(s *client.Session) error { return c.startup(command.Context(), s) })
			}

			if err != nil {
				return err
			}
			defer s.Close()

			return c.connect(command.Context(), s)
		},
	}

	command.Flags().BoolVar(&merge, "merge", false, "add this cell's workloads to the other cluster")
	command.Flags().Var(timetext.Flag(&wait, 15*time.Minute), "timeout", "how long to wait for approval, or 0 for no limit")
	command.Flags().BoolVarP(&detach, "detach", "d", false, "if joining needs approval, print the code and exit with status 1")
	command.MarkFlagsMutuallyExclusive("detach", "timeout")
	host.RegisterCellFlags(&a.Cell, command.Flags())
	return command
}

// connection holds the state of the connect command.
type connection struct {
	a      *client.App
	target api.Target
	mode   byte
	wait   time.Duration // 0 means no limit
	detach bool
}

// startup connects a cell that was just started. A member does not depend on the seed, so it keeps running.
func (c connection) startup(ctx context.Context, s *client.Session) error {
	err := c.connect(ctx, s)
	if err == nil || ctx.Err() != nil {
		return nil
	}
	if hello, helloErr := s.Hello(); helloErr != nil || !hello.Member {
		return err
	}

	c.a.Talk("colloid: %v; this cell stays a member of its cluster", err)
	return nil
}

// connect repeats the request while it waits for approval or, at startup, for clusters to merge.
func (c connection) connect(ctx context.Context, s *client.Session) error {
	deadline, shown := time.Now().Add(c.wait), ""
	var asked time.Time
	err := s.Await(ctx, func() (bool, error) {
		if time.Since(asked) < host.ConnectInterval { // each request makes the cell contact the other cluster
			return false, nil
		}
		defer func() { asked = time.Now() }()

		var reply api.ConnectReply
		err := s.Call(api.CodeConnect, append([]byte{c.mode}, c.target.String()...), &reply)
		if err == nil {
			c.a.Data("joined cluster %s, %s", output.Printable(reply.Cluster), output.Counted(reply.Members, "member"))
			if reply.Members == 2 {
				warnOfDistance(ctx, s)
			}
			return true, nil
		}

		var refused *api.ReplyError
		if !errors.As(err, &refused) {
			return false, s.Explain("connect "+c.target.Address(), err)
		}

		text := output.Message(refused.Error())
		isTemporary := refused.Errno == api.ErrorBusy || refused.Errno == api.ErrorAgain
		merging := isTemporary && c.mode == api.ConnectStartup
		waiting := refused.Errno == api.ErrorPending || merging
		isOverdue := c.wait != 0 && time.Now().After(deadline)
		if !waiting || c.detach || isOverdue {
			return false, exit.Errorf(exit.Failed, "connect %s: %s", c.target.Address(), text)
		}
		if text != shown {
			shown = text
			c.a.Talk("colloid: %s", text)
		}

		return false, nil
	})
	if errors.Is(err, context.Canceled) {
		return exit.Errorf(exit.Failed, "connect %s: interrupted", c.target.Address())
	}
	return err
}

// admissionCall sends a request and passes the reply to show.
func admissionCall(a *client.App, request api.AdmissionRequest, show func(api.AdmissionReply)) error {
	payload, err := json.Marshal(request)
	if err != nil {
		return err
	}

	return a.With(func(s *client.Session) error {
		var reply api.AdmissionReply
		if err := s.Call(api.CodeAdmission, payload, &reply); err != nil {
			return s.Explain(request.Action, err)
		}
		show(reply)
		return nil
	})
}

// TokenCommand returns `colloid cluster token`.
func TokenCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var generate bool
	command := &cobra.Command{
		Use:   "token",
		Short: "Print the cluster's join token, or generate one for new hosts",
		Long: `Prints the token that every member accepts from "colloid connect --join-token-file". Keep it secret: a machine
that joins can read secrets and run workloads. It is valid until "colloid cluster token rotate" or the next revocation.
"colloid cluster token create" issues a token that expires.

With --generate, prints a new random token without contacting a cell. Hosts started with that token
in --join-token-file admit each other, until the first cell is revoked.`,
		Example: "  colloid cluster token\n  colloid cluster token --generate > join-token",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if !generate {
				return admissionCall(a, api.AdmissionRequest{Action: api.AdmissionToken},
					func(r api.AdmissionReply) { printToken(a, format, r.Token) })
			}
			printToken(a, format, api.GenerateToken())
			return nil
		},
	}

	command.Flags().BoolVar(&generate, "generate", false, "print a new token for --join-token-file")
	command.AddCommand(tokenCreateCommand(a), tokenListCommand(a), tokenRevokeCommand(a), tokenRotateCommand(a))
	format.Register(command, tokenDocument{})
	return command
}

// LockCommand returns `colloid cluster lock`.
func LockCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:     "lock",
		Short:   "Require a token or approval to join the cluster",
		Long:    "Closes the cluster's join window and prints its join token. Joining then needs a token or approval.",
		Example: "  colloid cluster lock",
		Args:    cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "join-window", Result: "closed"},
		}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			return admissionCall(a, api.AdmissionRequest{Action: api.AdmissionLock}, func(r api.AdmissionReply) {
				a.Talk("joining now needs approval, or this token in the file of `colloid connect HOST --join-token-file FILE`:")
				a.Data("%s", r.Token)
			})
		},
	}
}

// UnlockCommand returns `colloid cluster unlock`.
func UnlockCommand(a *client.App) *cobra.Command {
	request := api.AdmissionRequest{Action: api.AdmissionUnlock}
	var networks []string
	command := &cobra.Command{
		Use:   "unlock",
		Short: "Let machines join without a token or approval",
		Long: `Opens a join window on every member, replacing the previous one. Without flags, any machine that can
reach a cell can join and read secrets until "colloid cluster lock".`,
		Example: "  colloid cluster unlock --from 192.168.1.0/24 --for 10m",
		Args:    cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "join-window", Result: "opened"},
		}.Annotations(),
		RunE: func(command *cobra.Command, _ []string) error {
			if command.Flags().Changed("for") && request.For < time.Second {
				return exit.Errorf(exit.Usage, "--for %v: want at least 1s", request.For)
			}

			for _, text := range networks {
				network, err := netip.ParsePrefix(text)
				if err != nil || network.Addr().Is4In6() {
					return exit.Errorf(exit.Usage, "--from %q: want a network such as 192.168.1.0/24 or 192.168.1.7/32", text)
				}
				request.From = append(request.From, network.Masked())
			}

			return admissionCall(a, request, func(r api.AdmissionReply) {
				a.Talk("joining is open to %s; `colloid cluster lock` closes the window", output.Printable(r.Window))
			})
		},
	}

	command.Flags().StringArrayVar(&networks, "from", nil, "admit only sources in this `CIDR`; may be repeated")
	command.Flags().Var(timetext.Flag(&request.For, 0), "for", "close the window after this time")
	return command
}

func approveCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:   "approve CODE",
		Short: "Admit a machine that is waiting to join",
		Long: `Admits the machine that printed CODE. Copy the code from "colloid connect" or "colloid status" on that
machine. The approval is valid on every member for 15 minutes.`,
		Example: "  colloid cells approve mfrggzdf-mztwq2lk-nnwg23tp-obyxe43u",
		Args:    cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindToken, Result: "approved"},
		}.Annotations(),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return admissionCall(a, api.AdmissionRequest{Action: api.AdmissionApprove, Code: arguments[0]},
				func(api.AdmissionReply) { a.Data("approved; the machine joins on its next attempt") })
		},
	}
}
