package hostpath

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/runnerd/policy"
)

func newFinder(t *testing.T) *Finder {
	f := &Finder{State: filepath.Join(t.TempDir(), "runnerd")}
	os.Mkdir(f.State, 0o700)
	return f
}

func request(prefix, path string) Request {
	return Request{workload.HostMount{Path: path, Target: "/data"}, policy.PathGrant{Prefix: prefix}}
}

func TestNoPathLeadsOutOfItsPrefix(t *testing.T) {
	f, prefix, outside := newFinder(t), t.TempDir(), t.TempDir()
	os.Symlink(outside, prefix+"/link")
	os.Symlink("/etc", prefix+"/system")
	os.Symlink(outside, prefix+"/planted")
	unix.Mkfifo(prefix+"/pipe", 0o666)

	requests := map[string]Request{
		"a link":                     request(prefix, prefix+"/link"),
		"a new path behind a link":   request(prefix, prefix+"/link/new"),
		"a prefix that links to etc": request(prefix+"/system", prefix+"/system"),
		"a pipe":                     request(prefix, prefix+"/pipe"),
		"another helper's state":     request(filepath.Dir(f.State)+"/meshd", filepath.Dir(f.State)+"/meshd"),
	}
	if os.Geteuid() != 0 || os.Lchown(prefix+"/planted", 1000, 1000) == nil {
		requests["a container's link as a prefix"] = request(prefix+"/planted", prefix+"/planted")
	}

	for name, r := range requests {
		if mounts, err := f.Find(t.Context(), r); err == nil {
			t.Errorf("%s gives %v", name, mounts)
		}
	}
	if entries, _ := os.ReadDir(outside); len(entries) > 0 {
		t.Errorf("%v was created outside the prefix", entries)
	}
}

func TestNothingIsCreatedInPlaceOfAShareOrAFile(t *testing.T) {
	f, prefix := newFinder(t), t.TempDir()
	for _, m := range []workload.HostMount{{Share: prefix}, {ReadOnly: true}, {NoCreate: true}} {
		m.Path = prefix + "/new"
		_, err := f.Find(t.Context(), Request{m, policy.PathGrant{Prefix: prefix}})
		if entries, _ := os.ReadDir(prefix); err == nil || len(entries) > 0 {
			t.Errorf("%+v: %v, %v", m, err, entries)
		}
	}
}

func TestMissingTimeZoneIsLeftOut(t *testing.T) {
	if mounts, err := newFinder(t).Find(t.Context(), request("", "/usr/share/zoneinfo/Nowhere")); err != nil || len(mounts) > 0 {
		t.Error(mounts, err)
	}
}

func TestHungShareIsWithdrawnAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers, calls := make(chan struct{}), 0
		s := Shares{check: func(share string) error {
			if share == "/hung" {
				calls++
				<-answers
			}
			return nil
		}}
		poll := func() map[string]error {
			time.Sleep(hungAfter)
			return s.Poll([]string{"/hung", "/good"})
		}

		poll()
		poll()
		if got := poll(); got["/hung"] == nil || got["/good"] != nil {
			t.Error(got)
		}

		synctest.Wait()
		if calls != 1 {
			t.Errorf("%d threads wait for the share", calls)
		}

		close(answers)
		if err := poll()["/hung"]; err != nil {
			t.Error(err)
		}
	})
}

func TestHungPathOccupiesOneThread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f Finder
		answers, calls := make(chan struct{}), 0
		defer close(answers)

		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err := f.await(ctx, "/hung", func() error { calls++; <-answers; return nil })
			cancel()

			synctest.Wait()
			if err == nil || calls != 1 {
				t.Errorf("%d calls: %v", calls, err)
			}
		}

		if err := f.await(t.Context(), "/good", func() error { return nil }); err != nil {
			t.Error(err)
		}
	})
}

func TestAdviceForADirectoryOfRootWorks(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	f, prefix := newFinder(t), t.TempDir()
	err := f.Check(t.Context(), request(prefix, prefix))
	if !errors.Is(err, ErrOwnedByRoot) {
		t.Fatal(err)
	}

	printed, _ := exec.Command("sh", "-c", strings.Split(err.Error(), "`")[1]).CombinedOutput()
	if err := f.Check(t.Context(), request(prefix, prefix)); err != nil {
		t.Errorf("%v: %s", err, printed)
	}
}
