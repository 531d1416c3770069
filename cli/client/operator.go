package client

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/ipc/attach"
	"colloid.net/ipc/grant"
)

const (
	// EnvironmentOperatorKey is the environment variable that holds the path of the operator key.
	EnvironmentOperatorKey = "COLLOID_OPERATOR_KEY"
	// grantLifetime is how long a grant is valid.
	grantLifetime = time.Minute
)

// OperatorKeyFile returns the path of the operator's private key.
func OperatorKeyFile(a *App) (string, error) {
	if path := a.Variable(EnvironmentOperatorKey); path != "" {
		return path, nil
	}
	directory := a.configDirectory()
	if directory == "" {
		return "", exit.Errorf(exit.Usage, "cannot locate your operator key\n  Set %s or HOME.", EnvironmentOperatorKey)
	}
	return filepath.Join(directory, "operator.key"), nil
}

// CheckNewKeyPath refuses to create a key inside a git work tree, from where a commit, a build or a mount would carry it off.
// The CLI's own directory is exempt, because no project can read that.
func (a *App) CheckNewKeyPath(path string) error {
	directory := filetree.ResolveNew(filepath.Dir(path))
	tree := filetree.Checkout(directory, a.home())
	if tree == "" {
		return nil
	}

	own := a.configDirectory()
	if relative, _ := filepath.Rel(filetree.ResolveNew(own), directory); own != "" && filepath.IsLocal(relative) {
		return nil
	}

	err := exit.Errorf(exit.Usage, "cannot create the key %s: it would be inside the git work tree %s, where a commit or a build "+
		"could include it", path, tree)
	return exit.WithLine(err, "name a file outside that tree, such as "+filepath.Join(cmp.Or(own, "~"), filepath.Base(path)))
}

// OperatorKey returns the key with which the command signs: the operator's own, or the link's key if root has none.
func OperatorKey(a *App) (ed25519.PrivateKey, error) {
	if a.usesLinkKey() {
		return a.linkKey()
	}
	return OwnKey(a)
}

// OwnKey reads the file of [OperatorKeyFile]. It fails if other users can read the file.
func OwnKey(a *App) (ed25519.PrivateKey, error) {
	path, err := OperatorKeyFile(a)
	if err != nil {
		return nil, err
	}
	return ReadKey(path, "operator key", "create one with `colloid trust operator keygen`, or set $"+EnvironmentOperatorKey)
}

// ReadKey reads a private key file.
func ReadKey(path, kind, remedy string) (ed25519.PrivateKey, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, &exit.Error{Code: exit.Usage, Lines: []string{fmt.Sprintf("no %s at %s: %s", kind, path, remedy)}, Cause: err}
	}
	if err != nil {
		return nil, exit.Errorf(exit.Usage, "%w", err)
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return nil, exit.Errorf(exit.Usage, "%w", err)
	}
	if !info.Mode().IsRegular() { // never suggest chmod for a device or directory
		return nil, exit.Errorf(exit.Usage, "%s is not a regular file: %s", path, remedy)
	}

	// Windows has no permission bits. There, the ACL of the user's profile protects the file.
	if runtime.GOOS != "windows" && info.Mode().Perm()&0o077 != 0 {
		return nil, exit.Errorf(exit.Usage, "%s is accessible to other users\n  Restrict it with chmod 600.", path)
	}

	text := make([]byte, filetree.KeyFileSizeMax)
	n, _ := file.Read(text)
	key := filetree.ParseKey(text[:n])
	if key == nil {
		return nil, exit.Errorf(exit.Usage, "%s is not a valid %s: %s", path, kind, remedy)
	}

	return key, nil
}

// SignGrant signs a grant for one exec or copy in a workload.
func SignGrant(a *App, key string, r *attach.Request) ([]byte, error) {
	private, err := OperatorKey(a)
	if err != nil {
		return nil, err
	}

	g := grant.Grant{Workload: key, Expiry: time.Now().Add(grantLifetime)}
	g.Command = grant.Command{
		Arguments: r.Arguments, Environment: r.Environment, User: r.User, Terminal: r.Terminal, Input: r.Input,
		Path: r.Path, Into: r.Into, Directory: r.Directory,
	}.Digest()

	_, _ = rand.Read(g.Nonce[:]) // never fails
	raw, err := grant.Sign(g, private)
	if err != nil {
		return nil, exit.Errorf(exit.Usage, "%w", err)
	}

	return raw, nil
}
