package blockd

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/fuse"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/holder"
)

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// slowFile is a file whose reads wait until release is closed.
type slowFile struct {
	store.File
	began, release chan struct{}
}

func (f slowFile) Read(p []byte, offset int64) error {
	f.began <- struct{}{}
	<-f.release
	return f.File.Read(p, offset)
}

func TestCommitsAndReadsDoNotWaitForSlowReads(t *testing.T) {
	const readers = 16
	opened, err := openFiles(t.TempDir(), os.O_RDWR|os.O_CREATE)
	mustSucceed(t, err)
	defer opened.close()

	files := opened.store()
	image := slowFile{files.Image, make(chan struct{}, 2*readers), make(chan struct{})}
	files.Image = image
	state := store.State{Index: 1, Term: 1, Size: 2 * extentSize, Members: []store.Member{{Replica: 1, Voter: true}}}
	mustSucceed(t, store.Create(files, store.Identity{Replica: 1, LogSize: logSize, ExtentSize: extentSize}, state))

	v := &volume{}
	v.changed.L = &v.mutex
	v.replica, err = replica.Open(replica.Config{Files: files, Now: now, Send: v.send, Background: v.inBackground})
	mustSucceed(t, err)
	defer v.background.Wait()

	m := &mount{volume: v, report: holder.Report{Mount: 1}, stage: make([]byte, replica.StageSize(logSize))}
	m.begin()
	device := historyDevice{m}
	commit := func() {
		mustSucceed(t, device.Write(make([]byte, 4096), 0))
		mustSucceed(t, device.Flush())
	}
	commit()

	timeout := time.AfterFunc(20*time.Second, func() { close(image.release) })
	var reads sync.WaitGroup
	defer reads.Wait()
	for range readers {
		reads.Go(func() { device.Read(make([]byte, 4096), 4096) })
		<-image.began
	}

	commit()
	if !timeout.Stop() {
		t.Fatal("a request has waited for the disk on behalf of another")
	}
	close(image.release)
}

func TestOnlyAFlushWithWorkToDoNeedsAMajority(t *testing.T) {
	for name, isResumed := range map[string]bool{"a new mount": false, "the mount of an earlier process": true} {
		opened, err := openFiles(t.TempDir(), os.O_RDWR|os.O_CREATE)
		mustSucceed(t, err)
		defer opened.close()

		state := store.State{Index: 1, Term: 1, Members: []store.Member{{Replica: 1, Voter: true}, {Replica: 2, Voter: true}}}
		mustSucceed(t, store.Create(opened.store(), store.Identity{Replica: 1, LogSize: logSize, ExtentSize: extentSize}, state))

		synctest.Test(t, func(t *testing.T) {
			v := &volume{}
			v.changed.L = &v.mutex
			config := replica.Config{Files: opened.store(), Now: now, Send: v.send, Background: v.inBackground}
			v.replica, err = replica.Open(config)
			mustSucceed(t, err)

			m := &mount{volume: v, report: holder.Report{Mount: 1}, stage: make([]byte, replica.StageSize(logSize))}
			if isResumed {
				m.stage[3] = 1 // in the count of its batches
			}
			m.begin()

			result := make(chan error, 1)
			go func() { result <- m.Flush() }()
			synctest.Wait()
			v.do(func() { m.aborted = true })

			if hasWaited := <-result != nil; hasWaited != isResumed {
				t.Errorf("%s: the flush has waited: %v", name, hasWaited)
			}
		})
	}
}

// fileDevice implements fuse.Device.
type fileDevice struct{ file }

func (fileDevice) Flush() error           { return nil }
func (d fileDevice) Size() (int64, error) { return d.Seek(0, io.SeekEnd) }

const serverDirectory = "COLLOID_TEST_SERVER_DIRECTORY"

// serveOwnMount mounts a file system whose device this process serves, and prints the number of the FUSE connection.
func serveOwnMount(t *testing.T) {
	mustSucceed(t, holder.PinMounts())
	mustSucceed(t, exec.Command("sh", "-ec", "mkdir live; touch device; /sbin/mkfs.ext4 -q image 16M").Run())
	image, err := os.OpenFile("image", os.O_RDWR, 0)
	mustSucceed(t, err)

	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	mustSucceed(t, err)
	mustSucceed(t, unix.Mount("test", "device", "fuse", 0, fmt.Sprintf("fd=%d,rootmode=100000,user_id=0,group_id=0", fd)))
	go fuse.Serve(os.NewFile(uintptr(fd), "fuse"), make([]byte, fuse.MemorySize), fileDevice{file{image}})

	number, err := exec.Command("sh", "-ec", "stat -c %d device; mount -o loop device live; touch live/file").Output()
	mustSucceed(t, err)
	os.Stdout.Write(number)
	io.Copy(io.Discard, os.Stdin)
}

func TestAServerThatIsLastInItsMountNamespaceCanBeKilled(t *testing.T) {
	if directory := os.Getenv(serverDirectory); directory != "" {
		t.Chdir(directory)
		serveOwnMount(t)
		return
	}

	testenv.Full(t)
	testenv.Needs(t, testenv.BlockDevices)
	directory := t.TempDir()
	server := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$")
	server.Env = append(os.Environ(), serverDirectory+"="+directory)
	server.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	_, inputErr := server.StdinPipe()
	output, outputErr := server.StdoutPipe()
	mustSucceed(t, errors.Join(inputErr, outputErr))
	mustSucceed(t, server.Start())

	var device uint64
	_, err := fmt.Fscan(bufio.NewReader(output), &device)
	server.Process.Kill()

	rescue := time.AfterFunc(10*time.Second, func() {
		script := fmt.Sprintf("mount -t fusectl none %s; echo 1 >%[1]s/%d/abort", filepath.Join(directory, "live"), unix.Minor(device))
		exec.Command("unshare", "--mount", "sh", "-ec", script).Run()
	})

	server.Wait()
	if !rescue.Stop() {
		t.Error("the process exited only after its connection was aborted")
	}
	mustSucceed(t, err)
}

func TestOnlyAnUnfinishedHandoverDelaysAMount(t *testing.T) {
	const triedIn = 7
	for term, mayMount := range map[uint64]bool{triedIn: false, triedIn + 2: true} {
		v := &volume{daemon: &Daemon{}}
		v.room.isKnown = true
		v.mounts = mountHistory{transferred: time.Now(), transferTerm: triedIn}

		status := &replica.Status{Leading: true, Term: term, State: store.State{Formatted: true, Size: 1 << 30}}
		v.driveMount(&blockpb.Desired{Mount: true}, status)
		if asked := !v.mounts.requested.IsZero(); asked != mayMount {
			t.Errorf("the leader of term %d asks for a holder after a handover in term %d: %t, want %t", term, triedIn, asked, mayMount)
		}
	}
}

// After a boot, blockd may ask for a holder before mountd has connected. On a full disk no mount follows to clear that problem.
func TestMountdIsNotBlamedOnceItHasConnected(t *testing.T) {
	v := &volume{daemon: &Daemon{}}
	v.requestHolder()
	if v.mounts.problem == nil {
		t.Fatal("the volume has no problem without mountd")
	}

	v.daemon.mountd.Store(&mountdLink{conn: holder.Conn{UnixConn: &net.UnixConn{}}})
	v.mounts.requested = time.Time{}
	v.requestHolder()
	if v.mounts.problem != nil {
		t.Errorf("with mountd, the problem is %q", v.mounts.problem)
	}
}
