package filetree

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
)

// This file opens the files that a command parses, such as Compose files and files of variables.

// OpenInput admits and opens a file that the project names.
func (p *Project) OpenInput(path string) (*os.File, error) {
	h, err := p.Find(path)
	if err != nil {
		return nil, err
	}
	defer h.Close()

	return openInput(h)
}

// OpenNamed is like OpenInput for a file that the operator has named. A file outside the project, or a pipe from the shell, needs
// no consent. A file inside the project does if a link leads out. The zero Project has no files inside.
func (p *Project) OpenNamed(path string) (*os.File, error) {
	if isFromShell(path) {
		return os.Open(path)
	}

	h, links, err := safepath.Follow(path)
	if err != nil {
		return nil, err
	}
	defer h.Close()

	// The names may lead elsewhere by now, so the way that Follow has taken counts too. Root had no links when it was chosen.
	touchesProject := func(path string) bool {
		return p.Root != "" && (workload.IsWithin(path, p.Root) || workload.IsWithin(p.Root, path))
	}
	hasProjectLink := slices.ContainsFunc(links, func(link safepath.Link) bool { return touchesProject(link.Path) })
	if touchesProject(h.Path) || hasProjectLink || p.isReachedThroughProject(path) {
		err = p.admit(path, h)
	} else {
		err = refuseBorrowedRights(h, links)
	}
	if err != nil {
		return nil, err
	}
	return openInput(h)
}

// refuseBorrowedRights returns an error if another account's link leads to a file that this account may be unable to read.
func refuseBorrowedRights(h *safepath.Handle, links []safepath.Link) error {
	for _, link := range links {
		isTrusted := slices.Contains(safepath.Own(), link.Owner) || link.Owner == h.Owner()
		if !isTrusted && !h.IsPublic() {
			return fmt.Errorf("%s is another account's link, and leads to the private file %s\n  If you mean that file, name it by that path.",
				link.Path, h.Path)
		}
	}
	return nil
}

func openInput(h *safepath.Handle) (*os.File, error) {
	// A password manager may serve the operator's .env through a pipe. Another account's pipe could hold up the command for good.
	isOwnPipe := h.Info.Mode().Type() == fs.ModeNamedPipe && h.Owner() == uint32(os.Geteuid())
	if isOwnPipe || h.Path == os.DevNull {
		return h.Reopen()
	}
	return h.Open()
}

func isFromShell(path string) bool {
	return path == "/dev/stdin" || slices.Contains([]string{"/dev/fd", "/proc/self/fd"}, filepath.Dir(path))
}

// isReachedThroughProject reports whether a file, or a link on the way to it, lies in the project. The project need not be
// a checkout, because an archive can have links too.
func (p *Project) isReachedThroughProject(path string) bool {
	return slices.ContainsFunc(ancestors(path), func(step string) bool {
		info, err := os.Lstat(step)
		isLink := err == nil && info.Mode().Type() == fs.ModeSymlink
		return (isLink || step == path) && Contains(p.Root, filepath.Dir(step))
	})
}
