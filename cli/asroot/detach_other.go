//go:build !linux

package asroot

import "os/exec"

func detach(*exec.Cmd) {}
