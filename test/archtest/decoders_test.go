package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A decoder is a function that parses external input. A fuzz target must reach each one, unless
// decoders_table_test.go gives the reason why it needs none.

// decoderName and decoderInput match the names and parameter types of decoders.
var (
	decoderName  = regexp.MustCompile(`^(?i:parse|decode|unmarshal|next|split|load|read|receive|restore|scan)`)
	decoderInput = regexp.MustCompile(`^(\[\]byte|string|T|io\.Reader|io\.ReaderAt|\*bufio\.\w+|record\.Record)$`)
)

// decoderCalls are calls that mark a function as a decoder regardless of its name.
var decoderCalls = []string{"os.ReadFile", "io.ReadAll", "json.Unmarshal", "json.NewDecoder", "xml.Unmarshal", "xml.NewDecoder",
	"proto.Unmarshal", "bufio.NewScanner", "tar.NewReader", "http.ReadResponse", "fmt.Sscanf", "fmt.Sscan"}

// function is a declared function or method by the name "function" or "Type.function".
type function struct {
	pkg, name, path string
	syntax          *ast.FuncDecl
	imports         map[string]string // packages of this module by the name they have in the file
	test            bool
	uses            []string // referenced identifiers as "package name"; computed lazily
}

func (f *function) String() string { return f.pkg + " " + f.name }

// functionsOf returns all functions that have a body.
func functionsOf(files []file) (all []*function) {
	for _, f := range files {
		if f.generated {
			continue
		}

		imports := map[string]string{}
		for key, path := range f.imports() {
			name, _, _ := strings.Cut(key, " ")
			imports[name] = path
		}

		for _, declaration := range f.syntax.Decls {
			if d, ok := declaration.(*ast.FuncDecl); ok && d.Body != nil {
				all = append(all, &function{pkg: f.pkg, name: receiver(d) + d.Name.Name, path: f.path, syntax: d, imports: imports,
					test: f.test})
			}
		}
	}

	return all
}

// isDecoder reports whether f looks like a decoder by its signature or its calls.
func (f *function) isDecoder() bool {
	if isReader(f.syntax) {
		return false
	}

	if decoderName.MatchString(f.syntax.Name.Name) {
		for _, parameter := range f.syntax.Type.Params.List {
			if decoderInput.MatchString(types.ExprString(parameter.Type)) {
				return true
			}
		}
	}

	found := false
	ast.Inspect(f.syntax.Body, func(node ast.Node) bool {
		if call, ok := node.(*ast.CallExpr); ok && slices.Contains(decoderCalls, types.ExprString(call.Fun)) {
			found = true
		}
		return !found
	})

	return found
}

// isReader reports whether d implements io.Reader, whose argument is an output buffer.
func isReader(d *ast.FuncDecl) bool {
	return d.Recv != nil && d.Name.Name == "Read" && len(d.Type.Params.List) == 1 && d.Type.Results.NumFields() == 2 &&
		types.ExprString(d.Type.Params.List[0].Type) == "[]byte"
}

// reach approximates the functions that from calls transitively. It matches by name, so a method call reaches all
// methods of that name in the package.
func reach(from *function, all map[string][]*function) map[*function]bool {
	reached := map[*function]bool{from: true}
	for queue := []*function{from}; len(queue) > 0; {
		f := queue[0]
		queue = queue[1:]
		for _, name := range f.names() {
			for _, next := range all[name] {
				if !reached[next] && (next.pkg != f.pkg || f.test || !next.test) {
					reached[next] = true
					queue = append(queue, next)
				}
			}
		}
	}

	return reached
}

// names returns the distinct identifiers that f references.
func (f *function) names() []string {
	if f.uses != nil {
		return f.uses
	}

	f.uses = []string{}
	ast.Inspect(f.syntax.Body, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.Ident:
			f.uses = append(f.uses, f.pkg+" "+n.Name)
		case *ast.SelectorExpr:
			if x, ok := n.X.(*ast.Ident); ok {
				if pkg, ours := strings.CutPrefix(f.imports[x.Name], module); ours {
					f.uses = append(f.uses, pkg+" "+n.Sel.Name)
					return false
				}
			}
		}

		return true
	})

	slices.Sort(f.uses)
	f.uses = slices.Compact(f.uses)
	return f.uses
}

// byName groups functions by package and name without the receiver.
func byName(functions []*function) map[string][]*function {
	named := map[string][]*function{}
	for _, f := range functions {
		key := f.pkg + " " + f.syntax.Name.Name
		named[key] = append(named[key], f)
	}
	return named
}

func isTarget(f *function) bool {
	return f.test && strings.HasPrefix(f.name, "Fuzz") && f.syntax.Recv == nil
}

// notShipped are packages whose input comes from tests and developers.
var notShipped = []string{"test/bench", "test/e2e", "examples", "test/archtest", "test/invariants", "test/tiers",
	"test/mutants", "test/chaos", "test/clitest", "test/cluster", "test/demo", "test/differential", "test/dockerd", "test/vm", "internal/testenv",
	"runnerd/image/imagetest", "runnerd/runnerdtest", "runnerd/sandbox/escape", "test/sim/search", "cmd/colloid-sim", "cmd/colloid-lab"}

