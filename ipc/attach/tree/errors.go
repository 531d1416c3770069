package tree

import "strings"

// EntryError is the failure of a system call for one entry of a tree.
type EntryError struct {
	Operation string // may be empty
	Name      string
	Err       error
}

func (e *EntryError) Error() string {
	return strings.TrimPrefix(e.Operation+" ", " ") + e.Name + ": " + e.Err.Error()
}

func (e *EntryError) Unwrap() error { return e.Err }
