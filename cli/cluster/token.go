package cluster

import (
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/timetext"
	"colloid.net/ipc/api"
)

func describeExpiry(token api.JoinToken) string {
	if token.Expires.IsZero() {
		return "never"
	}
	return token.Expires.Format(time.RFC3339)
}

// tokenDocument holds a join token.
type tokenDocument struct {
	Token string `json:"token"`
}

func printToken(a *client.App, format client.OutputFormat, token string) {
	if format == client.FormatJSON {
		_ = a.PrintJSON(tokenDocument{token}) // a failed write is reported when the command ends
		return
	}
	a.Data("%s", token)
}

func tokenCreateCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	request := api.AdmissionRequest{Action: api.AdmissionCreateToken}
	command := &cobra.Command{
		Use:   "create",
		Short: "Issue a join token that expires and can be revoked",
		Long: `Prints a token for "colloid connect --join-token-file". Any number of machines can use it
until it expires, it is revoked, or a cell is revoked.`,
		Example: "  colloid cluster token create --ttl 1h",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return admissionCall(a, request, func(r api.AdmissionReply) {
				for _, token := range r.Tokens {
					a.Talk("token ID: %s, expires: %s", output.Printable(token.ID), describeExpiry(token))
				}
				printToken(a, format, r.Token)
			})
		},
	}

	command.Flags().Var(timetext.Flag(&request.For, 24*time.Hour), "ttl", "how long the token is valid; 0 for no limit")
	format.Register(command, tokenDocument{})
	return command
}

func tokenListCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:     "ls",
		Short:   "List the valid tokens from \"colloid cluster token create\"",
		Example: "  colloid cluster token ls",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			tokens := []api.JoinToken{}
			err := admissionCall(a, api.AdmissionRequest{Action: api.AdmissionListTokens},
				func(r api.AdmissionReply) { tokens = append(tokens, r.Tokens...) })
			if err != nil {
				return err
			}
			if format == client.FormatJSON {
				return a.PrintJSON(tokens)
			}

			t := output.NewTable(a.Output, "ID", "EXPIRES")
			for _, token := range tokens {
				t.Row(output.Printable(token.ID), describeExpiry(token))
			}

			return t.Flush()
		},
	}

	format.Register(command, []api.JoinToken{})
	return command
}

func tokenRevokeCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:     "revoke ID",
		Short:   "Invalidate a join token",
		Long:    `ID comes from "colloid cluster token ls". Machines that joined with the token remain members.`,
		Example: "  colloid cluster token revoke 5c1f09e2b7d4",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, arguments []string) error {
			if _, err := api.ParseToken(arguments[0]); err == nil { // requests are logged
				return exit.Errorf(exit.Usage, "that is a token, not its ID\n  See `colloid cluster token ls`.")
			}
			return admissionCall(a, api.AdmissionRequest{Action: api.AdmissionRevokeToken, Code: arguments[0]},
				func(api.AdmissionReply) {
					a.Data("token %s revoked", arguments[0])
					a.Result.Add(client.KindToken, arguments[0], "revoked")
				})
		},
	}
}

func tokenRotateCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:   "rotate",
		Short: "Invalidate all join tokens that the cluster has issued",
		Long: `Replaces the token that "colloid cluster token" prints, and invalidates those from "colloid cluster token create" and all approvals.
Machines that have joined remain members; "colloid cells revoke" expels one.`,
		Example: "  colloid cluster token rotate",
		Args:    cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "join-tokens", Result: "replaced"},
		}.Annotations(),
		RunE: func(*cobra.Command, []string) error {
			return admissionCall(a, api.AdmissionRequest{Action: api.AdmissionRotateTokens},
				func(api.AdmissionReply) { a.Data("join tokens replaced; `colloid cluster token` prints the new one") })
		},
	}
}
