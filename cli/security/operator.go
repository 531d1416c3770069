package security

import (
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"github.com/spf13/cobra"
)

// OperatorCommand returns `colloid trust operator`.
func OperatorCommand(a *client.App) *cobra.Command {
	command := &cobra.Command{
		Use:   "operator",
		Short: "Manage your operator key for exec, cp and signed changes",
		Long: `exec and cp require an operator key that the replica's host trusts. Your key is read from $COLLOID_OPERATOR_KEY,
or from colloid/operator.key in your configuration directory. A host that pins a root key trusts the admins of
"colloid trust show". Host policy (/etc/colloid/runnerd.policy) lists any other keys, and the workloads they can access:

  operator anna 5b1f...
  operator cron 90d2... db-*
  exec web db-*`,
		Example: "  colloid trust operator keygen",
		Args:    cobra.NoArgs,
		RunE:    func(command *cobra.Command, _ []string) error { return command.Help() },
	}

	command.AddCommand(
		&cobra.Command{
			Use:   "keygen",
			Short: "Generate an operator key",
			Long: `Creates the key file, which must not exist, and prints the line to add to each host's policy. Keep the file
private: anyone who can read it can act as you. No key is created inside a git work tree.`,
			Example: "  colloid trust operator keygen",
			Args:    cobra.NoArgs,
			RunE:    func(*cobra.Command, []string) error { return makeOperatorKey(a) },
		},
		operatorShowCommand(a),
	)

	return command
}

// operatorDocument describes the operator's own key.
type operatorDocument struct {
	Key       string `json:"key"`       // the public key, in hexadecimal
	Statement string `json:"statement"` // for runnerd.policy
}

func operatorShowCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:     "show",
		Short:   "Print the host policy line for your key",
		Example: "  colloid trust operator show",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			key, err := client.OwnKey(a) // the link's key must not be added as somebody's
			if err != nil {
				return err
			}

			line := OperatorLine(a, key)
			if format == client.FormatJSON {
				return a.PrintJSON(operatorDocument{fmt.Sprintf("%x", key.Public()), line})
			}

			a.Data("%s", line)
			return nil
		},
	}

	format.Register(command, operatorDocument{})
	return command
}

// OperatorLine returns the host policy statement that trusts key.
func OperatorLine(a *client.App, key ed25519.PrivateKey) string {
	name := strings.Map(func(r rune) rune {
		lower := 'a' <= r && r <= 'z'
		upper := 'A' <= r && r <= 'Z'
		digit := '0' <= r && r <= '9'
		alphanumeric := lower || upper || digit
		if alphanumeric || r == '-' || r == '_' {
			return r
		}
		return '-'
	}, a.Variable("USER"))
	if name == "" || len(name) > 64 {
		name = "operator"
	}

	return fmt.Sprintf("operator %s %x", name, key.Public())
}

func makeOperatorKey(a *client.App) error {
	path, err := client.OperatorKeyFile(a)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(path); err == nil {
		return exit.Errorf(exit.Failed, "%s already exists: print its policy line with `colloid trust operator show`, or remove it first", path)
	}

	key, err := createKey(a, path)
	if err != nil {
		return err
	}

	a.Talk("colloid: key written to %s. To sign changes, have the public key added with `colloid trust add`.", path)
	a.Talk("For exec and cp on hosts that pin no root key, pass this line and \"exec WORKLOAD\" to " +
		"`colloid cluster policy add runnerd`:")
	a.Data("%s", OperatorLine(a, key))
	a.Result.Add(client.KindFile, path, "created")
	return nil
}

// createKey writes a new private key to a file that must not exist.
func createKey(a *client.App, path string) (ed25519.PrivateKey, error) {
	if err := a.CheckNewKeyPath(path); err != nil {
		return nil, err
	}

	key := NewKey()
	return key, writeKey(a, path, key)
}

// NewKey returns a random private key.
func NewKey() ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	_, _ = rand.Read(seed) // never fails
	return ed25519.NewKeyFromSeed(seed)
}

func writeKey(a *client.App, path string, key ed25519.PrivateKey) error {
	if err := a.CreateKeyFile(path, fmt.Appendf(nil, "%s%x\n", filetree.KeyFilePrefix, key.Seed())); err != nil {
		return exit.Errorf(exit.Failed, "create a key: %w", err)
	}
	return nil
}

// EnsureOperatorKey returns the operator's key, and creates it if there is none.
func EnsureOperatorKey(a *client.App) (ed25519.PrivateKey, error) {
	path, err := client.OperatorKeyFile(a)
	if _, absent := os.Lstat(path); err == nil && errors.Is(absent, fs.ErrNotExist) {
		a.Talk("colloid: creating your operator key in %s", path)
		return createKey(a, path)
	}
	return client.OwnKey(a)
}
