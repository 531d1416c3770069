//go:build !linux

package safepath

import (
	"errors"
	"os"
)

// OpenFile fails, because only a Linux host has policy files to trust.
func (u Users) OpenFile(string) (*os.File, string, error) { return nil, "", errors.ErrUnsupported }
