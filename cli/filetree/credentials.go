package filetree

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"colloid.net/internal/safepath"
)

// settingsSizeMax limits the configuration files that this package reads, in bytes.
const settingsSizeMax = 16 << 20

// Builds read .git for the commit and its tags, so a context keeps it, as under Docker. But CI systems and some users store a
// token in its configuration, which "COPY . ." would put into an image. Builders differ in how they apply an ignore file,
// so such a context is replaced by a copy without the token.

var (
	// userInURL matches the user and the password of an HTTP URL. A token can be either.
	userInURL = regexp.MustCompile(`(?i)(https?://)[^/\s"]+@`)
	// secretSetting matches the settings that hold a credential, with their continuation lines; see git-config(1).
	secretSetting = regexp.MustCompile(`(?im)^[ \t]*(extraheader|helper|\w*pass(word)?|\w*token)[ \t]*=(.*\\\r?\n)*.*\n?`)
)

func isGit(name string) bool { return strings.EqualFold(name, ".git") }

func isInGit(path string) bool {
	return slices.ContainsFunc(strings.Split(path, string(filepath.Separator)), isGit)
}

// findGitCredentials returns the configuration files of the repositories below root that hold a credential, by path, with
// their text without it.
func findGitCredentials(root *safepath.Handle) (map[string][]byte, error) {
	cleaned := map[string][]byte{}
	err := filepath.WalkDir(root.Path, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return nil // the builder runs as the same user, and so cannot list that directory either
		}

		isConfiguration := entry.Name() == "config" || entry.Name() == "config.worktree"
		if !isConfiguration || !entry.Type().IsRegular() || !isInGit(path) {
			return nil
		}

		text, err := readWithin(root, path)
		clean := userInURL.ReplaceAll(secretSetting.ReplaceAll(text, nil), []byte("$1"))
		if !bytes.Equal(clean, text) {
			cleaned[path] = clean
		}
		return err
	})
	return cleaned, err
}

// readWithin reads a file that a walk has found in a directory, unless a link has since taken the place of a part of its path.
func readWithin(directory *safepath.Handle, path string) ([]byte, error) {
	h, links, err := safepath.Follow(path)
	if err != nil {
		return nil, err
	}
	defer h.Close()

	if len(links) > 0 || !h.IsWithin(directory.Info) {
		return nil, fmt.Errorf("read %s: %w", path, safepath.ErrReplaced)
	}
	return h.ReadAll(settingsSizeMax)
}

// CopyWithoutCredentials returns a temporary copy of a build context, in which no git configuration has a credential. The
// caller removes it. If the context has no credential, the result is "".
func (p *Project) CopyWithoutCredentials(root *safepath.Handle) (copied string, err error) {
	cleaned, err := findGitCredentials(root)
	if err != nil || len(cleaned) == 0 {
		return "", err
	}

	copied, err = os.MkdirTemp("", "colloid-context-")
	if err != nil {
		return "", err
	}

	// Links lead elsewhere from the copy, and one could lead back to an original.
	strict := Project{Private: slices.Clone(p.Private)}
	for path := range cleaned {
		strict.Private = append(strict.Private, path)
	}

	err = contextCopy{copied, cleaned}.addEntries(root, copied)
	if err == nil {
		err = strict.CheckContext(copied)
	}
	if err != nil {
		_ = os.RemoveAll(copied)
		return "", fmt.Errorf("copy %s without the credentials in its .git: %w; or remove them from its git configuration", root.Path, err)
	}
	return copied, nil
}

// contextCopy copies the directories, files and links of a build context.
type contextCopy struct {
	directory string            // which may lie in the context
	replaced  map[string][]byte // other contents for some files
}

func (c contextCopy) addEntries(from *safepath.Handle, to string) error {
	names, err := from.Names(0)
	if err != nil {
		return err
	}

	for _, name := range names {
		if err := c.add(from, name, filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return nil
}

func (c contextCopy) add(parent *safepath.Handle, name, target string) error {
	h, err := parent.Child(name)
	if err != nil {
		return err
	}
	defer h.Close()

	text, isReplaced := c.replaced[h.Path]
	switch mode := h.Info.Mode(); {
	case h.Path == c.directory:
	case isReplaced:
		return os.WriteFile(target, text, mode.Perm())
	case mode.IsDir():
		if err := os.Mkdir(target, 0o700); err != nil {
			return err
		}
		return errors.Join(c.addEntries(h, target), os.Chmod(target, mode|0o700))
	case mode.Type() == fs.ModeSymlink:
		destination, err := h.Target()
		if err != nil {
			return err
		}
		return os.Symlink(destination, target)
	case mode.IsRegular():
		if os.Link(filepath.Join(parent.Pinned(), name), target) == nil {
			return nil
		}
		return copyFile(h, target)
	}
	return nil // builders leave out sockets too
}

func copyFile(from *safepath.Handle, to string) error {
	source, err := from.Open()
	if err != nil {
		return err
	}
	defer source.Close()

	info := from.Info
	target, err := os.Create(to)
	if err != nil {
		return err
	}

	_, err = io.Copy(target, source)
	return errors.Join(err, target.Close(), os.Chmod(to, info.Mode()), os.Chtimes(to, info.ModTime(), info.ModTime()))
}
