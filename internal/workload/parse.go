package workload

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"colloid.net/internal/secret"
	"colloid.net/internal/workload/syntax"
)

// Block is a workload parsed from a file.
type Block struct {
	Kind Kind
	Name string
	Spec *Spec
	File string
	Line int // line number of the block's start, from 1
	// Sources lists the block's secrets and files in order. Spec does not include their digest yet.
	Sources []Source
	// Fills lists the volumes that have from=.
	Fills []Fill
}

// Key returns the workload's key, such as "spread.web".
func (b Block) Key() string { return Key(b.Kind, b.Name) }

// ParseOptions configures Parse. The zero value defines no variables.
type ParseOptions struct {
	Variables map[string]string // values for ${NAME}; using an undefined variable is an error
	Used      func(name string) // optional; called for each use of a defined variable
}

// Parse parses and validates a workload file and returns its blocks in order. file is used only in messages. If any
// block is invalid, Parse returns no blocks and a syntax.Errors with up to syntax.ErrorsMax entries in file order, so a
// broken file is never partly applied.
func Parse(file string, source []byte, options ...ParseOptions) ([]Block, error) {
	var chosen ParseOptions
	for _, o := range options {
		chosen = o
	}

	tree, err := syntax.ParseWith(file, source, syntax.Options{
		Variables: chosen.Variables,
		Used:      chosen.Used,
		UnsetHint: ", for instance with --set NAME=VALUE",
	})
	if err != nil {
		return nil, err
	}

	var (
		blocks []Block
		errors syntax.Errors
		names  = make(map[string]syntax.Statement)
	)

	for i := range tree {
		if errors.Full() {
			break
		}
		if block, ok := parseBlock(&tree[i], names, &errors); ok {
			blocks = append(blocks, block)
		}
	}

	if len(errors) > 0 {
		slices.SortStableFunc(errors, func(a, b *syntax.Error) int {
			return cmp.Or(cmp.Compare(a.Line, b.Line), cmp.Compare(a.Column, b.Column))
		})
		return nil, errors
	}

	return blocks, nil
}

// parseBlock parses a top-level statement. names holds the blocks seen so far.
func parseBlock(s *syntax.Statement, names map[string]syntax.Statement, errors *syntax.Errors) (Block,
	bool) {
	block := Block{Kind: Kind(s.Name), Spec: &Spec{Replicas: 1}, File: s.File, Line: s.Line}
	usage := fmt.Sprintf("%s NAME { ... }", s.Name)
	switch {
	case !ValidKind(block.Kind):
		errors.Add(syntax.Errorf(s.Position, "unknown block %s, expected spread, stateful, wasm or job", s.Name))
		return block, false
	case len(s.Arguments) == 0:
		errors.Add(syntax.Errorf(s.End, "%s has no name, expected %s", s.Name, usage))
		return block, false
	case len(s.Arguments) > 1:
		errors.Add(syntax.Errorf(s.Arguments[1].Position, "unexpected %s, expected %s", s.Arguments[1].Text,
			usage))
	case !s.Block:
		errors.Add(syntax.Errorf(s.End, "%s has no body, expected %s", s.Name, usage))
		return block, false
	}

	name := s.Arguments[0]
	block.Name = name.Text
	if !ValidName(block.Name) {
		errors.Add(syntax.Errorf(name.Position, "invalid workload name %q, expected 1 to %d of a-z, 0-9 and -",
			block.Name, NameLengthMax))
	} else if block.Name[0] == '-' && !name.Quoted { // Format quotes such names, so exports still parse
		errors.Add(syntax.Errorf(name.Position, "name %s begins with - and would be mistaken for a flag, expected "+
			"another first character, or the name in quotes", block.Name))
	} else if first, taken := names[block.Name]; taken {
		errors.Add(syntax.Errorf(name.Position,
			"name %s is already used by the %s block of line %d, expected another",
			block.Name, first.Name, first.Line))
	} else {
		names[block.Name] = *s
	}

	r := blockReader{kind: block.Kind, spec: block.Spec, errors: errors}
	r.spec.Stateful = block.Kind == KindStateful
	if block.Kind == KindJob {
		r.spec.Job, r.spec.Restart = true, RestartNever
	}

	r.read(s)
	block.Sources = r.sources
	block.Fills = r.fills
	return block, len(*errors) == 0
}

// blockReader fills one Spec from the statements of one block.
type blockReader struct {
	kind   Kind
	spec   *Spec
	errors *syntax.Errors
	failed bool
	first  map[string]syntax.Position   // where a key was first given
	places map[string][]syntax.Position // position of each list entry, by key
	env    []variable

	sources []Source
	fills   []Fill
}

