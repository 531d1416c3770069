package runnerd_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
)

func (c *containers) mounting(path, script string) *workload.Spec {
	spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}}, script+"; echo done; sleep 100")
	spec.Project = "shop"
	spec.HostMounts = []workload.HostMount{{Path: path, Target: "/data", Host: "host1"}}
	return spec
}

func TestHostPathIsCreatedOnlyOnce(t *testing.T) {
	testenv.Full(t)
	prefix := t.TempDir()
	c := newContainers(t, "allow_unlimited true\npath "+prefix+" project=shop")
	client := c.connect()

	spec := c.mounting(prefix+"/tv/config", "chown 1000 /data && echo owned")
	id := client.Start("spread.tv", 0, spec)
	testenv.Eventually(t, "chown", func() bool { return strings.Contains(c.log(id), "owned") })
	client.Stop(id, 0)
	client.AwaitGone(id)

	os.Rename(prefix+"/tv", prefix+"/away")
	id = client.Start("spread.tv", 0, spec)
	client.Until("the alarm", func() bool {
		return slices.ContainsFunc(client.Hello.Alarms, func(a *runnerpb.Alarm) bool { return strings.Contains(a.Text, "has disappeared") })
	})

	os.Rename(prefix+"/away", prefix+"/tv")
	if restarts := client.Await(id, ready).Restarts; restarts != 0 {
		t.Errorf("the wait counted as %d restarts", restarts)
	}
	client.Stop(id, 0)
	client.AwaitGone(id)
}

func TestMountsBelowAHostPathHaveItsSettings(t *testing.T) {
	testenv.Full(t)
	prefix := t.TempDir()
	c := newContainers(t, "allow_unlimited true\npath "+prefix+" project=shop")
	os.Chown(prefix, 1000, 1000)

	// A ramfs cannot be ID-mapped.
	for name, source := range map[string][2]string{"disk": {t.TempDir(), ""}, "nas": {"none", "ramfs"}, "proc": {"none", "proc"}} {
		point := filepath.Join(prefix, name)
		os.Mkdir(point, 0o755)

		var flags uintptr
		if source[1] == "" {
			flags = unix.MS_BIND
		}
		if err := unix.Mount(source[0], point, source[1], flags, ""); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { unix.Unmount(point, unix.MNT_DETACH) })

		os.WriteFile(point+"/file", nil, 0o666)
		os.Chown(point+"/file", 1000, 1000)
	}

	client := c.connect()
	spec := c.mounting(prefix, "echo $(stat -c %n:%u /data/*/*) $(grep -c ' /data.* ro,nosuid,nodev' /proc/mounts)")
	spec.HostMounts[0].ReadOnly = true
	id := client.Start("spread.tv", 0, spec)
	testenv.Eventually(t, "output", func() bool { return strings.Contains(c.log(id), "done") })
	if want := "/data/disk/file:1000 /data/nas/file:65534 3\n"; !strings.Contains(c.log(id), want) {
		t.Errorf("want %q, got %q", want, c.log(id))
	}

	client.Stop(id, 0)
	client.AwaitGone(id)
}

func TestFailureNamesDroppedPrivileges(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	client := c.connect()

	spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}}, "exit 1")
	spec.Container.Dropped = []string{"SYS_ADMIN"}
	id := client.Start("spread.browser", 0, spec)
	client.Until("the reason", func() bool { return strings.Contains(client.Locked(id).GetReason(), "runs without SYS_ADMIN") })

	client.Stop(id, 0)
	client.AwaitGone(id)
}

func TestHostPathWaitsForItsDisk(t *testing.T) {
	testenv.Full(t)
	prefix := t.TempDir()
	c := newContainers(t, "allow_unlimited true\npath "+prefix+" project=shop")
	client, point := c.connect(), prefix+"/media"
	os.Mkdir(point, 0o755)

	disk := t.TempDir()
	mount := func() {
		if err := unix.Mount(disk, point, "", unix.MS_BIND, ""); err != nil {
			t.Fatal(err)
		}
	}
	unmount := func() { unix.Unmount(point, unix.MNT_DETACH) }
	t.Cleanup(unmount)

	spec := c.mounting(point, "true")
	launch := func(want string) {
		t.Helper()
		id := client.Start("spread.tv", 0, spec)
		client.Until(want, func() bool {
			i := client.Locked(id)
			return i.GetState() == ready || strings.Contains(i.GetReason(), "was a mount point")
		})
		if waits := client.Instance(id).State != ready; waits != (want != "a start") {
			t.Fatalf("want %s, got %v", want, client.Instance(id))
		}

		if want == "a wait for the disk" {
			client.Until("the alarm", func() bool {
				return slices.ContainsFunc(client.Hello.Alarms, func(a *runnerpb.Alarm) bool { return strings.Contains(a.Hint, "--force-recreate") })
			})
			mount()
			client.Await(id, ready)
		}
		client.Stop(id, 0)
		client.AwaitGone(id)
		unmount()
	}

	mount()
	launch("a start")
	launch("a wait for the disk")

	spec.Recreation++
	launch("a wait after down and up")
	spec.Generation++
	launch("a wait after a restart")

	spec.Recreate()
	launch("a start")
	launch("a start")
}
