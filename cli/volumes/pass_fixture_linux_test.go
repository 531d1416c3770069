package volumes

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/cli/filetree"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/archive"
	"colloid.net/volumed/disk"
)

// tick is two of the longest ticks of the kernel's clock. It stands in for settleTime.
const tick = 20 * time.Millisecond

// copyFixture has a directory, and volumed's code as the owner of the volume "data".
type copyFixture struct {
	testing.TB
	source, root string
	hasDisks     bool // each of those is on its own file system, which nothing else syncs
}

func newCopyFixture(t testing.TB) *copyFixture {
	f := &copyFixture{TB: t, source: t.TempDir(), root: t.TempDir(), hasDisks: testenv.Has(testenv.BlockDevices)}
	if f.hasDisks {
		testenv.MountDisk(t, f.source)
		testenv.MountDisk(t, f.root)
	}

	f.source += "/source"
	f.must(os.Mkdir(f.source, 0o755))
	return f
}

func (f *copyFixture) must(errs ...error) {
	f.Helper()
	if err := errors.Join(errs...); err != nil {
		f.Fatal(err)
	}
}

func (f *copyFixture) staged() string { return f.root + "/.cache.data/tree/data" }

// passOptions describe one pass, and its faults.
type passOptions struct {
	isLast     bool
	isEmpty    bool   // the volume is to have an empty file in place of the source
	cutAfter   int    // the connection breaks after so many bytes of changes, unless it is 0
	crashAfter int    // the owner dies after so many steps, unless it is 0
	onStart    func() // is called once it is decided which entries have settled
	onWrite    func() // is called before the sender writes to the connection
}

// faultyConn is the sender's end of a connection.
type faultyConn struct {
	net.Conn
	passOptions
	written int
}

func (c *faultyConn) Write(p []byte) (int, error) {
	if c.onWrite != nil {
		c.onWrite()
	}

	// The owner would ignore the whole of a message that is cut.
	c.written += len(p)
	if excess := c.written - c.cutAfter; c.cutAfter > 0 && excess > 0 {
		_, _ = volumepb.NewConn(c.Conn).Write(dataOf(p)[:max(len(dataOf(p))-excess, 0)])
		c.Close()
	}
	return c.Conn.Write(p)
}

func dataOf(message []byte) []byte {
	var reply volumepb.Reply
	_ = volumepb.NewConn(struct {
		io.Reader
		io.Writer
	}{Reader: strings.NewReader(string(message))}).Receive(&reply)
	return reply.Data
}

// serve answers one pass as volumed does.
func (f *copyFixture) serve(stream net.Conn, o passOptions) {
	defer stream.Close()
	defer func(step func()) { disk.Step = step }(disk.Step)

	disk.Step = func() {
		if o.crashAfter--; o.crashAfter == 0 {
			runtime.Goexit()
		}
	}

	conn := volumepb.NewConn(stream)
	fill, err := archive.ReceivePass(f.Context(), conn, &volumepb.Request{Volume: "data", Early: !o.isLast}, f.root, 0)
	if err == nil && o.isLast {
		err = fill.Install()
	}

	reply := &volumepb.Reply{Done: true}
	if err != nil {
		reply.Error = err.Error()
	}
	_ = conn.Send(reply)
}

// pass copies the source. It returns the bytes of content that it has sent, and the sender's error, or else the owner's.
func (f *copyFixture) pass(o passOptions) (sent uint64, err error) {
	f.Helper()
	data, err := filetree.OpenHostData(f.source, "", true)
	f.must(err)

	ctx, cancel := context.WithCancel(f.Context())
	p := newPass(ctx, "data", !o.isLast)
	p.settled = time.Now().Add(-tick)
	if o.onStart != nil {
		o.onStart()
	}

	ours, theirs := net.Pipe()
	conn := volumepb.NewConn(&faultyConn{Conn: ours, passOptions: o})

	merge := func() ([]byte, error) {
		if o.isEmpty {
			return nil, p.sendEmpty(true)
		}
		return p.sendTree(data)
	}

	var sides sync.WaitGroup
	var sendErr error
	sides.Go(func() { f.serve(theirs, o) })
	sides.Go(func() {
		last := &volumepb.Reply{Done: true}
		if sendErr = p.send(conn, merge); sendErr != nil {
			last.Error = sendErr.Error()
		}
		_ = conn.Send(last)
	})

	_, err = conn.Wait(p.receive)
	cancel()
	ours.Close()
	sides.Wait()

	if errors.Is(sendErr, io.ErrClosedPipe) || errors.Is(sendErr, context.Canceled) {
		sendErr = nil
	}
	return p.sent.Load(), cmp.Or(sendErr, err)
}

