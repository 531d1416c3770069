package client

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/filetree"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
)

// The files of the link's key. Everyone may read the public one, so that any operator can see what the key lacks.
const (
	linkKeyName       = "operator.key"
	linkPublicKeyName = "operator.pub"
)

// LinkDirectory returns the directory with the link's key, which serves root's cron jobs and units on a host with moved projects.
// Root's records lie there too. The jobs thus go on working after the operator has taken ~/.config/colloid off the host.
func LinkDirectory(getenv func(string) string) string {
	return filepath.Join(paths.ConfigDirectory(getenv), "link")
}

// LinkKeyFile returns the path of the link's private key.
func LinkKeyFile(a *App) string { return filepath.Join(LinkDirectory(a.Variable), linkKeyName) }

// LinkPublicKey returns the public part of the link's key. The error matches [fs.ErrNotExist] if the host has none.
func LinkPublicKey(a *App) (key trust.Key, err error) {
	text, err := os.ReadFile(filepath.Join(LinkDirectory(a.Variable), linkPublicKeyName))
	if err != nil {
		return key, err
	}

	err = key.UnmarshalText(text)
	return key, err
}

func (a *App) readsLinkDirectory() bool {
	if !a.Root {
		return false
	}

	_, err := os.Stat(LinkKeyFile(a))
	return err == nil
}

// usesLinkKey reports whether the process is root's, and has no other key.
func (a *App) usesLinkKey() bool {
	if a.Variable(EnvironmentOperatorKey) != "" || !a.readsLinkDirectory() {
		return false
	}

	own, _ := OperatorKeyFile(a) // without a home, there is no other key
	_, err := os.Lstat(own)
	return err != nil
}

func (a *App) linkKey() (ed25519.PrivateKey, error) {
	return ReadKey(LinkKeyFile(a), "key of the docker link", "delete its directory, and have an admin run `colloid moved update`")
}

// recordDirectory returns the directory of the operator's consents and records, or "".
func (a *App) recordDirectory() string {
	if a.readsLinkDirectory() {
		return LinkDirectory(a.Variable)
	}
	return a.configDirectory()
}

// EnsureLinkKey creates the link's key unless it exists, and moves root's records beside it. Only root can do that.
func (a *App) EnsureLinkKey() error {
	if a.readsLinkDirectory() {
		return nil
	}

	// The directory appears whole, so that no command finds the key without the records.
	directory := LinkDirectory(a.Variable)
	draft, err := os.MkdirTemp(filepath.Dir(directory), ".link-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(draft)

	if err := copyRecords(a.configDirectory(), draft); err != nil {
		return fmt.Errorf("copy root's records: %w", err)
	}
	if err := writeLinkKey(draft); err != nil {
		return err
	}
	if err := os.Rename(draft, directory); err != nil && !a.readsLinkDirectory() { // another command may have been faster
		return err
	}
	if err := safepath.SyncDirectory(filepath.Dir(directory)); err != nil {
		return err
	}

	a.removeFormerRecords()
	return nil
}

func writeLinkKey(directory string) error {
	_, key, _ := ed25519.GenerateKey(nil) // never fails
	private := fmt.Appendf(nil, "%s%x\n", filetree.KeyFilePrefix, key.Seed())
	if err := safepath.WriteFile(filepath.Join(directory, linkKeyName), private, 0o600); err != nil {
		return err
	}
	if err := safepath.WriteFile(filepath.Join(directory, linkPublicKeyName), []byte(trust.PublicKey(key).String()), 0o644); err != nil {
		return err
	}
	return os.Chmod(directory, 0o755)
}

// copyRecords durably copies the consents and the records of one directory, which may be "", to another.
func copyRecords(from, to string) error {
	if from == "" {
		return nil
	}

	source := os.DirFS(from)
	copyEntry := func(name string, entry fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return err
		case entry.IsDir():
			return os.Mkdir(filepath.Join(to, name), 0o700)
		}

		text, err := fs.ReadFile(source, name)
		if err != nil {
			return err
		}
		return safepath.WriteFile(filepath.Join(to, name), text, 0o600)
	}

	if err := fs.WalkDir(source, consentsName, copyEntry); err != nil {
		return err
	}
	return fs.WalkDir(source, pushedName, copyEntry)
}

// removeFormerRecords deletes what copyRecords has copied. Under `sudo -E`, the directory is that of a person, who still needs it.
func (a *App) removeFormerRecords() {
	directory := a.configDirectory()
	account, err := user.Current()
	if err != nil || !filetree.Contains(account.HomeDir, directory) {
		return
	}

	// Root reads neither any more.
	_ = os.Remove(filepath.Join(directory, consentsName))
	_ = os.RemoveAll(filepath.Join(directory, pushedName))
}
