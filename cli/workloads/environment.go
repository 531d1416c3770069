package workloads

import (
	"bytes"
	"cmp"
	"fmt"
	"path/filepath"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/edits"
	"colloid.net/cli/filetree"
	"colloid.net/internal/secret"
	"colloid.net/internal/workload"
)

// fetchSources reads a block's secrets and files into the environment that the daemon will seal. Errors never include
// their values.
func (f fileFlags) fetchSources(a *client.App, d *draft, block workload.Block) error {
	environment := new(workload.Environment)
	for _, source := range block.Sources {
		if err := f.fetchSource(a, d, environment, block, source); err != nil {
			return fmt.Errorf("%s:%d: %s%s: %w", block.File, source.Line, source.Name, source.Path, err)
		}
	}

	d.Mounts = mountPaths(block)
	d.Spec, d.Launch = workload.Split(d.Spec)
	environment.Launch, d.Base = d.Launch, d.Spec.EnvironmentDigest
	if environment.IsEmpty() && d.Base == [32]byte{} {
		return nil
	}

	plain, err := workload.EncodeEnvironment(environment)
	if err != nil {
		return fmt.Errorf("%s: %s: %w", d.Place, d.Name(), err)
	}

	d.asSaved, err = encodeAsSaved(d.files, environment, block)
	if err != nil {
		return fmt.Errorf("%s: %s: %w", d.Place, d.Name(), err)
	}

	d.Environment = plain
	d.Spec.EnvironmentDigest = [32]byte{1} // a placeholder, until the hosts have agreed on the digest
	return nil
}

// fetchSource is like addSource, and also covers the paths of a host. On a host, it notes the copies of a Compose service.
func (f fileFlags) fetchSource(a *client.App, d *draft, to *workload.Environment, block workload.Block, source workload.Source) error {
	if source.Origin == compose.FromHost {
		found, err := f.hostCopies.of(cmp.Or(f.template, block.Name), source)
		to.Files = append(to.Files, found.files...)
		d.Copies = append(d.Copies, found.Copy)
		return err
	}

	before := len(to.Files)
	err := addSource(a, d.files, to, block, source)
	isCopy := source.Path != "" && (source.Origin == workload.FromFile || source.Origin == workload.FromDirectory)
	mayBeRecorded := f.opened != nil && edits.MayBeHost(a)
	if err != nil || !isCopy || !mayBeRecorded {
		return err
	}
	return d.noteCopy(f.opened, block, source, to.Files[before:])
}

// addSource reads one secret, file or directory of a block into an environment.
func addSource(a *client.App, project *filetree.Project, to *workload.Environment, block workload.Block, source workload.Source) error {
	if source.Origin == workload.FromDirectory {
		files, err := project.ReadDirectory(besideFile(block.File, source.From), source.Path, mountPaths(block))
		if err == nil {
			to.Files = append(to.Files, files...)
		}
		return err
	}

	content, err := readSource(a, project, block.File, source)
	switch {
	case err != nil:
	case source.Path != "":
		to.Files = append(to.Files, workload.File{Path: source.Path, Mode: source.Mode, Owner: source.Owner, Content: content})
	default:
		to.Variables = append(to.Variables, workload.Variable{Name: source.Name, Value: secret.Text(content)})
	}
	return err
}

// mountPaths returns the paths at which a block mounts anything.
func mountPaths(block workload.Block) (paths []string) {
	for _, v := range block.Spec.Volumes {
		paths = append(paths, v.MountPath)
	}
	for _, m := range block.Spec.HostMounts {
		paths = append(paths, m.Target)
	}
	for _, t := range block.Spec.Container.Tmpfs {
		paths = append(paths, t.Path)
	}
	for _, source := range block.Sources {
		paths = append(paths, source.Path)
	}

	return paths
}

func readSource(a *client.App, project *filetree.Project, configuration string, source workload.Source) ([]byte, error) {
	switch source.Origin {
	case workload.FromLiteral:
		return []byte(source.From), nil
	case workload.FromVariable:
		value := a.Variable(source.From)
		if value == "" {
			return nil, fmt.Errorf("environment variable %s is not set or is empty", source.From)
		}
		return []byte(value), nil
	}

	content, err := project.ReadFile(besideFile(configuration, source.From))
	if err == nil && source.Path == "" {
		content = variableText(content)
	}

	return content, err
}

// variableText returns the value that a file gives a secret variable. Editors add a byte order mark, carriage returns and a last
// line break, which are no part of the secret.
func variableText(file []byte) []byte {
	text := bytes.TrimPrefix(file, []byte("\ufeff"))
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	return bytes.TrimSuffix(text, []byte("\n"))
}

// besideFile resolves a path that a configuration file names.
func besideFile(configuration, path string) string {
	if filepath.IsAbs(path) || configuration == "-" {
		return path
	}
	return filepath.Join(filepath.Dir(configuration), path)
}
