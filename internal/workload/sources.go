package workload

import (
	"strconv"

	"colloid.net/internal/workload/syntax"
)

// Origin identifies where the content of a Source comes from.
type Origin string

// Origins.
const (
	FromFile      Origin = "file"
	FromDirectory Origin = "directory"
	FromVariable  Origin = "env"
	FromLiteral   Origin = "literal"
)

// Source is a secret or file whose content the caller must fetch, because this package does no I/O.
type Source struct {
	Name   string // variable name; empty for a file
	Path   string // destination path; empty for a variable
	Mode   uint16 // file mode
	Owner  string // file owner; see File
	Origin Origin
	From   string // name of the file or variable, or the content itself
	Line   int
}

const secretUsage = "NAME from file FILE|env VARIABLE|literal VALUE"

func readSecret(r *blockReader, s *syntax.Statement) {
	name := s.Arguments[0]
	if !validVariable(name.Text) {
		r.expected(name, "the name of a variable: letters, digits and _")
		return
	}

	source := Source{Name: name.Text, Line: s.Position.Line}
	if !r.origin(s, &source, secretUsage, FromFile, FromVariable, FromLiteral) {
		return
	}

	for _, other := range r.sources {
		if other.Name == source.Name {
			r.fail(name.Position, "secret %s is given twice (first on line %d); remove one", name.Text, other.Line)
			return
		}
	}

	r.sources = append(r.sources, source)
}

// modeUnset marks a file without mode= until the runtime, which decides the default, is known.
const modeUnset = 0xffff

const fileUsage = "/PATH from file FILE|literal TEXT|directory DIRECTORY [mode=0444] [owner=USER[:GROUP]]"

func readFile(r *blockReader, s *syntax.Statement) {
	place := s.Arguments[0]
	if !ValidFilePath(place.Text) {
		r.expected(place, "a clean absolute path outside /proc, /sys and /dev")
		return
	}

	source := Source{Path: place.Text, Mode: modeUnset, Line: s.Position.Line}
	r.options(s.Arguments[4:], "mode= with octal permission bits, as in mode=0440, or owner=USER[:GROUP]",
		func(name string, value syntax.Word) bool {
			if name == "owner" {
				source.Owner = value.Text
				return validUser(value.Text)
			}
			mode, err := strconv.ParseUint(value.Text, 8, 9)
			source.Mode = uint16(mode)
			return name == "mode" && err == nil
		})
	if !r.origin(s, &source, fileUsage, FromFile, FromLiteral, FromDirectory) {
		return
	}
	if source.Origin == FromDirectory && len(s.Arguments) > 4 {
		r.fail(s.Arguments[4].Position, "a directory keeps its own modes and owners; remove the options")
	}

	for _, other := range r.sources {
		if other.Path == source.Path {
			r.fail(place.Position, "file %s is given twice (first on line %d); remove one", place.Text, other.Line)
			return
		}
	}

	r.sources = append(r.sources, source)
}

// origin parses "from KIND VALUE" after the name.
func (r *blockReader) origin(s *syntax.Statement, source *Source, usage string, kinds ...Origin) bool {
	if from := s.Arguments[1]; from.Text != "from" {
		r.expected(from, usage)
		return false
	}

	for _, kind := range kinds {
		if s.Arguments[2].Text == string(kind) {
			source.Origin, source.From = kind, s.Arguments[3].Text
			if source.From == "" && kind != FromLiteral {
				r.fail(s.Arguments[3].Position, "from %s has an empty name, expected %s %s", kind, s.Name, usage)
				return false
			}
			return true
		}
	}

	r.expected(s.Arguments[2], usage)
	return false
}

// checkSources checks secrets and files for conflicts with the rest of the block.
func (r *blockReader) checkSources() {
	if len(r.sources) == 0 {
		return
	}
	if at, given := r.first["env_digest"]; given {
		r.fail(at, "env_digest conflicts with secret and file, expected only one: the digest is computed from them")
	}

	for i, source := range r.sources {
		if source.Mode == modeUnset {
			r.sources[i].Mode = FileModeDefault
			if r.spec.Runtime == RuntimeProcess {
				r.sources[i].Mode = 0o400 // other users of the host can reach a process's files
			}
		}

		if source.Path != "" && r.spec.Runtime == RuntimeWasm {
			r.fail(r.first["file"], "modules cannot be given files, expected secret or volume")
		} else if source.Owner != "" && r.spec.Runtime == RuntimeProcess {
			r.fail(r.first["file"], "owner= applies only to containers; a process always owns its files")
		} else if source.Origin == FromDirectory && r.spec.Runtime == RuntimeProcess {
			r.fail(r.first["file"], "only a container can be given a directory, expected single files")
		}

		for _, v := range r.env {
			if source.Name != "" && v.name == source.Name {
				r.fail(v.at, "variable %s is also defined as a secret (line %d); remove one of them", v.name, source.Line)
			}
		}
	}
}