// decodersOf lists the decoders that are shipped, by package and name.
func decodersOf(functions []*function) map[string]*function {
	found := map[string]*function{}
	for _, f := range functions {
		if !f.test && f.isDecoder() && !slices.ContainsFunc(notShipped, func(p string) bool { return below(f.pkg, p) }) {
			found[f.String()] = f
		}
	}
	return found
}

func TestEveryDecoderHasAFuzzTarget(t *testing.T) {
	functions := functionsOf(loadTree(t))
	named := byName(functions)
	decoders := decodersOf(functions)
	listed := map[string]bool{}

	for _, target := range functions {
		if isTarget(target) {
			for f := range reach(target, named) {
				listed[f.String()] = true
			}
		}
	}

	for name, reason := range unfuzzed {
		f := decoders[name]
		switch {
		case f == nil:
			t.Errorf("unfuzzed: there is no decoder %s (any more)", name)
		case reason == "":
			t.Errorf("unfuzzed: %s: why?", name)
		}

		if to, hands := strings.CutPrefix(reason, delegatesTo); f != nil && hands && !mentions(f, to) {
			t.Errorf("unfuzzed: %s does not delegate to %s", name, to)
		}

		listed[name] = true
	}

	for name, f := range decoders {
		if !listed[name] {
			t.Errorf("%s: %s parses external input: write a fuzz target that reaches it, "+
				"or give a reason in unfuzzed", f.path, name)
		}
	}
}

// mentions reports whether a function uses a name.
func mentions(f *function, name string) bool {
	found := false
	ast.Inspect(f.syntax.Body, func(node ast.Node) bool {
		if identifier, ok := node.(*ast.Ident); ok && identifier.Name == name {
			found = true
		}
		return !found
	})
	return found
}

// failures are the calls that can fail a test.
var failures = []string{"Fatal", "Fatalf", "Error", "Errorf", "Fail", "FailNow", "MakeFuzz"}

// A fuzz target must check its results, not only detect panics.
func TestEveryFuzzTargetChecksSomething(t *testing.T) {
	functions := functionsOf(loadTree(t))
	named := byName(slices.DeleteFunc(slices.Clone(functions), func(f *function) bool { return !f.test }))
	targets := 0
	for _, f := range functions {
		if !isTarget(f) {
			continue
		}
		targets++
		if !checksSomething(f, named) {
			t.Errorf("%s: %s has no assertions: check a property of the result, such as a round trip", f.path, f.name)
		}
	}

	if targets < 50 {
		t.Errorf("only %d targets found", targets)
	}
}

// checksSomething reports whether the fuzz function, or a test helper that it calls, can fail the test.
func checksSomething(f *function, helpers map[string][]*function) bool {
	found := false
	ast.Inspect(f.syntax.Body, func(node ast.Node) bool {
		call, ok := node.(*ast.CallExpr)
		if !ok {
			return !found
		}
		if selector, ok := call.Fun.(*ast.SelectorExpr); !ok || selector.Sel.Name != "Fuzz" {
			return !found
		}

		ast.Inspect(call, func(node ast.Node) bool {
			switch n := node.(type) {
			case *ast.SelectorExpr:
				found = found || slices.Contains(failures, n.Sel.Name)
			case *ast.Ident:
				for _, helper := range helpers[f.pkg+" "+n.Name] {
					found = found || slices.ContainsFunc(failures, func(name string) bool { return mentions(helper, name) })
				}
			}

			return !found
		})

		return false
	})

	return found
}

func TestDecodersAreFound(t *testing.T) {
	f := source(t, `package p
func parseA(raw []byte) int { return parseB(string(raw)) }
func parseB[T ~string](raw T) int { return 0 }
func parseC(n int) int { return n }
func look() { text, _ := os.ReadFile("x"); _ = text }
func (r *R) Read(p []byte) (int, error) { return 0, nil }
func (r *R) receive(p []byte) { r.count++ }
func other(raw []byte) {}
`, false)

	target := source(t, `package p
	func FuzzA(f *testing.F) { f.Fuzz(func(t *testing.T, raw []byte) { if parseA(raw) > 0 { t.Fatal(raw) } }) }
	func FuzzNothing(f *testing.F) { f.Fatal(); f.Fuzz(func(t *testing.T, raw []byte) { parseA(raw) }) }
`, true)

	functions := functionsOf([]file{f, target})
	var found []string
	for name := range decodersOf(functions) {
		found = append(found, name)
	}

	slices.Sort(found)
	if want := []string{"p R.receive", "p look", "p parseA", "p parseB"}; !slices.Equal(found, want) {
		t.Errorf("found %v, want %v", found, want)
	}

	targets := slices.DeleteFunc(slices.Clone(functions), func(f *function) bool { return !isTarget(f) })
	if len(targets) != 2 || !checksSomething(targets[0], nil) || checksSomething(targets[1], nil) {
		t.Errorf("targets %v", targets)
	}

	reached := reach(targets[0], byName(functions))
	for _, f := range functions {
		if want := f.name == "parseA" || f.name == "parseB" || f.name == "FuzzA"; reached[f] != want {
			t.Errorf("%s is reached: %t", f, reached[f])
		}
	}
}

func source(t *testing.T, text string, test bool) file {
	t.Helper()
	positions := token.NewFileSet()
	syntax, err := parser.ParseFile(positions, "p.go", text, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	return file{path: "p/p.go", pkg: "p", syntax: syntax, positions: positions, test: test}
}
