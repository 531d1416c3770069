package store

import (
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"go.podman.io/storage/pkg/reexec"
	"golang.org/x/sys/unix"

	"colloid.net/internal/service"
	"colloid.net/ipc/packet"
)

// Argument is the runnerd subcommand that runs Main. The directory and idle timeout follow it. Descriptor 3 is the
// socket to runnerd.
const Argument = "images"

// socketDescriptor is the first inherited descriptor.
const socketDescriptor = 3

// capabilitiesKept are the capabilities that the store retains.
var capabilitiesKept = []uint{
	unix.CAP_SYS_ADMIN,    // mount overlays, map ids of mounts, mark directories as opaque (trusted.overlay)
	unix.CAP_SYS_CHROOT,   // chroot into the layer while unpacking
	unix.CAP_CHOWN,        // files of an image belong to many users
	unix.CAP_DAC_OVERRIDE, // unpack and remove files regardless of their mode
	unix.CAP_FOWNER,       // set modes and times
	unix.CAP_FSETID,       // preserve setuid bits
	unix.CAP_SETFCAP,      // preserve file capabilities
	unix.CAP_MKNOD,        // create whiteouts (device 0/0) on older kernels
	unix.CAP_SETUID,       // write the id map of a user namespace
	unix.CAP_SETGID,       // write its GID map
}

// Reexec runs the storage library's subprocess if this process was started as one, and reports whether it did. Call it
// first in main.
func Reexec() bool { return reexec.Init() }

// Main implements `runnerd images DIRECTORY IDLE`.
func Main(arguments []string) int {
	slog.SetDefault(service.NewLogger("runnerd-images", os.Stderr))
	if len(arguments) != 2 {
		slog.Error("this is an internal command started by runnerd")
		return 2
	}

	idle, err := time.ParseDuration(arguments[1])
	if err == nil {
		err = run(arguments[0], idle)
	}
	if err != nil {
		slog.Error("exiting", "error", err)
		return 1
	}

	return 0
}

func run(directory string, idle time.Duration) error {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	signal.Ignore(syscall.SIGINT) // exit only when runnerd disconnects
	conn, err := packet.Open(os.NewFile(socketDescriptor, "runnerd"))
	if err != nil {
		return err
	}
	defer conn.Close()

	if err := dropRights(); err != nil {
		return err
	}

	unix.Umask(0o022)
	s, err := Open(directory)
	if err != nil {
		// Report the error in reply to the first request, so that runnerd learns the cause.
		var request Request
		if _, receiveErr := conn.Receive(&request); receiveErr == nil {
			_ = conn.Send(Reply{ID: request.ID, Done: true, Error: shorten("image store: " + err.Error())}, nil)
		}
		return err
	}
	defer s.Close()

	return s.Serve(conn, idle)
}

// dropRights drops all but capabilitiesKept and sets no_new_privs.
func dropRights() error {
	if _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0, 0); errno != 0 {
		return fmt.Errorf("set no_new_privs: %w", errno)
	}

	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var have, keep [2]unix.CapUserData
	if err := unix.Capget(&header, &have[0]); err != nil {
		return fmt.Errorf("read capabilities: %w", err)
	}

	for _, number := range capabilitiesKept {
		bit := have[number/32].Permitted & (1 << (number % 32)) // requesting a capability that is not permitted would fail
		keep[number/32].Permitted |= bit
		keep[number/32].Effective |= bit
	}

	return setCapabilities(&header, &keep)
}
