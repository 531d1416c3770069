package runnerd

import (
	"errors"
	"fmt"
	"math"
	"strings"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/secret"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/policy"
)

// variableFiles tells a process where its files are.
const variableFiles = "COLLOID_FILES"

// awaitsEnvironment reports whether the instance needs a Start command to supply its secrets and files. They are never
// persisted.
func (i *instance) awaitsEnvironment() bool {
	return i.spec != nil && i.spec.EnvironmentDigest != [32]byte{} && i.supplied == nil
}

// errNoEnvironment rejects a first Start that lacks the spec's environment.
var errNoEnvironment = errors.New("the command lacks the secrets and files that the specification names")

// setSecrets validates and stores the environment of a Start command. It does not trust meshd's validation.
// The environment has three parts, which the spec's EnvironmentDigest covers together: secrets, files, and the launch
// settings that did not fit into the spec (see workload.Split). admit has already joined those to the spec.
func (i *instance) setSecrets(m *runnerpb.Start, permit policy.Permit, v *verifier) error {
	if i.spec.EnvironmentDigest == [32]byte{} {
		if len(m.Environment)+len(m.Files)+len(m.Launch) > 0 {
			return errors.New("the command includes secrets or files that the specification does not name")
		}
		return nil
	}

	if len(m.Environment)+len(m.Files)+len(m.Launch) == 0 {
		return errNoEnvironment
	}

	supplied := new(workload.Environment)
	for _, text := range m.Environment {
		name, value, ok := strings.Cut(text, "=")
		if !ok {
			return errors.New("a secret in the command is not NAME=value")
		}
		supplied.Variables = append(supplied.Variables, workload.Variable{Name: name, Value: secret.Text(value)})
	}

	for _, f := range m.Files {
		mayHaveType := i.spec.Runtime == workload.RuntimeOCI && f.Mode <= math.MaxUint16
		if f.Mode > 0o777 && !mayHaveType {
			return fmt.Errorf("file %.80q has mode %o, expected permission bits", f.Path, f.Mode)
		}
		supplied.Files = append(supplied.Files, workload.File{Path: f.Path, Mode: uint16(f.Mode), Content: f.Content,
			Owner: f.Owner})
	}

	if _, err := workload.EncodeEnvironment(supplied); err != nil { // encoding validates it
		return err
	}
	if err := v.checkEnvironment(i, m, *supplied); err != nil {
		return err
	}
	if err := permit.Variables(secretsOf(supplied)); err != nil {
		return err
	}

	i.supplied = supplied
	return nil
}

// secretsOf returns an environment's variables as NAME=value strings.
func secretsOf(e *workload.Environment) []string {
	if e == nil {
		return nil
	}
	list := make([]string, 0, len(e.Variables))
	for _, v := range e.Variables {
		list = append(list, v.Name+"="+v.Value.Reveal())
	}
	return list
}

// reassemble collects the fragments of a large Start. It returns nil until the last one arrives.
func (s *session) reassemble(fragment *runnerpb.StartFragment) (*runnerpb.Start, error) {
	const sizeMax = workload.EnvironmentSizeMax + workload.SpecSizeMax
	s.fragments = append(s.fragments, fragment.Data...)
	if len(s.fragments) > sizeMax {
		return nil, fmt.Errorf("start command exceeds %d bytes", sizeMax)
	}
	if !fragment.Last {
		return nil, nil
	}

	start, encoded := new(runnerpb.Start), s.fragments
	s.fragments = nil
	if err := proto.Unmarshal(encoded, start); err != nil {
		return nil, err
	}

	return start, nil
}
