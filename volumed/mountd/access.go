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

	closed := make(chan struct{})
	go func() {
		_ = conn.Skip()
		close(closed)
	}()

	a.busy.Lock()
	defer a.busy.Unlock()

	provide := a.provideView
	if request.Stop {
		provide = a.provideVolume
	}
	if err := provide(conn, closed); err != nil {
		_ = conn.Send(holder.Grant{Problem: holder.Describe(err)}) // the connection closes either way
	}
}

// grant passes the root of a mount, and waits until the client is done with it.
func grant(conn holder.Conn, directory string, closed chan struct{}) error {
	root, err := unix.Open(mountPoint(directory), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}

	err = conn.Send(holder.Grant{}, root)
	unix.Close(root)
	if err == nil {
		<-closed
	}

	return err
}

func (a *access) provideVolume(conn holder.Conn, closed chan struct{}) error {
	if !a.users.reserve() {
		return errors.New("the volume is being mounted or unmounted; try again")
	}
	defer a.users.unreserve()

	for a.users.count() > 0 {
		select {
		case <-closed:
			return nil
		case <-time.After(50 * time.Millisecond):
		}
	}

	err := grant(conn, a.directory, closed)

	// volumed may have died in the middle of a restore. The workloads must not start on a mixture.
	for self("finish", a.directory, "").Run() != nil {
		time.Sleep(time.Second)
	}

	return err
}

// provideView runs a second holder, which prints a line once it has mounted the view, and exits when its input closes.
func (a *access) provideView(conn holder.Conn, closed chan struct{}) error {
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
		err = grant(conn, directory, closed)
	}

	input.Close()
	if command.Wait() != nil && err == io.EOF {
		return errors.New("mount a copy of the volume: " + strings.TrimSpace(complaint.String()))
	}

	return err
}
