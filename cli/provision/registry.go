package provision

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	registries "colloid.net/cli/images/registry"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// RegistryCommands returns `colloid images login` and `colloid images logout`.
func RegistryCommands(a *client.App) []*cobra.Command {
	return []*cobra.Command{registryLogin(a), registryLogout(a)}
}

func registryLogin(a *client.App) *cobra.Command {
	var c consent
	var user string
	var tokenHosts []string
	var noVerify, fromInput bool

	command := &cobra.Command{
		Use:   "login REGISTRY --username NAME",
		Short: "Store a registry's credentials on every host",
		Long: `Asks for the password, or reads it from standard input. It tries the login from this machine, and stores none that the
registry refuses. Docker Hub is docker.io.

This edits /etc/colloid/registries.credentials on every host of the context, or on those of --ssh. The credentials
stay out of the cluster's state. The cluster file gets a reference to the password, so that new hosts get it too.`,
		Example: "  colloid images login ghcr.io --username anna",
		Args:    cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindRegistry, Result: "added"},
		}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			registry := registryName(arguments[0])
			for _, name := range append([]string{registry}, tokenHosts...) {
				if !workload.ValidRegistryHost(name) {
					return exit.Errorf(exit.Usage, "invalid registry %.80q: expected HOST or HOST:PORT", name)
				}
			}

			password, err := askPassword(command.Context(), a, fromInput)
			if err != nil {
				return err
			}

			body := []string{"username " + syntax.Quote(user), "password " + syntax.Quote(password)}
			for _, name := range tokenHosts {
				body = append(body, "token_host "+syntax.Quote(name))
			}

			text := fmt.Sprintf("registry %s { %s }", syntax.Quote(registry), strings.Join(body, "; "))
			entry, err := parseStatements("credentials", text)
			if err != nil { // the message could quote the password
				return exit.Errorf(exit.Usage, "the user name or the password is too long")
			}

			if !noVerify {
				login := registries.Login{Registry: registry, User: user, Password: password, TokenHosts: tokenHosts}
				if err := verifyLogin(command.Context(), a, login); err != nil {
					return err
				}
			}
			return editRegistry(command.Context(), a, c, registry, entry)
		},
	}

	command.Flags().StringVarP(&user, "username", "u", "", "user name at the registry")
	command.Flags().BoolVar(&fromInput, "password-stdin", false, "take the password from standard input, also on a terminal")
	command.Flags().StringArrayVar(&tokenHosts, "token-host", nil, "other `HOST` that issues the registry's tokens; may be repeated")
	command.Flags().BoolVar(&noVerify, "no-verify", false, "do not try the login, as for a registry that admits only the hosts")
	_ = command.MarkFlagRequired("username") // the flag exists
	c.register(command)
	return command
}

func askPassword(ctx context.Context, a *client.App, fromInput bool) (string, error) {
	if fromInput {
		return a.InputSecret("Password")
	}
	return a.AskSecret(ctx, "Password")
}

// verifyLogin refuses a login with which the hosts could not pull. It passes one that it cannot try, because only the hosts may reach
// the registry, or trust its certificate.
func verifyLogin(ctx context.Context, a *client.App, login registries.Login) error {
	err := new(registries.Client).CheckLogin(ctx, login)
	other, needsTokenHost := errors.AsType[*registries.TokenHostError](err)

	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, registries.ErrLoginRefused):
		return exit.Errorf(exit.Failed, "log in to %s: %w; no host was changed\n"+
			"  Check both. If the registry admits only the hosts, add --no-verify.", login.Registry, err)
	case needsTokenHost:
		return exit.Errorf(exit.Failed, "log in to %s: %w; no host was changed\n"+
			"  To let that host have the password, add `%s`.", login.Registry, other, cmdline.Format("--token-host %s", other.Host))
	case err != nil:
		a.Talk("warning: this machine cannot try the login to %s: %v\n  Try it with `colloid images pull IMAGE`.", login.Registry, err)
	}
	return nil
}

func registryLogout(a *client.App) *cobra.Command {
	var c consent
	command := &cobra.Command{
		Use:     "logout REGISTRY",
		Short:   "Remove a registry's credentials from every host",
		Example: "  colloid images logout ghcr.io",
		Args:    cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindRegistry, Result: "deleted"},
		}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			return editRegistry(command.Context(), a, c, registryName(arguments[0]), nil)
		},
	}

	c.register(command)
	return command
}

// editRegistry replaces the entries of a registry.
func editRegistry(ctx context.Context, a *client.App, c consent, registry string, entries []statement) error {
	e := policyEdit{consent: c, policy: clusterfile.Registries, added: entries}
	e.removes = func(s statement) bool { return isEntryOf(s, registry) }
	return e.run(ctx, a)
}

// registryName returns the name under which runnerd looks up a registry. It refuses a file with two names for one.
func registryName(name string) string {
	name = strings.TrimSuffix(strings.ToLower(name), ":443")
	if name == "index.docker.io" {
		return "docker.io"
	}
	return name
}

func isEntryOf(s statement, registry string) bool {
	return len(s.words) == 2 && registryName(s.words[1]) == registry
}
