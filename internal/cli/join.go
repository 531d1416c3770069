package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"strings"
	"time"

	"colloid.net/internal/launcher"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

const (
	joinWindowDefault = 15 * time.Minute
	connectInterval   = time.Second
	// environmentSharedToken carries the content of --join-token-file to meshd, which may be unable to read the file.
	environmentSharedToken = "COLLOID_SHARED_JOIN_TOKEN"
)

func connectCommand(a *app) *cobra.Command {
	var merge bool
	var wait time.Duration
	command := &cobra.Command{
		Use:   "connect HOST[:PORT][#TOKEN]",
		Short: "Join the cluster of another machine",
		Long: `Joins the cluster that HOST belongs to. The cluster admits this machine if it presents a join token
or a join window is open. Otherwise the command prints a code and waits until an operator runs
"colloid cells approve CODE" on any member.

If no cell is running here, starts one and stays in the foreground. If joining fails, a new cell exits
and an existing member keeps running. Connecting to a member of the same cluster updates its address.

A cell with workloads of its own joins only with --merge, which adds them to the other cluster.`,
		Example: "  colloid connect 192.168.1.10\n  colloid connect node1 --join-token-file /etc/colloid/join-token",
		Args:    cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			target, err := parseTarget(arguments[0])
			if err != nil {
				return err
			}
			token, err := readTokenFile(a)
			if err != nil {
				return err
			}
			target.Key = cmp.Or(target.Key, token)
			c := connection{a: a, target: target, wait: wait}
			if merge {
				c.mode = api.ConnectMerge
			}
			s, err := a.dial()
			var f *failure
			if errors.As(err, &f) && f.exit == ExitUnreachable && a.socket == "" {
				c.mode = cmp.Or(c.mode, api.ConnectStartup)
				a.run.connecting = true
				return runAppliance(command, a, func(s *session) error { return c.startup(command.Context(), s) })
			}
			if err != nil {
				return err
			}
			defer s.close()
			return c.connect(command.Context(), s)
		},
	}
	command.Flags().BoolVar(&merge, "merge", false, "add this cell's workloads to the other cluster")
	command.Flags().DurationVar(&wait, "wait", 15*time.Minute, "how long to wait for approval; 0 prints the code and fails")
	a.run.register(command.Flags())
	return command
}

// connection holds the state of the connect command.
type connection struct {
	a      *app
	target api.Target
	mode   byte
	wait   time.Duration
}

// startup connects a cell that was just started. A member does not depend on the seed, so it keeps running.
func (c connection) startup(ctx context.Context, s *session) error {
	err := c.connect(ctx, s)
	if err == nil || ctx.Err() != nil {
		return nil
	}
	if hello, helloErr := s.hello(); helloErr != nil || !hello.Member {
		return err
	}
	c.a.talk("colloid: %v; this cell stays a member of its cluster", err)
	return nil
}

// connect repeats the request while it waits for approval or, at startup, for clusters to merge.
func (c connection) connect(ctx context.Context, s *session) error {
	deadline, shown := time.Now().Add(c.wait), ""
	for {
		var reply api.ConnectReply
		err := s.call(api.CodeConnect, append([]byte{c.mode}, c.target.String()...), &reply)
		if err == nil {
			c.a.data("joined cluster %s, %s", printable(reply.Cluster), counted(reply.Members, "member"))
			return nil
		}
		var refused *api.ReplyError
		if !errors.As(err, &refused) {
			return s.explain("connect "+c.target.Address(), err)
		}
		text := printable(refused.Error())
		waiting := refused.Errno == api.ErrorPending || refused.Errno == api.ErrorBusy && c.mode == api.ConnectStartup
		if !waiting || time.Now().After(deadline) {
			return fail(ExitError, "connect %s: %s", c.target.Address(), text)
		}
		if text != shown {
			shown = text
			c.a.talk("colloid: %s", text)
		}
		select {
		case <-ctx.Done():
			return fail(ExitError, "connect %s: interrupted", c.target.Address())
		case <-time.After(connectInterval):
		}
	}
}

// readTokenFile returns the token in --join-token-file, or "" if the flag is not set.
func readTokenFile(a *app) (string, error) {
	if a.run.tokenFile == "" || a.run.token != "" {
		return a.run.token, nil
	}
	content, err := a.readInput(a.run.tokenFile)
	if err != nil {
		return "", err
	}
	token := strings.TrimSpace(string(content))
	if _, err := api.ParseToken(token); err != nil {
		return "", fail(ExitUsage, "--join-token-file %s: %w", a.run.tokenFile, err)
	}
	a.run.token = token
	return token, nil
}

