package podnet

import (
	"path/filepath"
	"testing"

	"colloid.net/internal/testenv"
)

func TestEachStepOfReleasingAnAddressMayFail(t *testing.T) {
	testenv.Full(t)
	s := newStage(t)
	testenv.MountDisk(t, s.options.Directory)

	for _, name := range []string{directoryNamespaces, fileName} {
		s.prepare("a")
		lift := testenv.Obstruct(t, filepath.Join(s.options.Directory, name))

		// No instance is left that would ask for the release again.
		if s.n.Retain(nil) == nil {
			t.Fatalf("the release has succeeded although %s cannot be changed", name)
		}
		if _, err := s.n.Check(); err == nil {
			t.Errorf("%s: Check does not report the failure", name)
		}

		lift()
		_, err := s.n.Check()
		s.must(err)
		s.empty()
	}
}
