package wasm

import (
	"fmt"
	"slices"
	"strings"
)

// Module is a validated module, rewritten and ready to compile.
type Module struct {
	Binary    []byte
	Style     Style
	Imports   []string // "module.name"
	hasKV     bool
	hasMemory bool
}

// importsFunction reports whether the module imports a function of this name.
func (m *Module) importsFunction(module, name string) bool {
	return slices.Contains(m.Imports, module+"."+name)
}

// importsFrom reports whether the module has any import from the named module.
func (m *Module) importsFrom(module string) bool {
	return slices.ContainsFunc(m.Imports, func(i string) bool { return strings.HasPrefix(i, module+".") })
}

// Style is how a module is used.
type Style uint8

// Module styles: a library that waits for invocations, or a service that runs _start.
const (
	StyleFunctions Style = 1
	StyleService   Style = 2
)

// Well-known import and export names.
const (
	startExport      = "_start"
	initializeExport = "_initialize"
	invokeExport     = "colloid_invoke"
	wasiModule       = "wasi_snapshot_preview1"
	hostModule       = "colloid"
	fuelExport       = "colloid:fuel"
	depthExport      = "colloid:depth"
	// startSectionExport is the start function, which the worker calls itself (stack.go).
	startSectionExport = reservedPrefix + "start"
	// reservedPrefix is the prefix of the export names that the rewriter adds.
	reservedPrefix = "colloid:"
)

// Prepare validates a module and rewrites it for compilation. pages is its memory limit. Errors are one line with the
// cause and remedy.
func Prepare(module []byte, deterministic bool, pages uint32) (*Module, error) {
	if len(module) > ModuleSizeMax {
		return nil, fmt.Errorf("the module has %d bytes, expected at most %d", len(module), ModuleSizeMax)
	}

	m, err := parseBinary(module)
	if err != nil {
		return nil, err
	}
	if err := m.check(pages); err != nil {
		return nil, err
	}

	m.clampTables()
	if err := m.exportStart(); err != nil {
		return nil, err
	}

	if deterministic {
		if err := m.makeDeterministic(); err != nil {
			return nil, err
		}
	}

	prepared := &Module{Binary: m.encode(), Style: StyleFunctions, hasMemory: len(m.memories) > 0}
	for _, i := range m.imports {
		prepared.Imports = append(prepared.Imports, i.module+"."+i.name)
		if i.module == hostModule && slices.Contains(keyValueNames, i.name) {
			prepared.hasKV = true
		}
	}

	if m.exports != nil && m.export(startExport) && !m.export(initializeExport) {
		prepared.Style = StyleService
	}
	if deterministic && prepared.Style == StyleService {
		return nil, fmt.Errorf("a deterministic module must not export %s: build it as a WASI reactor",
			startExport)
	}

	return prepared, nil
}

func (m *binaryModule) export(name string) bool {
	return slices.ContainsFunc(m.exports, func(e exported) bool { return e.name == name && e.kind == kindFunction })
}

func (m *binaryModule) check(pages uint32) error {
	for _, i := range m.imports {
		if i.kind != kindFunction {
			return fmt.Errorf("the module imports %q.%q, which is not a function: only functions can be imported",
				cut(i.module), cut(i.name))
		}
		if !importKnown(i.module, i.name) {
			return fmt.Errorf("the module imports the unknown function %q.%q, expected imports from %s or %s",
				cut(i.module), cut(i.name), wasiModule, hostModule)
		}
		if int(i.typeIndex) >= len(m.types) {
			return errBinary
		}
	}

	if len(m.memories) > 1 {
		return fmt.Errorf("the module has %d memories, expected one", len(m.memories))
	}

	for _, memory := range m.memories {
		if memory.shared {
			return fmt.Errorf("the module has shared memory: threads are not supported, build it without them")
		}
		if memory.minimum > pages {
			return fmt.Errorf("the module needs %d KiB of memory to start, but its limit is %d KiB: raise mem",
				uint64(memory.minimum)*pageSize>>10, uint64(pages)*pageSize>>10)
		}
	}

	sum := uint64(0)
	for _, t := range m.tables {
		sum += uint64(t.limits.minimum)
		if t.limits.shared {
			return errBinary
		}
	}

	if sum > tableMinimumOf {
		return fmt.Errorf("the module's tables begin with %d elements, expected at most %d", sum, tableMinimumOf)
	}

	for _, e := range m.exports {
		if strings.HasPrefix(e.name, reservedPrefix) {
			return fmt.Errorf("the module exports the reserved name %q", e.name)
		}
	}

	for _, typeIndex := range m.functions {
		if int(typeIndex) >= len(m.types) {
			return errBinary
		}
	}

	return nil
}

// exportStart makes the start function an export, so that the worker can call it with a stack of its choice.
func (m *binaryModule) exportStart() error {
	if !m.hasStart {
		return nil
	}

	function, kind := m.start, uint32(0)
	switch imports := uint32(len(m.imports)); {
	case function < imports:
		kind = m.imports[function].typeIndex
	case function-imports < uint32(len(m.functions)):
		kind = m.functions[function-imports]
	default:
		return errBinary
	}

	if len(m.types[kind].parameters)+len(m.types[kind].results) > 0 {
		return fmt.Errorf("%w: its start function has parameters or results", errBinary)
	}

	exports := appendU32(nil, uint32(len(m.exports)+1))
	if old := m.content(sectionExport); old != nil {
		c := cursor{rest: old}
		c.u32()
		exports = append(exports, c.rest...)
	}

	exports = appendU32(append(appendBytes(exports, []byte(startSectionExport)), kindFunction), function)
	m.replace(sectionExport, exports)
	m.exports = append(m.exports, exported{startSectionExport, kindFunction, function})
	m.sections = slices.DeleteFunc(m.sections, func(s section) bool { return s.id == sectionStart })
	return nil
}

// cut truncates an untrusted name for use in a message.
func cut(name string) string {
	if len(name) > 64 {
		return name[:64] + "..."
	}
	return name
}

// clampTables sets a maximum on every table, because the page limit does not cover table memory.
func (m *binaryModule) clampTables() {
	if len(m.tables) == 0 {
		return
	}

	content := appendU32(nil, uint32(len(m.tables)))
	for _, t := range m.tables {
		if !t.limits.hasMaximum || t.limits.maximum > tableSizeMax {
			t.limits.hasMaximum, t.limits.maximum = true, tableSizeMax
		}
		content = appendLimits(append(content, t.element), t.limits)
	}

	m.replace(sectionTable, content)
}
