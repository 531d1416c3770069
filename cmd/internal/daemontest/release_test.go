package daemontest

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"colloid.net/internal/safepath"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/blockpb"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/ring"
)

// volumeHost is a blockd and a mountd with one volume. The test takes the place of meshd.
type volumeHost struct {
	*meshd
	replica, holder, live string // directories

	want   *blockpb.Desired
	host   *blockpb.Host
	status *blockpb.Status
}

// startVolumeHost returns once the volume is mounted.
func startVolumeHost(t *testing.T) *volumeHost {
	base := t.TempDir()
	address, listener := listen(t)
	startOnDisk(t, base, "blockd", "delete true", listener)
	startOnDisk(t, base, "mountd", "sync_volumes true", nil)

	h := &volumeHost{
		meshd:   connect(t, address),
		replica: base + "/blockd/groups/db-0",
		holder:  fence.GroupDirectory(base+"/mountd", "db-0"),
		live:    fence.LiveDirectory(base+"/mountd", "db-0"),
		want:    &blockpb.Desired{Group: "db-0", Generation: 1, Cell: 1, Campaign: true, Quota: 64 << 20},
	}
	t.Cleanup(func() {
		h.want.Abort = true
		h.unmount()
	})

	h.await("blockd to accept volumes", func() bool { return h.host != nil && h.host.Refusal == "" })
	h.create()
	return h
}

// await repeats the command, and reads events until condition holds.
func (h *volumeHost) await(what string, condition func() bool) {
	h.t.Helper()
	buffer := make([]byte, ring.RecordMax)

	testenv.Eventually(h.t, what, func() bool {
		h.sequence++
		h.link.Send(ring.Marshal(h.sequence, &blockpb.Command{Desired: h.want}))

		for !condition() {
			n, _, err := h.link.Receive(buffer)
			must(h.t, err)
			if n == 0 {
				return false
			}

			var event blockpb.Event
			must(h.t, proto.Unmarshal(buffer[:n], &event))
			if host := event.GetHost(); host != nil {
				h.host = host
			}
			if status := event.GetStatus(); status != nil {
				h.status = status
			}
		}
		return true
	})
}

func (h *volumeHost) create() {
	h.want.Volume++
	h.want.Action = blockpb.Action_ACTION_CREATE
	h.mount()
}

func (h *volumeHost) mount() {
	h.want.Mount = true
	h.await("the mount", func() bool { return h.status.GetServing() && h.status.Problem == "" })
}

func (h *volumeHost) unmount() {
	h.want.Mount = false
	h.await("the end of the mount", func() bool { return !h.status.GetAttached() })
}

// beginUnmount starts an unmount that waits for a user who never leaves.
func (h *volumeHost) beginUnmount() {
	isAdmitted := func() bool {
		user, err := fence.Dial(h.holder, h.want.Group, 0, 0)
		must(h.t, err)
		h.t.Cleanup(func() { user.Close() })

		var order fence.Order
		must(h.t, user.Receive(&order, time.Minute))
		return !order.Kill
	}

	h.await("the holder to admit a user", isAdmitted)
	h.want.Mount = false
	h.await("the holder to refuse new users", func() bool { return !isAdmitted() })
}

// open opens a file until the test ends, and returns its descriptor.
func (h *volumeHost) open(path string) uintptr {
	file, err := os.Open(path)
	must(h.t, err)
	h.t.Cleanup(func() { file.Close() })
	return file.Fd()
}

func TestVolumeMountsAgainAfterAFailedRelease(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	h := startVolumeHost(t)

	for _, c := range []struct {
		name  string
		cause func()
	}{
		{"a user never leaves", func() {
			h.beginUnmount()
			h.want.Abort = true
		}},
		{"the holder is killed", func() {
			h.beginUnmount()
			lock := unix.Flock_t{Type: unix.F_WRLCK}
			must(t, unix.FcntlFlock(h.open(h.holder+"/lock"), unix.F_GETLK, &lock))
			if lock.Pid <= 0 {
				t.Fatal("the volume has no holder")
			}
			must(t, unix.Kill(int(lock.Pid), unix.SIGKILL))
		}},
		{"the last flush fails", func() {
			const shutdown, withoutFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH
			must(t, unix.IoctlSetPointerInt(int(h.open(h.live)), shutdown, withoutFlush))
		}},
		{"the unmount fails", func() { must(t, unix.Unmount(h.live, unix.MNT_DETACH)) }},
		{"the loop device stays in use", func() { h.open(h.live) }},
		{"the lock cannot be taken again", func() {
			lift := testenv.Obstruct(t, h.holder+"/lock")
			defer lift()

			h.unmount()
			h.want.Mount = true
			h.await("the next holder to fail", func() bool {
				complaint, _ := os.ReadFile(h.holder + "/holder.log")
				return len(complaint) > 0
			})
		}},
	} {
		t.Log(c.name)
		must(t, safepath.WriteFile(h.live+"/file", []byte(c.name), 0o600))

		c.cause()
		h.unmount()
		h.want.Abort = false
		h.mount()

		if content, err := os.ReadFile(h.live + "/file"); string(content) != c.name {
			t.Fatalf("after %s, the file has %q: %v", c.name, content, err)
		}
	}
}

func TestFailedDeletionOfAReplicaIsRepeated(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	h := startVolumeHost(t)

	groups := filepath.Dir(h.replica)
	obstructInside := func(directory string) func() {
		must(t, os.MkdirAll(directory+"/stuck", 0o700))
		return testenv.Obstruct(t, directory+"/stuck")
	}

	for _, c := range []struct {
		step     string
		obstruct func() (lift func())
	}{
		{"removing an earlier draft", func() func() { return obstructInside(h.replica + ".draft") }},
		{"renaming the replica", func() func() { return testenv.Obstruct(t, groups) }},
		{"removing the files", func() func() { return obstructInside(h.replica) }},
		{"syncing the new name", func() func() {
			must(t, os.Chmod(groups, 0o300)) // it cannot be opened
			return func() { must(t, os.Chmod(groups, 0o700)) }
		}},
	} {
		must(t, safepath.WriteFile(h.live+"/file", nil, 0o600))
		h.unmount()

		lift := c.obstruct()
		h.want.Action = blockpb.Action_ACTION_DELETE
		h.await("a report of the failure of "+c.step, func() bool { return h.status.Problem != "" || h.host.CleanupError != "" })

		lift()
		h.await("the deletion after the failure of "+c.step, func() bool {
			left, _ := filepath.Glob(h.replica + "*")
			return len(left) == 0 && h.status.Absent && h.host.CleanupError == ""
		})

		h.create()
		if _, err := os.Stat(h.live + "/file"); !os.IsNotExist(err) {
			t.Fatalf("after the failure of %s, the new volume has the old one's file: %v", c.step, err)
		}
	}
}
