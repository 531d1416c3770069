//go:build !linux

package edits

import "errors"

func lock(string, lockKind) (unlock func(), err error) {
	return nil, errors.New("only a host sends edits, and Colloid's hosts run only on Linux")
}
