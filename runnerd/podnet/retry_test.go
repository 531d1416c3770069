package podnet

import (
	"path/filepath"
	"testing"

	"colloid.net/internal/testenv"
)

func TestAFailedReleaseIsRepeated(t *testing.T) {
	testenv.Full(t)
	s := newStage(t)
	testenv.MountDisk(t, s.options.Directory)
	s.prepare("a")
	lift := testenv.Obstruct(t, filepath.Join(s.options.Directory, directoryNamespaces))

	// No instance is left that would ask for the release again.
	if s.n.Retain(nil) == nil {
		t.Fatal("the release has succeeded although the namespace cannot be removed")
	}
	if _, err := s.n.Check(); err == nil {
		t.Error("Check does not report the failure")
	}

	lift()
	_, err := s.n.Check()
	s.must(err)
	s.empty()
}

func TestAReleaseNeedsNoWrite(t *testing.T) {
	testenv.Full(t)
	s := newStage(t)
	testenv.MountDisk(t, s.options.Directory)
	s.prepare("a")

	lift := testenv.Obstruct(t, filepath.Join(s.options.Directory, fileName))
	s.must(s.n.Release("a"))
	s.empty()
	lift()

	// The next runnerd finds the lease in the file.
	next, err := Open(s.options)
	s.must(err)
	s.must(next.Retain(nil))
	s.empty()
	if len(next.pool.leases) > 0 {
		t.Errorf("the leases %v are left", next.pool.names())
	}
}
