package hostpath

import (
	"context"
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
	"colloid.net/ipc/operator"
	"colloid.net/runnerd/policy"
)

func newFinder(t *testing.T) *Finder {
	f := &Finder{State: filepath.Join(t.TempDir(), "runnerd")}
	os.Mkdir(f.State, 0o700)
	return f
}

func request(prefix, path string) Request {
	return Request{Path: path, Target: "/data", Grant: policy.PathGrant{Prefix: prefix}}
}

func TestNoPathLeadsOutOfItsPrefix(t *testing.T) {
	f, prefix, outside := newFinder(t), t.TempDir(), t.TempDir()
	os.Symlink(outside, prefix+"/link")
	os.Symlink("/usr", prefix+"/system")
	os.Symlink(outside, prefix+"/planted")
	unix.Mkfifo(prefix+"/pipe", 0o666)

	requests := map[string]Request{
		"a link":                     request(prefix, prefix+"/link"),
		"a new path behind a link":   request(prefix, prefix+"/link/new"),
		"a prefix that links to usr": request(prefix+"/system", prefix+"/system"),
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
		_, err := f.Find(t.Context(), Request{HostMount: m, Grant: policy.PathGrant{Prefix: prefix}})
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

func TestReinstalledHostWaitsForItsData(t *testing.T) {
	f, prefix := newFinder(t), t.TempDir()
	r := request(prefix, prefix+"/data")
	r.IsLost = true
	if _, err := f.Find(t.Context(), r); err == nil || !strings.Contains(err.Error(), "reinstalled") {
		t.Fatal(err)
	}

	os.Mkdir(r.Path, 0o755)
	if _, err := f.Find(t.Context(), r); err != nil {
		t.Error(err)
	}
}

func TestPathsAreCheckedBeforeTheyAreGranted(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	f, top := newFinder(t), t.TempDir()
	prepare := exec.Command("sh", "-ec", `mkdir -p data user/lost+found mixed/inner tools; chown 1000:1000 user mixed
		install /dev/null tools/job; install -m 600 /dev/null key; ln -s /home/anna home; ln -s /var/lib lib`)
	prepare.Dir = top
	if printed, err := prepare.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, printed)
	}

	for mount, want := range map[string]operator.PathProblemKind{
		"user": "", "tools:ro": "", "absent": operator.PathNew, "absent:ro": operator.PathUnusable,
		"data": operator.PathRoot, "mixed": operator.PathRoot, "tools": operator.PathRoot, "key:ro": operator.PathRoot,
		"home": operator.PathSensitive, "lib/dpkg": operator.PathSensitive,
	} {
		var r Request
		r.Path, r.ReadOnly = strings.CutSuffix(top+"/"+mount, ":ro")
		if got := f.Check(t.Context(), r); got.Kind != want {
			t.Errorf("%s: got %v, want %q", mount, got, want)
		}
	}
}

// An empty directory can be in root's search path, so no look at the files shows that another owner is safe.
func TestTheOperatorDecidesAboutRootsDirectories(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	top := t.TempDir()
	os.Mkdir(top+"/bin", 0o755)

	got := newFinder(t).Check(t.Context(), request("", top))
	for _, remedy := range []string{"`replicate`", "`:ro`", "chown on the host"} {
		if !strings.Contains(got.Text, remedy) {
			t.Errorf("%q does not offer %s", got.Text, remedy)
		}
	}
}
