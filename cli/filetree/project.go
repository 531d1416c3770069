package filetree

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// Project decides which of this machine's files a project may use. Its configuration may be untrusted, so every
// path that it names goes through Admit.
type Project struct {
	// Root is the directory whose files need no consent; see RootOf.
	Root string
	// Home is the operator's home directory, or empty; see Checkout.
	Home string
	// Private lists the files and directories that are never used, with or without consent.
	Private []string
	// Consent returns nil if the operator lets the project use a path outside Root. The path has no links.
	Consent func(path string) error

	admitted sync.Map // see Admitted
}

// ErrPrivate means that a source is, or contains, one of Project.Private.
var ErrPrivate = errors.New("keys and logins of this machine are never sent")

// harmless lists the sources outside a project that need no consent.
var harmless = []string{os.DevNull, "/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo"}

// RootOf returns the checkout to which a directory belongs, or else the directory.
func RootOf(directory, home string) string {
	directory = resolveOwnLinks(directory, home)
	return cmp.Or(Checkout(directory, home), directory)
}

// Checkout returns the git work tree that encloses an absolute directory, or "". A work tree at or above home does not
// count: it holds the operator's settings, and would make every download a part of them.
func Checkout(directory, home string) string {
	tree := WorkTree(directory)
	if home != "" && Contains(tree, home) {
		return ""
	}
	return tree
}

// resolveOwnLinks is like Resolve, but stops at the directory of the first link that may have come with a project.
// The project's author has chosen where that link leads, so it must not decide which project a file belongs to.
func resolveOwnLinks(directory, home string) string {
	for _, path := range slices.Backward(ancestors(directory)) {
		info, err := os.Lstat(path)
		if err != nil || info.Mode().Type() != fs.ModeSymlink {
			continue
		}
		if parent := ResolveNew(filepath.Dir(path)); Checkout(parent, home) != "" || mayLeaveArchive(path, home) {
			return parent
		}
	}

	return ResolveNew(directory)
}

// mayLeaveArchive reports whether a link may lead out of a project that is not a checkout. Nothing marks the top of such a
// project, so any directory from the working directory down can be one, unless it is at or above home.
func mayLeaveArchive(link, home string) bool {
	directory := filepath.Dir(link)
	mayBeProject := Contains(".", directory) && !Contains(directory, cmp.Or(home, "/"))
	return mayBeProject && !Contains(directory, link)
}

// ResolveNew is like Resolve for a path whose last elements need not exist.
func ResolveNew(path string) string {
	resolved, err := Resolve(path)
	switch parent := filepath.Dir(path); {
	case err == nil:
		return resolved
	case parent == path:
		return path
	default:
		return filepath.Join(ResolveNew(parent), filepath.Base(path))
	}
}

// WorkTree returns the nearest directory at or above an absolute one that has an entry .git, or "".
func WorkTree(directory string) string {
	for _, candidate := range ancestors(directory) {
		if _, err := os.Lstat(filepath.Join(candidate, ".git")); err == nil {
			return candidate
		}
	}
	return ""
}

// ancestors returns a path and all directories above it.
func ancestors(path string) []string {
	all := []string{path}
	for parent := filepath.Dir(path); parent != path; parent = filepath.Dir(path) {
		path = parent
		all = append(all, path)
	}
	return all
}

// Resolve returns the absolute path, without links, of the file that opening path would reach.
func Resolve(path string) (string, error) {
	// filepath.Abs would drop "link/..", which the kernel follows.
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil || filepath.IsAbs(resolved) {
		return resolved, err
	}

	directory, err := os.Getwd()
	if err == nil {
		directory, err = filepath.EvalSymlinks(directory)
	}
	return filepath.Join(directory, resolved), err
}

