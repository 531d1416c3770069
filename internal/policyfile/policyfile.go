// Package policyfile loads a helper's host policy and fails closed.
//
// A host that never had a policy file uses the defaults, which equal an empty file. Once a file has been seen, an
// invalid or removed one is an error, also after a restart. The helper must then admit nothing new and raise a
// critical alarm, while everything it already admitted continues under the last valid policy.
package policyfile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"colloid.net/internal/audit"
	"colloid.net/internal/background"
	"colloid.net/internal/safepath"
)

// SizeMax is the largest policy file, in bytes.
const SizeMax = 1 << 20

// Hint is the remedy to show with the alarm for File.Err.
const Hint = "Fix that cause on the host. An empty policy file selects the defaults. Running workloads are not affected."

// savedName is the copy of the last valid policy. Its existence records that the host has had a policy file.
const savedName = "policy.last"

// truncationGrace is how long a file must stay empty before it counts. Editors truncate before they write.
const truncationGrace = 500 * time.Millisecond

// Options locate a policy file.
type Options struct {
	Path      string
	Directory string         // the helper's state directory
	Owners    safepath.Users // who may own the file; nil means root and the current user
	Audit     *audit.Log
	SavedName string // of the copy in Directory; set it for a daemon's second policy file

	Writer *background.Writer // if set, files are saved in the background
}

// Save durably replaces a file in o.Directory. With a Writer it returns nil at once, and the Writer retries a failure.
func (o Options) Save(name string, content []byte) error {
	path := filepath.Join(o.Directory, name)
	save := func() error { return safepath.WriteFile(path, content, 0o600) }
	if o.Writer == nil {
		return save()
	}

	o.Writer.Put(path, save)
	return nil
}

// Parser parses the text of a policy file. name is for error messages. Empty text must yield the defaults.
type Parser[P any] func(name string, text []byte) (P, error)

// File tracks one policy file. It is not safe for concurrent use.
type File[P any] struct {
	options      Options
	parse        Parser[P]
	policy       P
	text         []byte
	seen, saved  bool
	err, corrupt error
}

// Open loads the policy. Problems with the file are reported by Err.
func Open[P any](options Options, parse Parser[P]) *File[P] {
	options.SavedName = cmp.Or(options.SavedName, savedName)
	f := &File[P]{options: options, parse: parse, corrupt: options.Audit.Corrupt()}
	text, err := os.ReadFile(filepath.Join(options.Directory, options.SavedName))
	f.seen = !errors.Is(err, fs.ErrNotExist)

	f.text, f.saved = text, f.seen
	f.policy, err = parse(options.Path, text)
	if err != nil {
		f.policy, _ = parse(options.Path, nil)
		f.text = nil
	}

	f.update(Read(options.Path, options.Owners))
	return f
}

// Policy returns the last valid policy, or the defaults if there never was one. Check Err before using it to admit
// anything new.
func (f *File[P]) Policy() P { return f.policy }

// Err returns a one-line error while the file is invalid or removed, or the helper's audit journal is corrupt.
func (f *File[P]) Err() error {
	if f.err == nil && f.corrupt != nil {
		return fmt.Errorf("the audit journal is corrupt, so this host admits nothing new until you verify it and run `colloid cluster audit seal`: %w",
			f.corrupt)
	}
	return f.err
}

// Default reports whether this host has never had a policy file.
func (f *File[P]) Default() bool { return !f.seen }

// Refresh reads the file again and reports whether Policy, Err or Default changed.
func (f *File[P]) Refresh() (changed bool) {
	corrupt := f.options.Audit.Corrupt()
	changed, f.corrupt = (corrupt == nil) != (f.corrupt == nil), corrupt
	text, err := Read(f.options.Path, f.options.Owners)
	if err == nil && len(text) == 0 {
		if info, err := os.Stat(f.options.Path); err != nil || time.Since(info.ModTime()).Abs() < truncationGrace {
			return changed
		}
	}

	return f.update(text, err) || changed
}

func (f *File[P]) update(text []byte, err error) (changed bool) {
	if err != nil {
		if _, absent := os.Lstat(f.options.Path); errors.Is(absent, fs.ErrNotExist) {
			if !f.seen {
				return false
			}
			err = fmt.Errorf("%s was removed", f.options.Path)
		}
	} else if !bytes.Equal(text, f.text) {
		var policy P
		policy, err = f.parse(f.options.Path, text)
		if err == nil {
			f.policy, f.text, f.saved, changed = policy, text, false, true
		}
	}

	if err != nil {
		err = errors.New("the policy file is unusable, so this host admits nothing new: " +
			strings.ReplaceAll(err.Error(), "\n", "; "))
	}

	changed = changed || !f.seen || fmt.Sprint(err) != fmt.Sprint(f.err)
	f.seen, f.err = true, err
	if _, lost := os.Lstat(filepath.Join(f.options.Directory, f.options.SavedName)); !f.saved || lost != nil {
		failure := f.options.Save(f.options.SavedName, f.text)
		f.saved = failure == nil
		if !f.saved && changed {
			slog.Warn("cannot save a copy of the policy", "error", failure)
		}
	}

	if changed && err != nil {
		slog.Error("policy rejected", "error", err)
		f.options.Audit.Record(audit.Source{}, "policy "+f.options.Path, err.Error())
	} else if changed {
		f.options.Audit.Record(audit.Source{}, "policy "+f.options.Path, "loaded")
	}

	return changed
}

// Read returns the text of a policy file, provided that only owners can change it. A nil owners means root and the
// current user.
func Read(path string, owners safepath.Users) ([]byte, error) {
	if owners == nil {
		owners = safepath.Own()
	}

	file, _, err := owners.OpenFile(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	text, err := io.ReadAll(io.LimitReader(file, SizeMax+1))
	if len(text) > SizeMax {
		return nil, fmt.Errorf("%s is larger than %d bytes", path, SizeMax)
	}

	return text, err
}
