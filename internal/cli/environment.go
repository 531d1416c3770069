package cli

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"

	"colloid.net/ipc/api"
	"colloid.net/workload"
)

// fetchSources reads a block's secrets and files into the environment that the daemon will seal. Errors never include
// their values.
func fetchSources(a *app, d *desired, block workload.Block) error {
	environment := new(workload.Environment)
	for _, source := range block.Sources {
		content, err := readSource(a, block.File, source)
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
	moveVariables(d.spec, environment)
	if environment.IsEmpty() {
		return nil
	}
	plain, err := workload.EncodeEnvironment(environment)
	if err != nil {
		return fmt.Errorf("%s: %s: %w", d.place, d.key, err)
	}
	d.environment = plain
	d.spec.EnvironmentDigest = [32]byte{1} // placeholder; the daemon computes the digest
	return nil
}

// moveVariables moves plain variables into the sealed environment if they make the spec too large.
func moveVariables(spec *workload.Spec, environment *workload.Environment) {
	if len(spec.Environment) == 0 || workload.EncodedSize(spec) <= workload.SpecSizeMax {
		return
	}
	for _, variable := range spec.Environment {
		name, value, _ := bytes.Cut([]byte(variable), []byte("="))
		environment.Variables = append(environment.Variables, workload.Variable{Name: string(name), Value: string(value)})
	}
	spec.Environment = nil
}

func readSource(a *app, configuration string, source workload.Source) ([]byte, error) {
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
	name := source.From
	if !filepath.IsAbs(name) && configuration != "-" {
		name = filepath.Join(filepath.Dir(configuration), name)
	}
	info, err := os.Stat(name)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > workload.EnvironmentSizeMax {
		return nil, fmt.Errorf("%s must be a regular file of at most %d bytes", name, workload.EnvironmentSizeMax)
	}
	content, err := os.ReadFile(name)
	if err == nil && source.Path == "" {
		content = bytes.TrimSuffix(content, []byte("\n")) // added by editors, not part of the secret
	}
	return content, err
}

// seal asks the daemon for the environment's digest. If store is set, the daemon also stores the environment.
func (s *session) seal(d *desired, store bool) error {
	if d.environment == nil {
		return nil
	}
	request := api.EnvironmentRequest{Store: store, Key: d.key, Plain: d.environment}
	reply, err := s.client.Do(api.CodeEnvironment, request.Append(nil))
	if err != nil {
		return s.explain(d.key, err)
	}
	if len(reply) != len(d.spec.EnvironmentDigest) {
		return fail(ExitError, "%s: cannot decode the daemon's reply: check that colloid and meshd are the same version", d.key)
	}
	d.spec.EnvironmentDigest = [32]byte(reply)
	encoded, err := workload.Encode(d.spec)
	if err != nil {
		return fail(ExitUsage, "%s: %s: %w", d.place, d.key, err)
	}
	d.encoded = encoded
	return nil
}
