package launcher

import (
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Confinement restricts a child's privileges. The zero value changes nothing.
type Confinement struct {
	// Identity is the user to become; nil keeps the launcher's.
	Identity *Identity
	// Bounded empties the bounding set except for Capabilities. The child then has exactly those, as root or not.
	Bounded      bool
	Capabilities []uintptr
	// NoNewPrivileges sets no_new_privs, which disables setuid bits and file capabilities for the child and its
	// descendants.
	NoNewPrivileges bool
}

// start starts a confined command. The bounding set and no_new_privs are per thread, so it forks from a locked thread
// that is then discarded.
func (c Confinement) start(command *exec.Cmd) error {
	if c.Identity != nil {
		credential := &syscall.Credential{Uid: c.Identity.User, Gid: c.Identity.Group}
		if c.Identity.SocketGroup != 0 {
			credential.Groups = []uint32{c.Identity.SocketGroup}
		}

		command.SysProcAttr.Credential = credential
		for _, capability := range c.Capabilities {
			// Requesting an unavailable capability would fail the start. The helper reports any that it lacks.
			if held, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, capability, 0, 0, 0); held == 1 {
				command.SysProcAttr.AmbientCaps = append(command.SysProcAttr.AmbientCaps, capability)
			}
		}
	}

	if !c.Bounded && !c.NoNewPrivileges {
		return command.Start()
	}

	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if err := c.confineThread(); err != nil {
			result <- err
			return
		}
		result <- command.Start()
	}()

	return <-result
}

func (c Confinement) confineThread() error {
	if c.Bounded {
		if err := dropBoundingSet(c.Capabilities); err != nil {
			return err
		}
	}

	if !c.NoNewPrivileges {
		return nil
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}

	return nil
}

// capabilitiesMax is above any capability number the kernel can have: sets are 64 bits wide.
const capabilitiesMax = 64

func dropBoundingSet(keep []uintptr) error {
	kept := uint64(0)
	for _, k := range keep {
		kept |= 1 << k
	}

	for number := range uintptr(capabilitiesMax) {
		present, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, number, 0, 0, 0)
		if errors.Is(err, unix.EINVAL) {
			return nil // one past the last capability of this kernel
		}
		if err != nil {
			return fmt.Errorf("read capability %d of the bounding set: %w", number, err)
		}
		if present == 0 || kept&(1<<number) != 0 {
			continue
		}

		if err := unix.Prctl(unix.PR_CAPBSET_DROP, number, 0, 0, 0); err != nil {
			return fmt.Errorf("drop capability %d: %w", number, err)
		}
	}

	return nil
}
