package mountd

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/unixsock"
	"colloid.net/volumed/holder"
)

// access lets volumed export and import the files of a mounted volume, one request at a time.
type access struct {
	directory, blockd string
	users             *users
	busy              sync.Mutex

	// These connect it to the keeper.
	used     atomic.Int64  // bytes in the file system
	withheld atomic.Uint64 // see holder.Grant
	hasView  atomic.Bool
	verdicts chan bool // whether a check has found it clean
	repairs  chan *repairJob
	failures chan error // end the mount
}

func (a *access) accept(listener *net.UnixListener) {
	for {
		conn, err := listener.AcceptUnix()
		if err != nil {
			return
		}
		go a.serve(holder.Conn{UnixConn: conn})
	}
}

// fromVolumed reports whether the peer is root or the owner of volumed's state directory, a sibling of blockd's.
func (a *access) fromVolumed(conn holder.Conn) bool {
	var volumed unix.Stat_t
	peer, err := unixsock.PeerCredentials(conn)
	if err != nil {
		return false
	}
	if peer.UID == 0 {
		return true
	}

	return unix.Stat(filepath.Join(a.blockd, "../volumed"), &volumed) == nil && peer.UID == volumed.Uid
}

func (a *access) serve(conn holder.Conn) {
	defer conn.Close()

	if !a.fromVolumed(conn) {
		return
	}

	var request holder.Request
	if descriptors, err := conn.Receive(&request); err != nil || len(descriptors) > 0 {
		return
	}

	if request.Count {
		_ = conn.Send(holder.Grant{Writes: a.countWrites()}) // the connection closes either way
		return
	}

	closed := make(chan struct{})
	go func() {
		_ = conn.Skip()
		close(closed)
	}()

	a.busy.Lock()
	defer a.busy.Unlock()

	var err error
	switch {
	case request.Check && request.Stop:
		err = a.provideRepair(conn, closed, request)
	case request.Check:
		err = a.provideCheck(conn, closed)
	case request.Stop:
		err = a.provideVolume(conn, closed)
	default:
		err = a.provideView(conn, closed)
	}

	if err != nil {
		refuse(conn, err)
	}
}

func refuse(conn holder.Conn, err error) {
	_ = conn.Send(holder.Grant{Problem: holder.Describe(err)}) // the connection closes either way
}

// awaitUnused waits for the workloads to stop. It reports false if the client gives up first.
func (a *access) awaitUnused(closed chan struct{}) bool {
	for a.users.count() > 0 {
		select {
		case <-closed:
			return false
		case <-time.After(50 * time.Millisecond):
		}
	}
	return true
}

// grant passes the root of a mount, and waits until the client is done with it.
func (a *access) grant(conn holder.Conn, directory string, closed chan struct{}, versions ...int) error {
	root, err := unix.Open(mountPoint(directory), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}

	err = conn.Send(holder.Grant{Withheld: a.withheld.Load()}, append([]int{root}, versions...)...)
	unix.Close(root)
	if err == nil {
		<-closed
	}

	return err
}

func (a *access) provideVolume(conn holder.Conn, closed chan struct{}) error {
	if !a.users.reserve() {
		return errors.New("the volume is being mounted or unmounted: see `colloid volumes`")
	}
	defer a.users.unreserve()

	if !a.awaitUnused(closed) {
		return nil
	}

	err := a.grant(conn, a.directory, closed)

	// volumed may have died in the middle of a restore. The workloads must not start on a mixture.
	for {
		result := runStep(self("finish", a.directory, ""))
		if result.err == nil {
			return err
		}
		if result.isDamaged { // only a repair helps, which this request would block
			a.failures <- result.err
			select {} // the volume stays reserved until the holder has exited
		}
		time.Sleep(time.Second)
	}
}

// provideView runs a second holder, which prints a line once it has mounted the view, and exits when its input closes.
func (a *access) provideView(conn holder.Conn, closed chan struct{}) error {
	a.hasView.Store(true)
	defer a.hasView.Store(false)

	directory := a.directory + holder.ViewSuffix
	if err := os.MkdirAll(mountPoint(directory), 0o700); err != nil {
		return err
	}

	// The view shows the device, which lacks the writes that are only in the page cache.
	if output, err := self("sync", a.directory, "").CombinedOutput(); err != nil {
		return errors.New("sync the volume: " + strings.TrimSpace(string(output)))
	}

	command := self("hold", directory, a.blockd)
	var complaint bytes.Buffer
	command.Stderr = &complaint
	input, inputErr := command.StdinPipe()

	output, outputErr := command.StdoutPipe()
	if err := cmp.Or(inputErr, outputErr); err != nil {
		return err
	}
	if err := command.Start(); err != nil {
		return err
	}

	_, err := bufio.NewReader(output).ReadString('\n')
	if err == nil {
		versions := a.askVersions()
		err = a.grant(conn, directory, closed, versions...)
		unixsock.Close(versions)
	}

	input.Close()
	if command.Wait() != nil && err == io.EOF {
		return errors.New("mount a copy of the volume: " + strings.TrimSpace(complaint.String()))
	}

	return err
}

// askVersions returns the descriptor of the holder.Versions of the view, or none. The view must be mounted, so that they
// account for the replay of its journal.
func (a *access) askVersions() []int {
	_, descriptors := a.ask(holder.Report{WantsVersions: true}) // without them, a snapshot reads everything
	return descriptors
}

// countWrites returns zero after a failure.
func (a *access) countWrites() holder.Writes {
	if self("sync", a.directory, "").Run() != nil {
		return holder.Writes{}
	}

	answer, descriptors := a.ask(holder.Report{WantsWrites: true})
	unixsock.Close(descriptors)
	return answer.Writes
}

// ask sends blockd a question about the volume. The answer is empty after a failure.
func (a *access) ask(question holder.Report) (answer holder.Order, descriptors []int) {
	conn, err := holder.Dial(a.blockd)
	if err != nil {
		return answer, nil
	}
	defer conn.Close()

	// Receive fails too if one of these does.
	question.Group = filepath.Base(a.directory)
	_ = conn.SetReadDeadline(time.Now().Add(10 * time.Second))
	_ = conn.Send(question)

	descriptors, _ = conn.Receive(&answer)
	return answer, descriptors
}
