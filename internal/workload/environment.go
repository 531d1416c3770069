package workload

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/internal/secret"
)

// Environment holds an instance's secrets and files. The cluster stores it sealed, and the spec refers to it by digest.
type Environment struct {
	Variables []Variable // sorted by name
	Files     []File     // sorted by path
	Launch    []byte     // settings that Split moved out of a large spec
}

// Variable is one environment variable.
type Variable struct {
	Name  string
	Value secret.Text
}

// File is a file provided to an instance: at Path in a container, or under $COLLOID_FILES for a process.
//
// A container can also get directories. One hides what the image has at its path, and holds the files, links and
// directories whose parent it is.
type File struct {
	Path    string
	Mode    uint16 // permission bits, and ModeDirectory or ModeLink unless it is a regular file
	Content []byte
	Owner   string // USER[:GROUP] inside a container; empty means the workload's user
}

// Types of a File, with the values of stat(2).
const (
	ModeDirectory = 0o040000
	ModeLink      = 0o120000 // a symbolic link, whose Content is the target
)

// Type returns ModeDirectory, ModeLink, or 0 for a regular file.
func (f File) Type() uint16 { return f.Mode &^ 0o777 }

// Limits of an environment. Sizes are in bytes.
const (
	EnvironmentSizeMax      = 12 << 20
	FileSizeMax             = 8 << 20
	VariablesSizeMax        = 127 << 10 // of all secret variables; Linux limits one variable to 128 KiB
	EnvironmentVariablesMax = 256
	EnvironmentFilesMax     = 2048
	FileModeDefault         = 0o444
)

// Record types in an encoded environment.
const (
	environmentVersion  = 1
	environmentVariable = 1 // name, value; each text has a uvarint length
	environmentFile     = 2 // path, mode (2 bytes), content, owner
	environmentLaunch   = 3
)

// IsEmpty reports whether e has no variables or files.
func (e *Environment) IsEmpty() bool { return len(e.Variables)+len(e.Files)+len(e.Launch) == 0 }

// Names describes the variables and files without revealing their contents.
func (e *Environment) Names() []string {
	var names []string
	for _, v := range e.Variables {
		names = append(names, "secret "+v.Name)
	}
	for _, f := range e.Files {
		switch f.Type() {
		case ModeDirectory:
			names = append(names, "directory "+f.Path)
		case ModeLink:
			names = append(names, "link "+f.Path)
		default:
			names = append(names, fmt.Sprintf("file %s mode=%04o, %d bytes", f.Path, f.Mode, len(f.Content)))
		}
	}
	return names
}

// EncodeEnvironment sorts e in place, validates it and returns its canonical encoding.
func EncodeEnvironment(e *Environment) ([]byte, error) {
	slices.SortFunc(e.Variables, func(a, b Variable) int { return cmp.Compare(a.Name, b.Name) })
	slices.SortFunc(e.Files, func(a, b File) int { return cmp.Compare(a.Path, b.Path) })
	if err := e.check(); err != nil {
		return nil, err
	}

	encoded := []byte{environmentVersion}
	for _, v := range e.Variables {
		encoded = appendText(append(encoded, environmentVariable), v.Name)
		encoded = appendText(encoded, v.Value.Reveal())
	}

	for _, f := range e.Files {
		encoded = appendText(append(encoded, environmentFile), f.Path)
		encoded = binary.BigEndian.AppendUint16(encoded, f.Mode)
		encoded = appendText(appendText(encoded, string(f.Content)), f.Owner)
	}

	if len(e.Launch) > 0 {
		encoded = appendText(append(encoded, environmentLaunch), string(e.Launch))
	}
	if len(encoded) > EnvironmentSizeMax {
		return nil, fmt.Errorf("secrets and files take %d bytes with their names, expected at most %d: shorten them, or put large "+
			"files into the image", len(encoded), EnvironmentSizeMax)
	}

	return encoded, nil
}