// Contains reports whether inner exists, and is outer or lies below it. It compares files and not their names, which
// may differ in case.
func Contains(outer, inner string) bool {
	wanted, err := os.Stat(outer)
	if err != nil {
		return false
	}
	inner, err = Resolve(inner)
	if err != nil {
		return false
	}

	return slices.ContainsFunc(ancestors(inner), func(path string) bool {
		info, err := os.Stat(path)
		return err == nil && os.SameFile(info, wanted)
	})
}

// IsSame reports whether two paths exist, and lead to the same file.
func IsSame(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}

// Admit returns nil if the project may use a file, or a directory with all that is below it. The reader of a directory
// must not follow the links in it. A path that does not exist is admitted, and left for its reader to report.
func (p *Project) Admit(path string) error {
	h, _, err := safepath.Follow(path)
	if err != nil {
		if _, absent := os.Stat(path); absent != nil {
			return nil
		}
		return fmt.Errorf("cannot tell where %s leads: %w", path, err) // as with the links in /proc
	}
	defer h.Close()

	return p.admit(path, h)
}

// Find is like Admit for a path that must exist, and returns the file that it has admitted.
func (p *Project) Find(path string) (*safepath.Handle, error) {
	h, _, err := safepath.Follow(path)
	if err != nil {
		return nil, err
	}

	if err := p.admit(path, h); err != nil {
		h.Close()
		return nil, err
	}
	return h, nil
}

// Open admits a file or a directory to send. It also returns the links on the way.
func (p *Project) Open(path string) (*safepath.Handle, []safepath.Link, error) {
	h, links, err := safepath.Follow(path)
	if err != nil {
		return nil, nil, err
	}

	err = refuseOwnState(h)
	if err == nil {
		err = p.admit(path, h)
	}
	if err != nil {
		h.Close()
		return nil, nil, err
	}
	return h, links, nil
}

// refuseOwnState returns an error for the files of this host's cell.
func refuseOwnState(h *safepath.Handle) error {
	mounts, err := hostaccess.LocalMounts()
	if err != nil {
		return err
	}
	if err := livedir.WithoutVolumes(mounts).RefuseOwn(h.Path); err != nil {
		return fmt.Errorf("%w: %w", ErrPrivate, err)
	}
	return nil
}

// admit judges the file to which a path has led.
func (p *Project) admit(path string, h *safepath.Handle) error {
	if err := cmp.Or(p.checkPrivate(path), p.checkPrivate(h.Path), refuseKey(h)); err != nil {
		return err
	}

	isHarmless := slices.ContainsFunc(harmless, func(other string) bool {
		info, err := os.Stat(other)
		return err == nil && h.IsWithin(info)
	})
	if isHarmless {
		return nil
	}

	if !p.owns(h) {
		if err := p.Consent(h.Path); err != nil {
			return err
		}
	}
	p.admitted.Store(h.Path, true)
	return nil
}

// owns reports whether a file needs no consent.
func (p *Project) owns(h *safepath.Handle) bool {
	root, links, err := safepath.Follow(p.Root)
	if err != nil {
		return false
	}
	defer root.Close()

	// Root had no links when it was chosen. A checkout's .git does not come from the project's author, and in CI holds the access token.
	return len(links) == 0 && h.IsWithin(root.Info) && !isInGit(h.Path)
}

// Admitted returns the sorted paths, without links, of the files and directories that the project has been allowed to use so far.
func (p *Project) Admitted() (paths []string) {
	for path := range p.admitted.Range {
		paths = append(paths, path.(string))
	}

	slices.Sort(paths)
	return paths
}

// OpenProgram finds a binary of this host, of which the caller uses only the digest. That needs no consent.
func (p *Project) OpenProgram(path string) (*safepath.Handle, error) {
	h, _, err := safepath.Follow(path)
	if err != nil {
		return nil, err
	}

	if err := cmp.Or(p.checkPrivate(path), p.checkPrivate(h.Path)); err != nil {
		h.Close()
		return nil, err
	}
	return h, nil
}

