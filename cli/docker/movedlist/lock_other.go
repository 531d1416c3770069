//go:build !linux

package movedlist

import "errors"

func lock(string) (unlock func(), err error) {
	return nil, errors.New("only a host has a list of moved projects, and Colloid's hosts run only on Linux")
}
