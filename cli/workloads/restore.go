package workloads

import (
	"context"
	"fmt"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
)

// Definition is a workload that does not come from a file.
type Definition struct {
	Key         string
	Spec        *workload.Spec       // whole, as workload.Join returns it
	Environment workload.Environment // its secrets and files
}

func (d Definition) desired() (desired, error) {
	result := desired{key: d.Key, place: "the backup"}
	result.spec, result.launch = workload.Split(d.Spec)
	result.spec.EnvironmentDigest = [32]byte{}
	environment := d.Environment
	environment.Launch = result.launch
	var err error
	if !environment.IsEmpty() {
		result.environment, err = workload.EncodeEnvironment(&environment)
		if err != nil {
			return result, err
		}
	}

	result.encoded, err = workload.Encode(result.spec)
	return result, err
}

func planDefinitions(s *client.Session, definitions []Definition) ([]step, error) {
	var all []desired
	for _, definition := range definitions {
		d, err := definition.desired()
		if err != nil {
			return nil, rejected(fmt.Sprintf("%s: %v", client.NameOf(definition.Key), err))
		}
		all = append(all, d)
	}

	steps, err := plan(s, all)
	if err != nil {
		return nil, err
	}
	if err := checkPorts(s, steps, nil); err != nil {
		return nil, err
	}

	return steps, validate(s, steps, nil)
}

// CheckDefinitions returns the error with which ApplyDefinitions would refuse the workloads. It writes nothing.
func CheckDefinitions(s *client.Session, definitions []Definition) error {
	return s.Atomically(func() error {
		_, err := planDefinitions(s, definitions)
		return err
	})
}

// ApplyDefinitions writes workloads as "colloid apply" does, but prints no results.
func ApplyDefinitions(s *client.Session, definitions []Definition) error {
	return applyDefinitions(s, definitions, new(deployment))
}

// ReleaseDefinitions is like ApplyDefinitions, but also prints the results and records releases with a summary.
func ReleaseDefinitions(ctx context.Context, s *client.Session, definitions []Definition, summary string) error {
	d := &deployment{summary: summary}
	if err := applyDefinitions(s, definitions, d); err != nil {
		return err
	}
	for _, definition := range definitions {
		s.App.Data("%s created", client.NameOf(definition.Key))
	}
	if err := d.record(s); err != nil {
		return err
	}

	return d.finish(ctx, s, waitFlags{})
}

// AwaitServing waits like "colloid apply --wait" for the revisions that the workloads have now.
func AwaitServing(ctx context.Context, s *client.Session, keys []string, timeout time.Duration) (err error) {
	w := &waiter{waitFlags: waitFlags{enabled: true, timeout: timeout}, session: s, keys: keys, release: map[string]*workload.Spec{}}
	for _, key := range keys {
		w.release[key], _, err = storedSpec(s, key)
		if err != nil {
			return err
		}
	}

	return w.run(ctx)
}

func applyDefinitions(s *client.Session, definitions []Definition, d *deployment) error {
	return s.Atomically(func() error {
		steps, err := planDefinitions(s, definitions)
		if err != nil {
			return err
		}
		if err := markRetries(s, steps); err != nil {
			return err
		}
		if err := d.begin(s, steps, nil); err != nil {
			return err
		}
		if err := storeEnvironments(s, steps); err != nil {
			return err
		}

		for _, st := range steps {
			result, err := writeStep(s.App, s, st, false)
			if err != nil {
				return err
			}
			if result == conflicted {
				return exit.Silent(exit.Conflict)
			}
		}

		return nil
	})
}