// addAdmission passes the shared token and the first join window to meshd. A host that has a token needs no window.
// Nor does one that is joining a cluster: while it waits for approval, a stranger could join it and add workloads.
func addAdmission(a *app, p *launcher.Program, joining bool) error {
	token, err := readTokenFile(a)
	if err != nil {
		return err
	}
	if token != "" {
		p.Environment = append(p.Environment, environmentSharedToken+"="+token)
	}
	window := joinWindowDefault
	if a.run.window != "" {
		if window, err = time.ParseDuration(a.run.window); err != nil || window < 0 {
			return fail(ExitUsage, "--join-window %q: want a duration such as 15m, or 0 for none", a.run.window)
		}
	} else if joining || token != "" {
		window = 0
	}
	if window > 0 {
		p.Arguments = append(p.Arguments, "--join-window", window.String())
	}
	return nil
}

// announceWindow warns the operator if a join window is open.
func announceWindow(a *app, s *session) {
	if status, err := s.status(false); err == nil && status.Cell.JoinWindow != "" {
		a.talk("colloid: joining is open to %s.\ncolloid: local users and LAN neighbours can join and read secrets "+
			"until then; `colloid lock` closes the window", printable(status.Cell.JoinWindow))
	}
}

// admissionCall sends a request and passes the reply to show.
func admissionCall(a *app, request api.AdmissionRequest, show func(api.AdmissionReply)) error {
	payload, err := json.Marshal(request)
	if err != nil {
		return err
	}
	return a.with(func(s *session) error {
		var reply api.AdmissionReply
		if err := s.call(api.CodeAdmission, payload, &reply); err != nil {
			return s.explain(request.Action, err)
		}
		show(reply)
		return nil
	})
}

func tokenCommand(a *app) *cobra.Command {
	var generate bool
	command := &cobra.Command{
		Use:   "token",
		Short: "Print the cluster's join token, or generate one for new hosts",
		Long: `Prints the token that every member accepts in "colloid connect HOST#TOKEN". Keep it secret: a machine
that joins can read secrets and run workloads. It is valid until the next key rotation or revocation.
"colloid token create" issues a token that expires.

With --generate, prints a new random token without contacting a cell. Hosts started with that token
in --join-token-file admit each other, until the first cell is revoked.`,
		Example: "  colloid token\n  colloid token --generate > join-token",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if !generate {
				return admissionCall(a, api.AdmissionRequest{Action: api.AdmissionToken},
					func(r api.AdmissionReply) { a.data("%s", r.Token) })
			}
			a.data("%s", api.GenerateToken())
			return nil
		},
	}
	command.Flags().BoolVar(&generate, "generate", false, "print a new token for --join-token-file")
	command.AddCommand(tokenCreateCommand(a), tokenListCommand(a), tokenRevokeCommand(a))
	return command
}

func lockCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:     "lock",
		Short:   "Close the join window",
		Long:    "Closes the cluster's join window and prints its join token. Joining then needs a token or approval.",
		Example: "  colloid lock",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return admissionCall(a, api.AdmissionRequest{Action: api.AdmissionLock}, func(r api.AdmissionReply) {
				a.talk("joining now needs approval, or `colloid connect HOST#TOKEN` with this token:")
				a.data("%s", r.Token)
			})
		},
	}
}

func unlockCommand(a *app) *cobra.Command {
	request := api.AdmissionRequest{Action: api.AdmissionUnlock}
	var networks []string
	command := &cobra.Command{
		Use:   "unlock",
		Short: "Let machines join without a token or approval",
		Long: `Opens a join window on every member, replacing the previous one. Without flags, any machine that can
reach a cell can join and read secrets until "colloid lock".`,
		Example: "  colloid unlock --from 192.168.1.0/24 --for 10m",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			if command.Flags().Changed("for") && request.For < time.Second {
				return fail(ExitUsage, "--for %v: want at least 1s", request.For)
			}
			for _, text := range networks {
				network, err := netip.ParsePrefix(text)
				if err != nil || network.Addr().Is4In6() {
					return fail(ExitUsage, "--from %q: want a network such as 192.168.1.0/24 or 192.168.1.7/32", text)
				}
				request.From = append(request.From, network.Masked())
			}
			return admissionCall(a, request, func(r api.AdmissionReply) {
				a.talk("joining is open to %s; `colloid lock` closes the window", printable(r.Window))
			})
		},
	}
	command.Flags().StringArrayVar(&networks, "from", nil, "admit only sources in this `CIDR`; may be repeated")
	command.Flags().DurationVar(&request.For, "for", 0, "close the window after this time")
	return command
}

func approveCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "approve CODE",
		Short: "Admit a machine that is waiting to join",
		Long: `Admits the machine that printed CODE. Copy the code from "colloid connect" or "colloid status" on that
machine. The approval is valid on every member for 15 minutes.`,
		Example: "  colloid cells approve mfrggzdf-mztwq2lk-nnwg23tp-obyxe43u",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return admissionCall(a, api.AdmissionRequest{Action: api.AdmissionApprove, Code: arguments[0]},
				func(api.AdmissionReply) { a.data("approved; the machine joins on its next attempt") })
		},
	}
}
