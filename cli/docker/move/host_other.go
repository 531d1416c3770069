//go:build !linux

package move

import "colloid.net/cli/exit"

func lock(string) (unlock func(), err error) { return nil, exit.ErrNotLinux }

func readSockets() sockets { return sockets{} }
