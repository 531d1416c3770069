package compose

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"colloid.net/internal/safepath"
)

// A builder takes names, and another account can exchange their files after Builds has admitted them. So each is admitted again
// as a descriptor, and root's builder gets new names for those descriptors.

// BuildInputs are the open files and the context of one build.
type BuildInputs struct {
	project   *Project
	arguments []string                    // as in Build
	names     map[int]inputName           // for the arguments that end in a path, by index
	files     map[string]*safepath.Handle // by inputName.name; a missing file is left for the builder to report
	lists     map[string]*safepath.Handle // likewise, the targets of those of the context's ignoreFiles that are links
	copied    string                      // the temporary context, or ""
}

// inputName is the form of an argument that names an input by its place among the others.
type inputName struct{ flag, name string }

// pathArgument matches the flags of Build.Arguments that end in a path.
var pathArgument = regexp.MustCompile(`(?s)^(--file=|--secret=[^,]*,src=|--ssh=[^=]*=)(.+)$`)

// ignoreFiles are the names of a context's lists of exclusions. A Dockerfile's own list has one as a suffix.
var ignoreFiles = []string{".dockerignore", ".containerignore"}

// OpenBuild opens all that a build reads from this machine. The caller closes the result.
func (p *Project) OpenBuild(b Build) (*BuildInputs, error) {
	in := &BuildInputs{project: p, arguments: slices.Clone(b.Arguments), names: map[int]inputName{}}
	in.files, in.lists = map[string]*safepath.Handle{}, map[string]*safepath.Handle{}
	if err := in.open(); err != nil {
		in.Close()
		return nil, err
	}
	return in, nil
}

func (in *BuildInputs) open() error {
	last := len(in.arguments) - 1
	isLocal := filepath.IsAbs(in.arguments[last]) // otherwise the builder fetches it, with its Dockerfile

	for i, argument := range in.arguments {
		match := pathArgument.FindStringSubmatch(argument)
		isDockerfile := match != nil && match[1] == "--file="
		if match == nil || (isDockerfile && !isLocal) {
			continue
		}

		suffixes := []string{""}
		if isDockerfile {
			suffixes = append(suffixes, ignoreFiles...)
		}

		name := in.rename(i, match[1], match[2])
		for _, suffix := range suffixes {
			if err := in.add(in.files, name+suffix, match[2]+suffix); err != nil {
				return err
			}
		}
	}

	if !isLocal {
		return nil
	}
	return in.addContext(last)
}

// rename chooses the name of an argument's path. It keeps the last element, by which Docker finds its cache of a context.
func (in *BuildInputs) rename(index int, flag, path string) string {
	name := filepath.Join(fmt.Sprint(index), filepath.Base(path))
	in.names[index] = inputName{flag, name}
	return name
}

func (in *BuildInputs) add(to map[string]*safepath.Handle, name, path string) error {
	h, err := in.project.files.Find(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}

	if err == nil {
		to[name] = h
	}
	return err
}

func (in *BuildInputs) addContext(index int) error {
	path := in.arguments[index]
	name := in.rename(index, "", path)
	context, err := in.project.files.Find(path)
	if err != nil {
		return err
	}
	in.files[name] = context
	in.findDockerfileIn(context, name)

	for _, list := range ignoreFiles {
		if info, err := context.StatChild(list); err != nil || info.Mode().Type() != fs.ModeSymlink {
			continue
		}
		if err := in.add(in.lists, filepath.Join(name, list), filepath.Join(path, list)); err != nil {
			return err
		}
	}

	in.copied, err = in.project.files.CopyWithoutCredentials(context)
	if err != nil || in.copied == "" {
		return err
	}

	copied, _, err := safepath.Follow(in.copied)
	if err != nil {
		return err
	}

	context.Close()
	in.files[name], in.arguments[index] = copied, in.copied
	return nil
}

// findDockerfileIn names an ordinary Dockerfile by its place in the context. For one outside, Docker's classic builder adds a random line
// to .dockerignore, and so never finds "COPY . ." in its cache. If a link takes that name, the builder only parses its target.
func (in *BuildInputs) findDockerfileIn(context *safepath.Handle, contextName string) {
	for i, n := range in.names {
		h := in.files[n.name]
		hasList := slices.ContainsFunc(ignoreFiles, func(suffix string) bool { return in.files[n.name+suffix] != nil })
		if n.flag != "--file=" || h == nil || hasList || filepath.Base(h.Path) != filepath.Base(n.name) {
			continue
		}

		if inside, err := filepath.Rel(context.Path, h.Path); err == nil && filepath.IsLocal(inside) {
			in.names[i] = inputName{n.flag, filepath.Join(contextName, inside)}
		}
	}
}

// HidesCredentials reports whether the build gets a copy of its context, without the credentials in .git.
func (in *BuildInputs) HidesCredentials() bool { return in.copied != "" }

// Arguments returns the builder's arguments, with the paths by which the files were found.
func (in *BuildInputs) Arguments() []string { return in.arguments }

// Show calls build with arguments that lead only to the open files. Unless followsLinks is set, no path in the context leads through
// a link. Another account than root gets Arguments.
func (in *BuildInputs) Show(followsLinks bool, build func(arguments []string) error) error {
	files := maps.Clone(in.files)
	if !followsLinks { // Buildah would fail to copy a link that is a mount point
		maps.Copy(files, in.lists)
	}

	err := safepath.Showing{Files: files, FollowsLinks: followsLinks}.Enter(func(directory string) error {
		arguments := slices.Clone(in.arguments)
		for i, n := range in.names {
			arguments[i] = n.flag + filepath.Join(directory, n.name)
		}
		return build(arguments)
	})
	if errors.Is(err, safepath.ErrNoView) {
		return build(in.arguments)
	}
	return err
}

// Close releases the files, and removes the copy of the context.
func (in *BuildInputs) Close() {
	for _, files := range []map[string]*safepath.Handle{in.files, in.lists} {
		for _, h := range files {
			h.Close()
		}
	}
	_ = os.RemoveAll(in.copied) // it ignores ""
}
