//go:build !linux

package security

import "colloid.net/cli/exit"

func findJournals(string, []string) (journals, error) { return nil, exit.ErrNotLinux }
