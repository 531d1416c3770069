//go:build !linux

package filetree

import "errors"

// OpenHostData fails, because only a Linux machine can be a host.
func OpenHostData(string, string, bool) (*Data, error) { return nil, errors.ErrUnsupported }
