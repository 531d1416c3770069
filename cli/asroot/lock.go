package asroot

import "errors"

// LockKind says whom a [Lock] keeps out, and whether it waits.
type LockKind int

const (
	// Shared keeps out only the exclusive kinds.
	Shared LockKind = iota
	// Exclusive keeps out all others.
	Exclusive
	// ExclusiveIfFree is like Exclusive, but fails with [ErrLocked] instead of waiting.
	ExclusiveIfFree
)

// ErrLocked means that another command has a lock.
var ErrLocked = errors.New("another command has the lock")
