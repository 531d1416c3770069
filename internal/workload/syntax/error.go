package syntax

import (
	"fmt"
	"strings"
)

// ErrorsMax is the maximum number of errors reported for one file.
const ErrorsMax = 10

// Position is a location in a source file. Line and Column start at 1. Column counts characters, not bytes, and a tab
// counts as one. The zero Position is unknown.
type Position struct {
	File         string
	Line, Column int
}

// String returns "file:line:column".
func (p Position) String() string { return fmt.Sprintf("%s:%d:%d", p.File, p.Line, p.Column) }

// Before reports whether p precedes q in the same file.
func (p Position) Before(q Position) bool {
	if p.Line != q.Line {
		return p.Line < q.Line
	}
	return p.Column < q.Column
}

// Error is a parse error at a position.
type Error struct {
	Position
	Text string
}

// Error returns "file:line:column: text" on one line.
func (e *Error) Error() string { return e.Position.String() + ": " + e.Text }

// Errorf returns an Error at the given position. It replaces control characters, because arguments often come from the
// file.
func Errorf(at Position, format string, arguments ...any) *Error {
	return &Error{Position: at, Text: strings.Map(func(r rune) rune {
		switch {
		case r == '\n' || r == '\r' || r == '\t':
			return ' '
		case !printable(r):
			return '\ufffd'
		}
		return r
	}, fmt.Sprintf(format, arguments...))}
}

// Errors lists up to ErrorsMax errors in the order they were found.
type Errors []*Error

// Add appends e unless the list is full; a nil e is ignored.
func (l *Errors) Add(e *Error) {
	if e != nil && len(*l) < ErrorsMax {
		*l = append(*l, e)
	}
}

// Full reports whether further errors would be dropped, so that a reader may stop.
func (l Errors) Full() bool { return len(l) >= ErrorsMax }

// Err returns the list as an error, or nil if it is empty.
func (l Errors) Err() error {
	if len(l) == 0 {
		return nil
	}
	return l
}

// Error returns one line per error.
func (l Errors) Error() string {
	lines := make([]string, len(l))
	for i, e := range l {
		lines[i] = e.Error()
	}
	return strings.Join(lines, "\n")
}

// Unwrap returns the individual errors for errors.Is and errors.As.
func (l Errors) Unwrap() []error {
	all := make([]error, len(l))
	for i, e := range l {
		all[i] = e
	}
	return all
}