type variable struct {
	name, text string
	at         syntax.Position
}

func (r *blockReader) fail(at syntax.Position, format string, arguments ...any) {
	r.failed = true
	r.errors.Add(syntax.Errorf(at, format, arguments...))
}

// read parses the statements and validates the resulting Spec.
func (r *blockReader) read(block *syntax.Statement) {
	r.first = make(map[string]syntax.Position)
	r.places = make(map[string][]syntax.Position)
	for i := range block.Body {
		if r.errors.Full() {
			return
		}
		r.statement(&block.Body[i])
	}

	slices.SortFunc(r.env, func(a, b variable) int { return cmp.Compare(a.name, b.name) })
	for _, v := range r.env {
		r.spec.Environment = append(r.spec.Environment, v.text)
		r.places["env"] = append(r.places["env"], v.at)
	}

	r.checkSources()
	r.checkFills()
	if r.failed {
		return // avoid follow-on errors
	}
	if r.spec.Job {
		r.spec.Stateful = len(r.spec.Volumes) > 0
	}

	r.spec.completeIngress()
	if r.spec.Runtime != RuntimeOCI {
		for i := range r.spec.Ports {
			port := &r.spec.Ports[i]
			if port.Host == 0 {
				port.Host = port.Container // it shares the host's network
			}
			if port.Families != 0 {
				port.Families, port.Wildcard = 0, true // only the container network separates the IP versions
			}
		}
	}

	if r.spec.Runtime == 0 {
		r.fail(block.Position, "%s block has nothing to run, expected %s", r.kind, runnable(r.kind))
		return
	}
	if p := checkKind(r.kind, r.spec); p != nil {
		r.problem(block, *p)
		return
	}

	for _, p := range r.spec.check() {
		r.problem(block, p)
	}
}

// runnable lists the runtime keys allowed in a block of the given kind.
func runnable(kind Kind) string {
	switch kind {
	case KindWasm:
		return "module URL"
	case KindSpread:
		return "image REFERENCE or process PATH"
	}
	return "image REFERENCE, process PATH or module URL"
}

// problem reports a validation error at the statement that caused it, or else at the block.
func (r *blockReader) problem(block *syntax.Statement, p problem) {
	at, text := block.Position, p.text
	if places := r.places[p.key]; p.index < len(places) {
		at = places[p.index]
	} else if first, ok := r.first[p.key]; ok {
		at = first
	}

	if p.key != "" {
		text = p.key + ": " + text
	}

	r.fail(at, "%s", text)
}

func (r *blockReader) statement(s *syntax.Statement) {
	key, known := keys[s.Name]
	if !known {
		r.fail(s.Position, "unknown key %s, expected %s", s.Name, suggestion(s.Name))
		return
	}
	if s.Block {
		r.fail(s.Position, "%s has a block, expected %s %s", s.Name, s.Name, key.usage)
		return
	}

	if first, given := r.first[s.Name]; given && !key.repeats {
		r.fail(s.Position, "%s is given twice (first on line %d); remove one", s.Name, first.Line)
		return
	} else if !given {
		r.first[s.Name] = s.Position
	}

	if len(s.Arguments) < key.least {
		r.fail(s.End, "%s lacks an argument, expected %s %s", s.Name, s.Name, key.usage)
		return
	}

	if len(s.Arguments) > key.most {
		extra := s.Arguments[key.most]
		shown := syntax.Quote(extra.Text)
		if s.Name == "env" || s.Name == "secret" {
			shown = secret.Mask // it is probably the rest of a value that lacks its quotes
		}
		r.fail(extra.Position, "unexpected %s, expected %s %s", shown, s.Name, key.usage)
		return
	}

	key.read(r, s)
}

// suggestion names the key that was likely meant, or all keys.
func suggestion(name string) string {
	names := make([]string, 0, len(keys))
	for known := range keys {
		names = append(names, known)
	}

	slices.Sort(names)
	for _, known := range names {
		if distanceAtMostOne(name, known) {
			return known
		}
	}

	return "one of " + strings.Join(names, ", ")
}

// distanceAtMostOne reports whether one insertion, deletion, replacement or swap of neighbours turns a
// into b.
func distanceAtMostOne(a, b string) bool {
	for len(a) > 0 && len(b) > 0 && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}

	for len(a) > 0 && len(b) > 0 && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}

	if len(a) == 2 && len(b) == 2 {
		return a[0] == b[1] && a[1] == b[0] // swapped
	}

	return len(a) <= 1 && len(b) <= 1
}
