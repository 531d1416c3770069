//go:build !linux

package move

import (
	"os/exec"

	"colloid.net/cli/exit"
)

func detach(*exec.Cmd) {}

func isDenied(string) bool { return false }

func lock(string) (unlock func(), err error) { return nil, exit.ErrNotLinux }

func readSockets() sockets { return sockets{} }