func (e *Environment) check() error {
	if len(e.Variables) > EnvironmentVariablesMax || len(e.Files) > EnvironmentFilesMax {
		return fmt.Errorf("%d variables and %d files, expected at most %d and %d", len(e.Variables), len(e.Files),
			EnvironmentVariablesMax, EnvironmentFilesMax)
	}

	size := 0
	for i, v := range e.Variables {
		size += len(v.Name) + len(v.Value)
		switch {
		case !validVariable(v.Name) || len(v.Name) > PathLengthMax:
			return fmt.Errorf("invalid variable name %.80q, expected letters, digits and _", v.Name)
		case strings.IndexByte(v.Value.Reveal(), 0) >= 0:
			return fmt.Errorf("secret %s contains a zero byte; pass it as a file", v.Name)
		case size > VariablesSizeMax:
			return fmt.Errorf("secret %s takes the secret variables above %d bytes; pass it as a file", v.Name, VariablesSizeMax)
		case i > 0 && v.Name <= e.Variables[i-1].Name:
			return fmt.Errorf("variable %s is given twice or out of order, expected each once", v.Name)
		}
	}

	for i, f := range e.Files {
		switch {
		case !ValidFilePath(f.Path):
			return fmt.Errorf("invalid file path %.80q, expected a clean absolute path outside /proc, /sys "+
				"and /dev", f.Path)
		case f.Owner != "" && !validUser(f.Owner):
			return fmt.Errorf("file %s has an invalid owner, expected USER or USER:GROUP", f.Path)
		case f.Type() != 0 && f.Type() != ModeDirectory && f.Type() != ModeLink:
			return fmt.Errorf("file %s has mode %o, expected permission bits up to 0777", f.Path, f.Mode)
		case len(f.Content) > FileSizeMax:
			return fmt.Errorf("file %s has %d bytes, expected at most %d", f.Path, len(f.Content), FileSizeMax)
		case i > 0 && f.Path <= e.Files[i-1].Path:
			return fmt.Errorf("file %s is given twice or out of order, expected each once", f.Path)
		case hasParent(e.Files[:i], f.Path):
			return fmt.Errorf("a parent of file %s is also a file, expected a directory", f.Path)
		}
	}

	return nil
}

// hasParent reports whether one of the sorted files is a parent of path, but not a directory.
func hasParent(files []File, path string) bool {
	for end := strings.LastIndexByte(path, '/'); end > 0; end = strings.LastIndexByte(path[:end], '/') {
		at, found := slices.BinarySearchFunc(files, path[:end], func(f File, p string) int { return cmp.Compare(f.Path, p) })
		if found && files[at].Type() != ModeDirectory {
			return true
		}
	}
	return false
}

// ValidFilePath reports whether path is allowed as a File's path.
func ValidFilePath(path string) bool {
	if !validPath(path) || path == "/" {
		return false
	}

	for _, kernel := range []string{"/proc", "/sys", "/dev"} {
		if path == kernel || strings.HasPrefix(path, kernel+"/") {
			return false
		}
	}

	return true
}

// ErrEnvironment is returned for a malformed or non-canonical environment.
var ErrEnvironment = errors.New("workload: environment is not in canonical form")

// DecodeEnvironment is the inverse of EncodeEnvironment. The result does not alias encoded.
func DecodeEnvironment(encoded []byte) (*Environment, error) {
	if len(encoded) > EnvironmentSizeMax || len(encoded) == 0 || encoded[0] != environmentVersion {
		return nil, ErrEnvironment
	}

	e := new(Environment)
	for r := (reader{rest: encoded[1:]}); len(r.rest) > 0; {
		switch r.byte() {
		case environmentLaunch:
			e.Launch = slices.Clone(r.text())
		case environmentVariable:
			e.Variables = append(e.Variables, Variable{string(r.text()), secret.Text(r.text())})
		default:
			e.Files = append(e.Files, File{string(r.text()), r.uint16(), slices.Clone(r.text()), string(r.text())})
		}

		if len(e.Variables) > EnvironmentVariablesMax || len(e.Files) > EnvironmentFilesMax {
			return nil, ErrEnvironment
		}
	}

	if again, err := EncodeEnvironment(e); err != nil || !slices.Equal(again, encoded) {
		return nil, ErrEnvironment
	}

	return e, nil
}
