package movedlist

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"colloid.net/cli/docker/engine"
	"colloid.net/cli/filetree"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/safepath"
)

// Many hosts have a docker-compose that was downloaded to /usr/local/bin. Shells and sudo find it before the link in /usr/bin,
// and scripts name it by its path, so `docker-compose stop` would succeed and stop nothing. A forwarder therefore takes its place.
//
// The forwarder is a script and no symbolic link, because the next download would write through a link and overwrite the CLI.

// downloads returns the programs that Install replaces with forwarders.
func (l Links) downloads() (paths []string) {
	if l.local == "" {
		return nil
	}

	for _, name := range l.names {
		path := filepath.Join(l.local, name)
		if isProgram(path) && !engine.IsLink(path) && !isWrapper(path) && !l.leadsToLink(path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// leadsToLink reports whether a path is a symbolic link to the place of one of our links.
func (l Links) leadsToLink(path string) bool {
	target := targetOf(path)
	return filetree.IsSame(filepath.Dir(target), l.directory) && filepath.Base(target) == filepath.Base(path)
}

// targetOf returns the path to which a symbolic link leads, or else the file's directory.
func targetOf(path string) string {
	target, _ := os.Readlink(path)
	if filepath.IsAbs(target) {
		return target
	}
	return filepath.Join(filepath.Dir(path), target)
}

// isWrapper reports whether a program is a shell script. Such a script usually calls a link itself, perhaps with flags that a
// forwarder would lose. Compose v1 is a Python script, and no wrapper.
func isWrapper(path string) bool {
	return regexp.MustCompile(`^#!.*\b(ba|da|z)?sh\b`).MatchString(engine.StartOf(path))
}

func isForwarder(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().IsRegular() && strings.HasPrefix(engine.StartOf(path), engine.ForwarderStart)
}

func (l Links) installForwarder(path string) error {
	if err := replaceWith(os.Link, path, path+engine.DivertedSuffix); err != nil {
		return err
	}

	// The PATH makes the link pass other projects' commands to this very program, even under cron.
	link := filepath.Join(l.directory, filepath.Base(path))
	script := engine.ForwarderStart + cmdline.Format("PATH=%s:$PATH exec %s", l.local, link) + ` "$@"` + "\n"
	return safepath.WriteFile(path, []byte(script), 0o755)
}
