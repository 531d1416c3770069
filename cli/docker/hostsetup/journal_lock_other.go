//go:build !linux

package hostsetup

import "colloid.net/cli/exit"

func lockFile(string, func()) (unlock func(), err error) { return nil, exit.ErrNotLinux }
