package workloads

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"path/filepath"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// fetchSources reads a block's secrets and files into the environment that the daemon will seal. Errors never include
// their values.
func fetchSources(a *client.App, project *filetree.Project, d *Desired, block workload.Block) error {
	environment := new(workload.Environment)
	for _, source := range block.Sources {
		if source.Origin == workload.FromDirectory {
			files, err := project.ReadDirectory(besideFile(block.File, source.From), source.Path, mountPaths(block))
			if err != nil {
				return fmt.Errorf("%s:%d: %s: %w", block.File, source.Line, source.Path, err)
			}

			environment.Files = append(environment.Files, files...)
			continue
		}

		content, err := readSource(a, project, block.File, source)
		if err != nil {
			return fmt.Errorf("%s:%d: %s%s: %w", block.File, source.Line, source.Name, source.Path, err)
		}

		if source.Path != "" {
			environment.Files = append(environment.Files,
				workload.File{Path: source.Path, Mode: source.Mode, Owner: source.Owner, Content: content})
			continue
		}

		environment.Variables = append(environment.Variables, workload.Variable{Name: source.Name, Value: string(content)})
	}

	d.mounts = mountPaths(block)
	d.Spec, d.Launch = workload.Split(d.Spec)
	environment.Launch, d.Base = d.Launch, d.Spec.EnvironmentDigest
	if environment.IsEmpty() && d.Base == [32]byte{} {
		return nil
	}

	plain, err := workload.EncodeEnvironment(environment)
	if err != nil {
		return fmt.Errorf("%s: %s: %w", d.Place, client.NameOf(d.Key), err)
	}

	d.Environment = plain
	d.Spec.EnvironmentDigest = [32]byte{1} // placeholder; see digestEnvironment
	return nil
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
		content = bytes.TrimSuffix(content, []byte("\n")) // added by editors, not part of the secret
	}

	return content, err
}

// besideFile resolves a path that a configuration file names.
func besideFile(configuration, path string) string {
	if filepath.IsAbs(path) || configuration == "-" {
		return path
	}
	return filepath.Join(filepath.Dir(configuration), path)
}

// digestEnvironment puts the digest of the workload's secrets and files into its spec. The operator signs it, so no single
// host may choose it.
func (d *Desired) digestEnvironment(s *client.Session) (err error) {
	if d.Environment == nil {
		return nil
	}

	what := "the secrets of " + client.NameOf(d.Key)
	d.Spec.EnvironmentDigest, err = client.Agree(s, what, d.askDigest)
	if err != nil {
		return s.Explain(d.Key, err)
	}

	d.Encoded, err = workload.Encode(d.Spec)
	if err != nil {
		return exit.Errorf(exit.Usage, "%s: %s: %w", d.Place, client.NameOf(d.Key), err)
	}
	return nil
}

// askDigest computes the digest with a key from one host. A false key yields a digest that matches no content at all.
func (d *Desired) askDigest(host *client.Session) ([32]byte, error) {
	if d.Base != [32]byte{} { // only the hosts have that content
		digest, _, err := d.sendEnvironment(host, false)
		return digest, err
	}

	key, err := host.Do(api.CodeDigestKey, []byte(d.Key))
	if err != nil {
		return [32]byte{}, err
	}
	if len(key) != sha256.Size {
		return [32]byte{}, errUndecodable
	}
	return workload.EnvironmentDigest(key, client.NameOf(d.Key), d.Environment), nil
}

var errUndecodable = exit.Errorf(exit.Failed, "cannot decode the daemon's reply\n  Check that colloid and meshd are the same version.")

func (d *Desired) sendEnvironment(host *client.Session, store bool) (digest [32]byte, warning string, err error) {
	request := api.EnvironmentRequest{Store: store, Key: d.Key, Base: d.Base, Plain: d.Environment}
	reply, err := host.Do(api.CodeEnvironment, request.Append(nil))
	if err != nil {
		return digest, "", err
	}
	if len(reply) < len(digest) {
		return digest, "", errUndecodable
	}
	return [32]byte(reply), string(reply[len(digest):]), nil
}

// storeEnvironment sends the secrets and files whose digest the spec has.
func (d *Desired) storeEnvironment(s *client.Session) error {
	if d.Environment == nil {
		return nil
	}

	var warning string
	err := s.Deliver("the secrets of "+client.NameOf(d.Key), func(host *client.Session) error {
		digest, text, err := d.sendEnvironment(host, true)
		if err == nil && digest != d.Spec.EnvironmentDigest {
			return exit.Errorf(exit.Failed, "%s: %s has stored its secrets and files under another digest", client.NameOf(d.Key), host.Path)
		}
		if host.Path == s.Path {
			warning = text
		}
		return err
	})

	if warning != "" {
		s.App.Talk("warning: %s: %s", client.NameOf(d.Key), warning)
	}
	return s.Explain(d.Key, err)
}

// StoreEnvironments runs before any spec is written, so that a full quota or disk leaves nothing half-applied. It
// includes unchanged workloads, which restores a body that the cluster has lost.
func StoreEnvironments(s *client.Session, steps []Step) error {
	for _, st := range steps {
		if err := st.storeEnvironment(s); err != nil {
			return err
		}
	}

	return nil
}
