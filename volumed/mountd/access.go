package mountd

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/unixsock"
	"colloid.net/volumed/holder"
)

// viewSuffix ends the name of a view's directory.
const viewSuffix = ".view"

// client is a connection from volumed.
type client struct {
	holder.Conn
	requests chan holder.Request // closed with the connection
	closed   chan struct{}
}

// acceptClients passes the first request of each connection to serve, until the listener is closed.
func acceptClients(listener *net.UnixListener, blockd string, serve func(client, holder.Request) error) {
	for {
		conn, err := listener.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			ratelog.Warn("cannot accept a connection", "error", err)
			time.Sleep(100 * time.Millisecond) // out of descriptors
			continue
		}

		go func() {
			c := client{holder.Conn{UnixConn: conn}, make(chan holder.Request, 1), make(chan struct{})}
			defer c.Close()
			if !c.isVolumed(blockd) {
				return
			}

			go c.receive()
			if err := serve(c, <-c.requests); err != nil {
				c.refuse(err)
			}
		}()
	}
}

// isVolumed reports whether the peer is root or the owner of volumed's state directory, a sibling of blockd's.
func (c client) isVolumed(blockd string) bool {
	peer, err := unixsock.PeerCredentials(c.Conn)
	if err != nil {
		ratelog.Warn("cannot identify a client, so it is refused", "error", err)
		return false
	}
	if peer.UID == 0 {
		return true
	}

	var volumed unix.Stat_t
	return unix.Stat(filepath.Join(blockd, "../volumed"), &volumed) == nil && peer.UID == volumed.Uid
}

// receive reads requests until the client disconnects, or fails to wait for an answer.
func (c client) receive() {
	defer close(c.closed)
	defer close(c.requests)

	for {
		var request holder.Request
		descriptors, err := c.Receive(&request)
		unixsock.Close(descriptors)
		if err != nil || len(c.requests) > 0 {
			return
		}
		c.requests <- request
	}
}

func (c client) refuse(err error) {
	_ = c.Send(holder.Grant{Error: holder.ErrorOf(err)}) // receive notices a broken connection
}

// grantRoot passes the root of a mount.
func (c client) grantRoot(directory string, grant holder.Grant) error {
	root, err := unix.Open(mountPoint(directory), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open the volume's root directory: %w", err)
	}
	defer unix.Close(root)

	return c.Send(grant, root)
}

// access lets volumed read and replace the data of a mounted volume.
type access struct {
	directory string
	holding   holding
	mount     uint64
	users     *users
	busy      sync.Mutex // held for each request but Sync

	// These connect it to the keeper.
	withheld  atomic.Uint64 // see holder.Grant
	isMounted atomic.Bool
	hasErrors atomic.Bool
	hasView   atomic.Bool
	isLive    atomic.Bool // see holder.Grant
	isGuarded atomic.Bool // the same
	verdicts  chan bool   // whether a check has found it clean
	jobs      chan *job
	abandoned chan struct{} // ends the mount
}

// job asks the keeper for a step on behalf of a client that has detached the volume.
type job struct {
	step   string
	result chan stepResult
}

func (a *access) serve(c client, request holder.Request) error {
	if request.Action == holder.Sync {
		return a.provideSync(c)
	}

	a.busy.Lock()
	defer a.busy.Unlock()

	switch request.Action {
	case holder.View:
		return a.providePresent(c)
	case holder.Check:
		return a.provideCheck(c)
	case holder.Reserve:
		return a.provideVolume(c)
	case holder.Detach:
		a.provideDevice(c)
		return nil
	}
	return fmt.Errorf("unknown action %.40q", request.Action)
}

// sync writes the data that is only in the page cache to the device. A file system with errors has written all that it can.
func (a *access) sync() error {
	if !a.isMounted.Load() {
		return holder.ErrNotMounted
	}
	if err := runStep(self("sync", a.directory, "")).err; err != nil && !a.hasErrors.Load() {
		return fmt.Errorf("sync the volume: %w", err)
	}
	return nil
}

func (a *access) grantVolume(c client) error {
	return c.grantRoot(a.directory, holder.Grant{
		Withheld: a.withheld.Load(), Mount: a.mount, IsUnused: a.users.neverUsed(), IsLive: a.isLive.Load(), IsGuarded: a.isGuarded.Load(),
	})
}

func (a *access) provideSync(c client) error {
	if err := a.sync(); err != nil {
		return err
	}
	return a.grantVolume(c)
}

func (a *access) providePresent(c client) error {
	a.hasView.Store(true)
	defer a.hasView.Store(false)

	// A full disk can keep the volume from being mounted. Its device then has all the data.
	if err := a.sync(); err != nil && !errors.Is(err, holder.ErrNotMounted) {
		return err
	}
	return provideView(c, a.directory+viewSuffix, a.holding)
}

// awaitUnused waits for the workloads to stop, and for the live directories to be guarded. It reports false if the client gives
// up first.
func (a *access) awaitUnused(c client) bool {
	for a.users.exist() {
		select {
		case <-c.closed:
			return false
		case <-time.After(50 * time.Millisecond):
		}
	}
	return true
}

func (a *access) provideVolume(c client) error {
	if !a.users.reserve() {
		return errors.New("the volume is being mounted or unmounted: see `colloid volumes`")
	}
	defer a.users.unreserve()

	if !a.awaitUnused(c) {
		return nil
	}
	if err := a.grantVolume(c); err != nil {
		return err
	}

	<-c.closed
	return nil
}

// provideDevice stops the workloads, unmounts the volume, and takes the client's further steps.
func (a *access) provideDevice(c client) {
	a.users.exclude()
	if !a.awaitUnused(c) {
		a.users.unreserve()
		return
	}

	for request, isOpen := (holder.Request{Action: holder.Detach}), true; isOpen; request, isOpen = <-c.requests {
		if request.Action == holder.Release && a.isMounted.Load() {
			a.users.unreserve()
			_ = c.Send(holder.Grant{}) // the connection closes either way
			return
		}
		if err := a.takeStep(c, request.Action); err != nil {
			c.refuse(err)
			if request.Action == holder.Detach {
				break // the kernel may still write to the device, and only the end of the mount stops that
			}
		}
	}

	// The client may have died in the middle of an import, so no workload may use this mount again. blockd finishes or undoes the
	// work before the next one.
	a.abandoned <- struct{}{}
	select {}
}

// deviceSteps has the steps that a client may ask for after a Detach.
var deviceSteps = map[holder.Action]string{
	holder.Detach: "detach", holder.Erase: "format", holder.Check: "check", holder.Repair: "repair", holder.Attach: "mount",
}

func (a *access) takeStep(c client, action holder.Action) error {
	step, exists := deviceSteps[action]
	if !exists || (action != holder.Detach && a.isMounted.Load()) {
		return fmt.Errorf("the action %.40q is out of order", action)
	}

	j := &job{step, make(chan stepResult, 1)}
	a.jobs <- j
	result := <-j.result

	switch {
	case result.err != nil:
		return result.err
	case action == holder.Attach:
		return a.grantVolume(c)
	case action == holder.Check || action == holder.Repair:
		v, err := result.verdict()
		if err != nil {
			return err
		}
		return v.send(c)
	}
	return c.Send(holder.Grant{Mount: a.mount})
}
