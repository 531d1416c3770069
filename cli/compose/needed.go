package compose

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"colloid.net/cli/filetree"
)

// CheckWorksWithout returns an error, with its remedy, unless the project would still load and build if a data directory were
// missing or locked. aside has the directory's old files, which no build may read either. It may be "".
func (p *Project) CheckWorksWithout(directory, aside string) error {
	needed, copies := p.neededPaths()
	for _, name := range needed {
		if name != "" && contains(directory, name) {
			return fmt.Errorf("the project needs that directory to load or to build, because of %s\n  Move that file out of the directory.", name)
		}
	}

	for _, name := range copies {
		if contains(directory, name) || contains(name, directory) {
			return fmt.Errorf("the project sends a copy of %s, which overlaps that directory\n  Mount only what the service needs in place of %[1]s.", name)
		}
	}

	for _, context := range p.buildContexts() {
		if contains(directory, context.directory) {
			return fmt.Errorf("the project needs that directory to build, because of the context %s\n  Move that context out of the directory.",
				context.directory)
		}
		if err := context.checkIgnored(p.files, directory, aside); err != nil {
			return err
		}
	}
	return nil
}

// neededPaths returns the files without which the project does not load, and the mounts that it sends as copies.
func (p *Project) neededPaths() (needed, copies []string) {
	needed = slices.Clone(p.inputs)
	for _, m := range p.binds() {
		if p.isOnHost(m.Source) { // a deploy does not read it
			continue
		}
		if p.dataSourceOf(m.Source) == "" {
			copies = append(copies, m.Source)
		}
		if info, err := os.Stat(m.Source); !mayBeMissing(m) || (err == nil && !info.IsDir()) {
			needed = append(needed, m.Source)
		}
	}

	for _, config := range p.model.Configs {
		needed = append(needed, config.File)
	}
	for _, secret := range p.model.Secrets {
		needed = append(needed, secret.File)
	}

	for _, s := range p.model.AllServices() {
		needed = append(needed, s.LabelFiles...)
		for _, file := range s.EnvFiles {
			needed = append(needed, file.Path)
		}
		if s.Build != nil {
			needed = append(needed, beside(s.Build.Context, s.Build.Dockerfile))
		}
	}
	return needed, copies
}

// contains is like filetree.Contains, but the paths need not exist or be readable.
func contains(outer, inner string) bool {
	return filetree.Contains(outer, inner) || (filepath.IsAbs(outer) && isWithin(filetree.ResolveNew(inner), filetree.ResolveNew(outer)))
}

// buildContext is a directory that a builder reads.
type buildContext struct {
	directory   string
	ignoreFiles []string // each builder obeys one of them
}

func (p *Project) buildContexts() (all []buildContext) {
	services := p.model.AllServices()
	for _, name := range sorted(services) {
		b := services[name].Build
		if b == nil {
			continue
		}

		all = append(all, newBuildContext(b.Context, dockerfileOf(b)+".dockerignore", dockerfileOf(b)+".containerignore"))
		for _, other := range sorted(b.AdditionalContexts) {
			all = append(all, newBuildContext(b.AdditionalContexts[other]))
		}
	}
	return all
}

func newBuildContext(directory string, ownFiles ...string) buildContext {
	files := append(ownFiles, filepath.Join(directory, ".containerignore"))
	files = slices.DeleteFunc(files, func(name string) bool { return !isFile(name) })

	usual := filepath.Join(directory, ".dockerignore")
	hasReplacement := slices.ContainsFunc(files, func(name string) bool { return strings.HasSuffix(name, ".dockerignore") })
	if isFile(usual) || !hasReplacement {
		files = append(files, usual)
	}
	return buildContext{directory, files}
}

// checkIgnored returns an error unless the builder leaves out each of some paths, with all below it.
func (c buildContext) checkIgnored(files *filetree.Project, paths ...string) error {
	var inside []string
	for _, name := range paths {
		if name != "" && contains(c.directory, name) {
			relative, _ := filepath.Rel(filetree.ResolveNew(c.directory), filetree.ResolveNew(name)) // both are absolute
			inside = append(inside, filepath.ToSlash(relative))
		}
	}
	if len(inside) == 0 {
		return nil
	}

	for _, file := range c.ignoreFiles {
		patterns, err := readIgnoreFile(files, file)
		if err != nil {
			return err
		}

		var lines string
		for _, name := range inside {
			if !isIgnored(patterns, name) {
				lines += "\n    " + patternEscaper.Replace(name)
			}
		}
		if lines != "" {
			return fmt.Errorf("the project needs that directory to build, because it lies in the context %s\n  Add these lines to the end of %s:%s",
				c.directory, file, lines)
		}
	}
	return nil
}

var patternEscaper = strings.NewReplacer("*", `\*`, "?", `\?`, "[", `\[`, `\`, `\\`)

func readIgnoreFile(files *filetree.Project, name string) ([]string, error) {
	text, err := files.ReadFile(name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	patterns, err := ignorefile.ReadAll(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	return patterns, nil
}

// isIgnored reports whether some patterns exclude a directory, and no later one could bring back a file in it.
func isIgnored(patterns []string, directory string) bool {
	for _, line := range slices.Backward(patterns) {
		pattern, isException := strings.CutPrefix(line, "!")
		matches, _ := patternmatcher.MatchesOrParentMatches(directory, []string{pattern}) // the builder reports an invalid pattern
		if isException && (matches || mayMatchBelow(pattern, directory)) {
			return false
		}
		if matches {
			return true
		}
	}
	return false
}

func mayMatchBelow(pattern, directory string) bool {
	parts := strings.Split(pattern, "/")
	for i, name := range strings.Split(directory, "/") {
		if i >= len(parts) {
			return false
		}
		if strings.Contains(parts[i], "**") {
			return true
		}
		if matches, _ := path.Match(parts[i], name); !matches {
			return false
		}
	}
	return true
}
