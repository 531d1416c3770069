package cli

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"colloid.net/ipc/attach"
	"colloid.net/ipc/grant"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

const (
	// environmentOperatorKey is the environment variable that holds the path of the operator key.
	environmentOperatorKey = "COLLOID_OPERATOR_KEY"
	// grantLifetime is how long a grant is valid.
	grantLifetime = time.Minute
	// keyFilePrefix precedes the key in the key file.
	keyFilePrefix = "colloid-operator-key-1 "
)

func operatorCommand(a *app) *cobra.Command {
	command := &cobra.Command{
		Use:   "operator",
		Short: "Manage your operator key for exec, cp and signed changes",
		Long: `exec and cp require an operator key that the replica's host trusts. Your key is read from $COLLOID_OPERATOR_KEY,
or from colloid/operator.key in your configuration directory. Host policy (/etc/colloid/runnerd.policy) lists the
trusted public keys and the workloads they can access:

  operator anna 5b1f...
  exec web db-*`,
		Example: "  colloid operator keygen",
		Args:    cobra.NoArgs,
		RunE:    func(command *cobra.Command, _ []string) error { return command.Help() },
	}
	command.AddCommand(
		&cobra.Command{
			Use:   "keygen",
			Short: "Generate an operator key",
			Long: `Creates the key file, which must not exist, and prints the line to add to each host's policy. Keep the file
private: anyone who can read it can act as you.`,
			Example: "  colloid operator keygen",
			Args:    cobra.NoArgs,
			RunE:    func(*cobra.Command, []string) error { return makeOperatorKey(a) },
		},
		&cobra.Command{
			Use:     "show",
			Short:   "Print the host policy line for your key",
			Example: "  colloid operator show",
			Args:    cobra.NoArgs,
			RunE: func(*cobra.Command, []string) error {
				key, err := operatorKey(a)
				if err == nil {
					a.data("%s", operatorLine(a, key))
				}
				return err
			},
		},
	)
	return command
}

func operatorKeyFile(a *app) (string, error) {
	if path := a.Variable(environmentOperatorKey); path != "" {
		return path, nil
	}
	base := a.Variable("XDG_CONFIG_HOME")
	if base == "" {
		home := a.Variable("HOME")
		if home == "" {
			return "", fail(ExitUsage, "cannot locate your operator key: set %s or HOME", environmentOperatorKey)
		}
		base = filepath.Join(home, ".config")
	}
	return filepath.Join(base, "colloid", "operator.key"), nil
}

// operatorLine returns the host policy statement that trusts key.
func operatorLine(a *app, key ed25519.PrivateKey) string {
	name := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_' {
			return r
		}
		return '-'
	}, a.Variable("USER"))
	if name == "" || len(name) > 64 {
		name = "operator"
	}
	return fmt.Sprintf("operator %s %x", name, key.Public())
}

func makeOperatorKey(a *app) error {
	path, err := operatorKeyFile(a)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(path); err == nil {
		return fail(ExitError, "%s already exists: print its policy line with `colloid operator show`, or remove it first", path)
	}
	key, err := createKey(path)
	if err != nil {
		return err
	}
	a.talk("colloid: key written to %s. To sign changes, have the public key added with `colloid trust add`.", path)
	a.talk("For exec and cp, add this line to /etc/colloid/runnerd.policy of each host, and one like \"exec WORKLOAD\":")
	a.data("%s", operatorLine(a, key))
	return nil
}

// createKey writes a new private key to a file that must not exist.
func createKey(path string) (ed25519.PrivateKey, error) {
	seed := make([]byte, ed25519.SeedSize)
	_, _ = rand.Read(seed) // never fails
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return nil, fail(ExitError, "create a key: %w", err)
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL|unix.O_NOFOLLOW, 0o600)
	if err == nil {
		_, err = fmt.Fprintf(file, "%s%x\n", keyFilePrefix, seed)
		err = errors.Join(err, file.Sync(), file.Close())
	}
	if err != nil {
		return nil, fail(ExitError, "create a key: %w", err)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

func ensureOperatorKey(a *app) (ed25519.PrivateKey, error) {
	path, err := operatorKeyFile(a)
	if _, absent := os.Lstat(path); err == nil && errors.Is(absent, fs.ErrNotExist) {
		a.talk("colloid: creating your operator key in %s", path)
		return createKey(path)
	}
	return operatorKey(a)
}

// operatorKey reads the key file. It fails if other users can read the file.
func operatorKey(a *app) (ed25519.PrivateKey, error) {
	path, err := operatorKeyFile(a)
	if err != nil {
		return nil, err
	}
	return readKey(path, "operator key", "create one with `colloid operator keygen`, or set $"+environmentOperatorKey)
}

func readKey(path, kind, remedy string) (ed25519.PrivateKey, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fail(ExitUsage, "no %s at %s: %s", kind, path, remedy)
	}
	if err != nil {
		return nil, fail(ExitUsage, "%w", err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, fail(ExitUsage, "%w", err)
	}
	if !info.Mode().IsRegular() { // never suggest chmod for a device or directory
		return nil, fail(ExitUsage, "%s is not a regular file: %s", path, remedy)
	}
	if info.Mode().Perm()&0o077 != 0 {
		return nil, fail(ExitUsage, "%s is accessible to other users: restrict it with chmod 600", path)
	}
	text := make([]byte, 256)
	n, _ := file.Read(text)
	digits, found := strings.CutPrefix(strings.TrimSpace(string(text[:n])), keyFilePrefix)
	seed, err := hex.DecodeString(digits)
	if !found || err != nil || len(seed) != ed25519.SeedSize {
		return nil, fail(ExitUsage, "%s is not a valid %s: %s", path, kind, remedy)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// signGrant signs a grant for one exec or copy in a workload.
func signGrant(a *app, key string, r *attach.Request) ([]byte, error) {
	private, err := operatorKey(a)
	if err != nil {
		return nil, err
	}
	g := grant.Grant{Workload: key, Expiry: time.Now().Add(grantLifetime)}
	g.Command = grant.Command{
		Arguments: r.Arguments, Environment: r.Environment, User: r.User, Terminal: r.Terminal, Input: r.Input,
		Path: r.Path, Into: r.Into,
	}.Digest()
	_, _ = rand.Read(g.Nonce[:]) // never fails
	raw, err := grant.Sign(g, private)
	if err != nil {
		return nil, fail(ExitUsage, "%w", err)
	}
	return raw, nil
}
