package deploy

import (
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// ReadEnvironment returns those secrets and files of a workload that have a digest. No host can make it return others.
func ReadEnvironment(s *client.Session, key string, digest [32]byte) (*workload.Environment, error) {
	if digest == [32]byte{} {
		return new(workload.Environment), nil
	}

	return client.AskAny(s, func(host *client.Session) (*workload.Environment, error) {
		encoded, err := host.Do(api.CodeBackupEnvironment, slices.Concat(digest[:], []byte(key)))
		if err != nil {
			return nil, host.Explain("read the files of "+client.NameOf(key), err)
		}

		found, err := askDigest(host, plan.Desired{Key: key, Environment: encoded})
		if err != nil {
			return nil, host.Explain(key, err)
		}
		if found != digest {
			return nil, exit.Errorf(exit.Failed, "%s shows other files for %s than were signed\n  Check that host.", host.Path, client.NameOf(key))
		}
		return workload.DecodeEnvironment(encoded)
	})
}

// Reseal stores the environment of a definition that has changed since its plan, and puts the new digest into its spec.
func Reseal(s *client.Session, d plan.Desired) error {
	if err := digestEnvironment(s, d); err != nil {
		return err
	}
	return storeEnvironment(s, d)
}

// WriteEdit gives a workload other files, and returns their digest. registers must have one spec under the key. For yields, see
// [api.EditState].
//
// No guard runs and no release is recorded, because the definition stays. The error is a [*client.ChangedError] if the workload has
// changed since it was read, and an [*api.ReplyError] if the host has refused the files.
func WriteEdit(s *client.Session, registers *client.Registers, key string, environment []byte, yields bool) ([32]byte, error) {
	basis := registers.Get(key)
	digest, err := askDigest(s, plan.Desired{Key: key, Environment: environment})
	if err != nil {
		return digest, err
	}

	value, err := workload.Encode(client.SpecsIn(basis)[0].Edited(digest, yields))
	if err != nil {
		return digest, err
	}

	request := api.EnvironmentRequest{Store: true, IsEdit: true, Key: key, Plain: environment}
	if _, err := s.Do(api.CodeEnvironment, request.Append(nil)); err != nil {
		return digest, err
	}

	return digest, s.Atomically(func() error {
		out, err := client.NewWorkloadWriter(registers)
		if err != nil {
			return err
		}
		defer out.Close()

		return out.Write(client.Change{Basis: basis, Value: value})
	})
}
