// Package record implements the format of runnerd's state files and shim configuration: lines with a name and a quoted
// value. Names may repeat, and values keep their order.
//
// Files are replaced atomically. Save also syncs them to disk; Keep does not.
package record

import (
	"errors"
	"io"
	"os"
	"strconv"
	"strings"

	"colloid.net/internal/safepath"
)

// SizeMax is the maximum size of a record in bytes. It allows for a sandbox's files and variables.
const SizeMax = 64 << 20

// Record maps names to their values.
type Record map[string][]string

// Add appends one value.
func (r Record) Add(name, value string) { r[name] = append(r[name], value) }

// Set replaces the values of a name by one.
func (r Record) Set(name, value string) { r[name] = []string{value} }

// Get returns the first value of name, or "".
func (r Record) Get(name string) string {
	if values := r[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}

// Int returns the first value of name as a number, or 0 if it is missing or invalid.
func (r Record) Int(name string) int64 {
	n, _ := strconv.ParseInt(r.Get(name), 10, 64)
	return n
}

// Uint is like Int for unsigned numbers.
func (r Record) Uint(name string) uint64 {
	n, _ := strconv.ParseUint(r.Get(name), 10, 64)
	return n
}

// SetInt stores a number.
func (r Record) SetInt(name string, n int64) { r.Set(name, strconv.FormatInt(n, 10)) }

// SetUint stores an unsigned number.
func (r Record) SetUint(name string, n uint64) { r.Set(name, strconv.FormatUint(n, 10)) }

// Encode returns the text form, sorted by name.
func (r Record) Encode() []byte {
	names := make([]string, 0, len(r))
	for name := range r {
		names = append(names, name)
	}

	sortStrings(names)
	var text []byte
	for _, name := range names {
		for _, value := range r[name] {
			text = append(text, name...)
			text = append(text, ' ')
			text = appendQuoted(text, value)
			text = append(text, '\n')
		}
	}

	return text
}

// appendQuoted is strconv.AppendQuote, but copies printable ASCII in bulk: a value can be megabytes of base64.
func appendQuoted(text []byte, value string) []byte {
	plain := func(c byte) bool {
		printable := ' ' <= c && c <= '~'
		return printable && c != '"' && c != '\\'
	}

	text = append(text, '"')
	for value != "" {
		n, verbatim := 1, plain(value[0])
		for n < len(value) && plain(value[n]) == verbatim {
			n++
		}

		run := value[:n]
		if !verbatim {
			run = strconv.Quote(run)
			run = run[1 : len(run)-1]
		}

		text, value = append(text, run...), value[n:]
	}

	return append(text, '"')
}

// sortStrings is an insertion sort: records have a dozen names, and the shim stays small.
func sortStrings(list []string) {
	for i := 1; i < len(list); i++ {
		for j := i; j > 0 && list[j] < list[j-1]; j-- {
			list[j], list[j-1] = list[j-1], list[j]
		}
	}
}

// Errors of Parse.
var (
	ErrSize = errors.New("record: longer than 64 MiB")
	ErrForm = errors.New("record: line is not a name and a quoted value")
)

// Parse reads the text form.
func Parse(text []byte) (Record, error) {
	if len(text) > SizeMax {
		return nil, ErrSize
	}

	r := Record{}
	for rest := string(text); rest != ""; {
		line, next, whole := strings.Cut(rest, "\n")
		name, quoted, found := strings.Cut(line, " ")
		value, err := strconv.Unquote(quoted)
		hasName := found && name != ""

		hasValue := err == nil && quoted[0] == '"' // Unquote also accepts other quotes
		if !whole || !hasName || !hasValue {
			return nil, ErrForm
		}

		r.Add(name, value)
		rest = next
	}

	return r, nil
}

// Read reads and parses a record of at most SizeMax bytes.
func Read(from io.Reader) (Record, error) {
	text, err := io.ReadAll(io.LimitReader(from, SizeMax+1))
	if err != nil {
		return nil, err
	}
	return Parse(text)
}

// Load reads a file. It follows no symbolic link in the last component.
func Load(path string) (Record, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|noFollow, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return Read(file)
}

// Save replaces a file durably.
func Save(path string, r Record) error { return safepath.WriteFile(path, r.Encode(), 0o600) }

// Keep replaces a file atomically without syncing, for data that is meaningless after a reboot. After a host crash the
// file may be stale, empty or truncated, and readers must treat it as absent.
func Keep(path string, r Record) error { return safepath.WriteFileUnsynced(path, r.Encode(), 0o600) }