// mustPass is like pass without faults, after the source has settled.
func (f *copyFixture) mustPass(isLast bool) (sent uint64) {
	f.Helper()
	time.Sleep(tick)
	sent, err := f.pass(passOptions{isLast: isLast})
	f.must(err)
	return sent
}

// cutPower makes the owner's disk lose what has not been synced. With flushesData, it has just written the files' data, but no metadata.
func (f *copyFixture) cutPower(flushesData bool) {
	f.Helper()
	if !f.hasDisks {
		return
	}

	_ = filepath.WalkDir(f.root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && flushesData && entry.Type().IsRegular() {
			file, err := os.Open(path)
			f.must(err, unix.SyncFileRange(int(file.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT), file.Close())
		}
		return err
	})

	const shutdown, withoutFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN
	root, err := os.Open(f.root)
	f.must(err, unix.IoctlSetPointerInt(int(root.Fd()), shutdown, withoutFlush), root.Close())

	// The disk returns as a copy, because another test's mount namespace may keep the dead file system.
	const reboot = `old=$(losetup -nO BACK-FILE "$(findmnt -no SOURCE "$1")"); cp --sparse=always "$old" "$2"
		umount -l "$1"; rm "$old"; mount -o loop,noinit_itable "$2" "$1"`
	if output, err := exec.Command("sh", "-ec", reboot, "sh", f.root, f.TempDir()+"/disk").CombinedOutput(); err != nil {
		f.Fatalf("%v: %s", err, output)
	}
}

// describe returns all that a copy keeps of each entry of a tree, by path.
func (f *copyFixture) describe(top string) map[string]string {
	f.Helper()
	entries, firstNames := map[string]string{}, map[uint64]string{}
	f.must(filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		f.must(err)
		info, err := entry.Info()
		f.must(err)

		name, stat := strings.TrimPrefix(path, top), info.Sys().(*syscall.Stat_t)
		target, _ := os.Readlink(path)
		entries[name] = fmt.Sprintf("%v %d:%d %d %q %s", info.Mode(), fence.InnerID(stat.Uid), fence.InnerID(stat.Gid), stat.Mtim.Nano(), target,
			attributesOf(path))

		if info.Mode().IsRegular() {
			content, err := os.ReadFile(path)
			f.must(err)
			firstNames[stat.Ino] = cmp.Or(firstNames[stat.Ino], name)
			entries[name] += fmt.Sprintf(" %d bytes %.4x, first named %s", len(content), sha256.Sum256(content), firstNames[stat.Ino])
		}
		return nil
	}))
	return entries
}

func attributesOf(path string) (text string) {
	buffer := make([]byte, 4096)
	for _, name := range []string{"user.a", "user.b=c", fence.AccessACL, fence.DefaultACL} {
		size, err := unix.Lgetxattr(path, name, buffer)
		if err != nil {
			continue
		}

		if strings.HasPrefix(name, "system.") {
			fence.MapACL(buffer[:size], fence.InnerID)
		}
		text += fmt.Sprintf("%s=%x ", name, buffer[:size])
	}
	return text
}

// expectCopy ends the test unless a tree equals the source.
func (f *copyFixture) expectCopy(top string) {
	f.Helper()
	got, want := f.describe(top), f.describe(f.source)
	if maps.Equal(got, want) {
		return
	}

	names := maps.Clone(got)
	maps.Copy(names, want)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if got[name] != want[name] {
			f.Errorf("%q:\n got %s\nwant %s", name, got[name], want[name])
		}
	}
	f.FailNow()
}
