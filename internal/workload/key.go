package workload

import (
	"fmt"
	"strings"
)

// NameLengthMax is the maximum length of a workload or volume name.
const NameLengthMax = 63

// ValidName reports whether name can name a workload or a volume: 1 to 63 of a-z, 0-9 and -.
func ValidName(name string) bool {
	for _, r := range []byte(name) {
		letter := 'a' <= r && r <= 'z'
		digit := '0' <= r && r <= '9'
		if !letter && !digit && r != '-' {
			return false
		}
	}
	return name != "" && len(name) <= NameLengthMax
}

// ValidKind reports whether kind is a workload kind.
func ValidKind(kind Kind) bool {
	switch kind {
	case KindSpread, KindStateful, KindWasm, KindJob:
		return true
	}
	return false
}

// Key returns the key of a workload, such as "spread.web".
func Key(kind Kind, name string) string { return string(kind) + "." + name }

// SplitKey splits a workload key into kind and name. ok is false for any other key.
func SplitKey(key string) (kind Kind, name string, ok bool) {
	prefix, name, found := strings.Cut(key, ".")
	kind = Kind(prefix)
	return kind, name, found && ValidKind(kind) && ValidName(name)
}

// CheckKey returns an error if s cannot be stored under key. The Stateful flag must be set for stateful keys and no
// others. A wasm key requires a module and a spread key forbids one. CheckKey does not call Validate.
func CheckKey(key string, s *Spec) error {
	kind, _, ok := SplitKey(key)
	if !ok {
		return fmt.Errorf("workload: invalid key %q, expected spread.NAME, stateful.NAME or wasm.NAME "+
			"with 1 to %d of a-z, 0-9 and - in NAME", key, NameLengthMax)
	}
	if p := checkKind(kind, s); p != nil {
		return fmt.Errorf("workload: %s: %s", key, p.text)
	}

	return nil
}

func checkKind(kind Kind, s *Spec) *problem {
	switch {
	case s.Job != (kind == KindJob):
		return &problem{"", 0, "wrong job flag; it must be set if and only if the key starts with job."}
	case kind == KindStateful && !s.Stateful:
		return &problem{"", 0, "specification lacks the stateful flag; a stateful.NAME key requires it"}
	case kind != KindStateful && s.Stateful && !s.Job:
		return &problem{"", 0, "specification has the stateful flag; that requires a stateful.NAME key"}
	case kind == KindWasm && s.Runtime != RuntimeWasm:
		return &problem{runtimeKey(s.Runtime), 0, "not allowed in a wasm workload, expected module URL"}
	case kind == KindSpread && s.Runtime == RuntimeWasm:
		return &problem{"module", 0, "a spread workload does not run modules, expected image or process " +
			"(or a wasm or stateful block)"}
	}

	return nil
}

// runtimeKey returns the configuration key that selects r.
func runtimeKey(r Runtime) string {
	switch r {
	case RuntimeOCI:
		return "image"
	case RuntimeWasm:
		return "module"
	case RuntimeProcess:
		return "process"
	}

	return ""
}
