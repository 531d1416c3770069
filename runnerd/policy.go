package runnerd

import (
	"os"
	"path/filepath"
	"slices"

	"colloid.net/internal/audit"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/policy"
)

// checkPolicy reloads the policy file and, if it changed, applies it and reports the new capacity to meshd.
func (s *Supervisor) checkPolicy() {
	s.verifier.refresh()
	if s.drift.refresh(s.options.Directory) {
		s.relist()
	}
	if s.outdated.refresh() {
		s.relist()
	}
	if !s.policyFile.Refresh() {
		return
	}

	s.policy = s.policyFile.Policy()
	s.limitTotal()
	s.resources.check(&s.policy.Containers)
	s.relist()
	s.enforcePolicy(s.check)
}

// enforcePolicy stops the instances that fail check, and forgets denials so that meshd asks again. Only a valid
// policy file ever stops anything.
func (s *Supervisor) enforcePolicy(check func(*workload.Spec) (policy.Permit, error)) {
	if s.policyFile.Err() != nil {
		return
	}

	// The list of instances that ran before a reboot lets them start while the policy file or the root key's pin file
	// is unusable. Once both can be read, the list is dropped.
	if s.verifier.err == nil {
		clear(s.admitted)
		admitted := filepath.Join(s.options.Directory, admittedDirName)
		s.writer.Put(admitted, func() error { return os.RemoveAll(admitted) })
	}

	s.forgetDenials()
	if s.policyFile.Default() {
		return // there is no policy file, and the defaults stop nothing
	}

	for _, i := range s.instances {
		if _, err := check(i.spec); err != nil && i.phase != phaseStopping {
			s.audit.Record(audit.Source{}, "policy "+i.id.String()+" "+quoteKey(i.key), "denied: "+err.Error())
			s.stopDenied(i, graceOf(i), err)
		}
	}
}

func (s *Supervisor) forgetDenials() {
	for _, id := range slices.Clone(s.denials) {
		if i := s.instances[id]; i != nil {
			s.dropDenial(id)
			s.forget(i)
		}
	}
}

// admittedDirName holds one file for each instance that a reboot stopped. These instances may start again while the
// policy file is unusable.
const admittedDirName = "admitted"

// admitAgain lets an instance that a reboot or a shutdown stops start again, even if the policy file is then unusable.
func (s *Supervisor) admitAgain(i *instance) {
	id, key := i.id, i.key
	s.admitted[id] = key
	s.writer.Put(filepath.Join(admittedDirName, id.String()), func() error { return rememberAdmitted(s.options.Directory, id, key) })
}

func rememberAdmitted(directory string, id InstanceID, key string) error {
	directory = filepath.Join(directory, admittedDirName)
	if err := os.MkdirAll(directory, 0o700); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(directory, id.String()), []byte(key), 0o600)
}

func (s *Supervisor) admittedBeforeReboot(i *instance) bool {
	if key, isKnown := s.admitted[i.id]; isKnown {
		return key == i.key
	}

	key, err := os.ReadFile(filepath.Join(s.options.Directory, admittedDirName, i.id.String()))
	return err == nil && string(key) == i.key
}
