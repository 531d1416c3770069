package provision

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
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

	command := &cobra.Command{
		Use:   "login REGISTRY --username NAME",
		Short: "Store a registry's credentials on every host",
		Long: `Asks for the password, or reads it from standard input. It does not contact the registry: try the credentials with
"colloid images pull". Docker Hub is docker.io.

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

			password, err := a.AskSecret(command.Context(), "Password")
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

			return editRegistry(command.Context(), a, c, registry, entry)
		},
	}

	command.Flags().StringVarP(&user, "username", "u", "", "user name at the registry")
	command.Flags().StringArrayVar(&tokenHosts, "token-host", nil, "other `HOST` that issues the registry's tokens; may be repeated")
	_ = command.MarkFlagRequired("username") // the flag exists
	c.register(command)
	return command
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