// FollowAlike returns the file that a path stands for. It follows a link only to a file with the same extension, so that a link
// in a checkout cannot have a key or a script read, or replaced, as a configuration file.
func FollowAlike(path string) (string, error) {
	target, err := filepath.EvalSymlinks(path)
	if err != nil {
		return path, nil // a new file
	}

	isAlike := filepath.Ext(path) != "" && filepath.Ext(target) == filepath.Ext(path)
	if !isAlike && filepath.Base(target) != filepath.Base(path) {
		return "", fmt.Errorf("%s is a link to %s, which is another kind of file: remove the link", path, target)
	}
	return target, nil
}

// ReadAlike reads the configuration file that FollowAlike returns.
func ReadAlike(path string) ([]byte, error) {
	target, err := FollowAlike(path)
	if err != nil {
		return nil, err
	}
	return safepath.ReadRegular(target, syntax.SourceSizeMax)
}

func (p *Project) checkPrivate(path string) error {
	for _, private := range p.Private {
		switch {
		case Contains(private, path):
			return fmt.Errorf("%s leads to %s: %w", path, private, ErrPrivate)
		case Contains(path, private):
			return fmt.Errorf("%s contains %s: %w; move that elsewhere, or name a smaller directory", path, private, ErrPrivate)
		}
	}
	return nil
}

// CheckContext refuses a build context that has a key, whatever its ignore files say, because builders differ in how they
// apply those. It also refuses a link to a key or a private path, because some versions of Buildah follow links.
func (p *Project) CheckContext(directory string) error {
	root, err := Resolve(directory)
	if err != nil {
		return nil // its reader reports that
	}

	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return nil // the reader runs as the same user, and so cannot list that directory either
		}

		info, err := entry.Info()
		isLink := entry.Type() == fs.ModeSymlink
		if err != nil || (!isLink && !mayBeKey(info)) {
			return nil
		}

		h, _, err := safepath.Follow(path)
		if err != nil {
			return nil // a link to nothing
		}
		defer h.Close()

		if isLink {
			return cmp.Or(p.checkPrivate(path), refuseKey(h))
		}
		return refuseKey(h)
	})
}

// ReadFile returns the content of a secret or a mounted file.
func (p *Project) ReadFile(path string) ([]byte, error) {
	// This look only spares the operator a question about a file that could not be sent.
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > workload.FileSizeMax {
		return nil, fmt.Errorf("%s must be a regular file of at most %d bytes", path, workload.FileSizeMax)
	}

	h, _, err := p.Open(path)
	if err != nil {
		return nil, err
	}
	defer h.Close()

	return contentOf(h, workload.FileSizeMax)
}

// ReadDirectory returns the directory source and everything below it, with owners, modes and links, as it appears at
// target. It leaves out .git, and the paths below target that other mounts hide.
func (p *Project) ReadDirectory(source, target string, hidden []string) ([]workload.File, error) {
	h, _, err := p.Open(source)
	if err != nil {
		return nil, err
	}
	defer h.Close()

	if !h.Info.IsDir() {
		return nil, fmt.Errorf("%s is not a directory", h.Path)
	}

	files, err := readTree(h, target, hidden)
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w; the files of a read-only mount are sent by your account\n"+
			"  On a host, repeat the command with sudo. Elsewhere, give your account read access.", err)
	}
	return files, err
}

// WithLinks returns a directory and those of its entries that are links, as a list for Project.Private.
func WithLinks(directory string) []string {
	paths := []string{directory}
	entries, _ := os.ReadDir(directory) // it may not exist
	for _, entry := range entries {
		if entry.Type() == fs.ModeSymlink {
			paths = append(paths, filepath.Join(directory, entry.Name()))
		}
	}
	return paths
}

// WithoutConsent returns a copy of p that admits nothing for which it would need consent, and so asks no question.
func (p *Project) WithoutConsent() *Project {
	refuse := func(path string) error { return fmt.Errorf("%s is outside the project", path) }
	return &Project{Root: p.Root, Home: p.Home, Private: p.Private, Consent: refuse}
}
