package movedlist

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/asroot"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/filetree"
	"colloid.net/internal/safepath"
)

// Names are the commands that can be links to the CLI.
var Names = []string{"docker", "docker-compose"}

// WithoutLinks is the warning for an operator who declines the links.
const WithoutLinks = "scripts that call docker for this project will fail, or read Docker's old data\n" +
	"  To send those commands to Colloid, run `sudo colloid moved link`."

// Links are the links that make docker and docker-compose run the CLI.
type Links struct {
	directory string
	local     string   // a directory of downloaded programs that shells search before the links' directory, or ""
	dpkg      string   // the path of dpkg-divert, or ""
	names     []string // of the commands to link
	path      []string // the directories in which shells look for a command
}

// PlanLinks returns the links that suit this host.
//
// Cron looks only in /usr/bin, but only dpkg can keep an upgrade of Docker from replacing a link there.
func PlanLinks(getenv func(string) string) Links {
	l := Links{directory: "/usr/local/bin", names: Names[:1]}
	l.path = slices.Concat(filepath.SplitList(getenv("PATH")), []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin"})

	if _, err := os.Stat("/var/lib/dpkg/status"); err == nil {
		l.dpkg, _ = exec.LookPath("/usr/bin/dpkg-divert")
	}
	if l.dpkg != "" {
		l.directory, l.local = "/usr/bin", l.directory
	}

	if slices.ContainsFunc(engine.PathsOf("docker-compose", slices.Concat(l.path, engine.UsualDirectories)), isProgram) {
		l.names = Names
	}
	return l
}

func isProgram(path string) bool {
	_, err := exec.LookPath(path)
	return err == nil
}

func (l Links) paths() (all []string) {
	for _, name := range l.names {
		all = append(all, filepath.Join(l.directory, name))
	}
	return all
}

// AreInstalled reports whether all of the links exist.
func (l Links) AreInstalled() bool {
	return !slices.ContainsFunc(l.paths(), func(path string) bool { return !engine.IsLink(path) })
}

// AreComplete reports whether Install has nothing to do.
func (l Links) AreComplete() bool { return l.AreInstalled() && len(l.downloads()) == 0 }

// Docker returns the path of the link named docker.
func (l Links) Docker() string { return l.paths()[0] }

// Intercept reports whether a unit that names a program reaches one of the links, once they are installed.
func (l Links) Intercept(program string) bool {
	isLink := func(path string) bool {
		isOwn := filetree.IsSame(filepath.Dir(path), l.directory) && slices.Contains(l.names, filepath.Base(path))
		return isOwn || slices.Contains(l.downloads(), path)
	}

	if !filepath.IsAbs(program) {
		all := engine.PathsOf(program, filepath.SplitList(asroot.SystemPath))
		at := slices.IndexFunc(all, func(path string) bool { return isLink(path) || isProgram(path) })
		if at < 0 {
			return true // it reaches no program of Docker either
		}
		program = all[at]
	}

	// The program may be a symbolic link to the place of ours.
	return isLink(program) || isLink(targetOf(program)) || engine.IsLink(program)
}

// Describe returns the lines of a plan: what Install does, and then the Warnings.
func (l Links) Describe() []string {
	line := fmt.Sprintf("link %s to Colloid, which answers for moved projects and passes all other commands to Docker",
		strings.Join(slices.Concat(l.paths(), l.downloads()), " and "))
	return append([]string{line}, l.Warnings()...)
}

// Warnings returns a message for each way in which a script could miss the links.
func (l Links) Warnings() (messages []string) {
	if l.dpkg == "" {
		messages = append(messages, "warning: cron does not look for commands in "+l.directory+"\n"+
			"  Begin each crontab that calls docker with the line PATH="+l.directory+":/usr/bin:/bin")
	}

	for _, name := range l.names {
		for _, path := range l.hiding(name) {
			messages = append(messages, fmt.Sprintf("warning: %s hides the link, so scripts that find it first will reach only Docker\n"+
				"  Rename that program to %s.", path, filepath.Join(l.directory, name)+engine.DivertedSuffix))
		}
	}
	return messages
}

// hiding returns the programs that a shell may find in place of the link with a name.
func (l Links) hiding(name string) (programs []string) {
	isPast := false // a PATH has reached the link's directory
	for _, path := range engine.PathsOf(name, l.path) {
		directory := filepath.Dir(path)
		isPast = isPast || filetree.IsSame(directory, l.directory)

		// The usual PATH of a login has these directories first, whatever the operator's own has.
		isUsuallyFirst := l.dpkg != "" && strings.HasPrefix(directory, "/usr/local/")
		isOwn := filetree.IsSame(path, filepath.Join(l.directory, name))
		isOtherProgram := !isOwn && !l.Intercept(path) && isProgram(path)
		isHiding := isOtherProgram && (!isPast || isUsuallyFirst)
		if isHiding && !slices.Contains(programs, path) {
			programs = append(programs, path)
		}
	}
	return programs
}

// Install makes the links to the CLI at a path. It needs root. Each command exists throughout, and a repeat completes an
// interrupted call.
func (l Links) Install(cli string) error {
	for _, path := range l.paths() {
		if err := l.install(path, cli); err != nil {
			return fmt.Errorf("link %s: %w", path, err)
		}
	}
	if err := safepath.SyncDirectory(l.directory); err != nil {
		return err
	}

	for _, path := range l.downloads() {
		if err := l.installForwarder(path); err != nil {
			return fmt.Errorf("link %s: %w", path, err)
		}
	}
	return nil
}

func (l Links) install(path, cli string) error {
	if err := l.divert("--add", path); err != nil {
		return err
	}

	_, err := os.Lstat(path)
	if err == nil && !engine.IsLink(path) {
		if err := replaceWith(os.Link, path, path+engine.DivertedSuffix); err != nil {
			return err
		}
	}
	return replaceWith(os.Symlink, cli, path)
}

// replaceWith atomically makes path a link to target.
func replaceWith(link func(target, path string) error, target, path string) error {
	temporary := path + ".colloid-new"
	_ = os.Remove(temporary)   // an interrupted call may have left it
	defer os.Remove(temporary) // a rename between two names of one file removes neither

	if err := link(target, temporary); err != nil {
		return err
	}
	return os.Rename(temporary, path)
}

// Remove undoes Install, and returns the paths that were links. It needs root.
func (l Links) Remove() (removed []string, err error) {
	for _, name := range Names {
		if path := filepath.Join(l.local, name); l.local != "" && isForwarder(path) {
			if err := putBack(path); err != nil {
				return removed, fmt.Errorf("unlink %s: %w", path, err)
			}
			removed = append(removed, path)
		}

		path := filepath.Join(l.directory, name)
		if !engine.IsLink(path) {
			continue
		}

		if err := l.remove(path); err != nil {
			return removed, fmt.Errorf("unlink %s: %w", path, err)
		}
		removed = append(removed, path)
	}
	return removed, nil
}

// remove ends the diversion first, because only the link tells a repeat that there is work left.
func (l Links) remove(path string) error {
	if err := l.divert("--remove", path); err != nil {
		return err
	}
	return putBack(path)
}

// putBack returns to its path the program whose place a link has taken.
func putBack(path string) error {
	err := os.Rename(path+engine.DivertedSuffix, path)
	if errors.Is(err, fs.ErrNotExist) {
		return os.Remove(path)
	}
	return err
}

// divert adds or removes the local diversion of a path, if the host has dpkg.
func (l Links) divert(action, path string) error {
	if l.dpkg == "" {
		return nil
	}

	output, err := exec.Command(l.dpkg, "--local", "--no-rename", "--divert", path+engine.DivertedSuffix, action, path).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(string(output)))
	}
	return nil
}
