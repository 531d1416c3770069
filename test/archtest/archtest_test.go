package archtest

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// file is one parsed Go file of the tree.
type file struct {
	path      string // relative to the root
	pkg       string // import path without the module
	syntax    *ast.File
	positions *token.FileSet
	generated bool
	test      bool
}

func loadTree(t *testing.T) []file {
	t.Helper()
	if parsedTree != nil {
		return slices.Clone(parsedTree)
	}

	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}

	var files []file
	err = filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		name := entry.Name()
		if entry.IsDir() && path != root && (strings.HasPrefix(name, ".") || name == "testdata" || name == "bin") {
			return fs.SkipDir
		}
		if entry.IsDir() || !strings.HasSuffix(name, ".go") {
			return nil
		}

		f, err := loadFile(root, path)
		files = append(files, f)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	if len(files) < 10 {
		t.Fatalf("only %d files found under %s", len(files), root)
	}

	parsedTree = slices.Clone(files)
	return files
}

// parsedTree caches the result of loadTree. The tests of this package do not run in parallel.
var parsedTree []file

func loadFile(root, path string) (file, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return file{}, err
	}

	relative, err := filepath.Rel(root, path)
	if err != nil {
		return file{}, err
	}

	positions := token.NewFileSet()
	syntax, err := parser.ParseFile(positions, relative, text, parser.ParseComments)
	if err != nil {
		return file{}, err
	}

	return file{path: relative, pkg: filepath.ToSlash(filepath.Dir(relative)), syntax: syntax, positions: positions,
		generated: ast.IsGenerated(syntax),
		test:      strings.HasSuffix(relative, "_test.go")}, nil
}

func (f file) imports() map[string]string { // maps local names to import paths
	found := map[string]string{}
	for _, spec := range f.syntax.Imports {
		path, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			panic(fmt.Sprintf("%s: import %s: %v", f.path, spec.Path.Value, err))
		}

		name := path[strings.LastIndex(path, "/")+1:]
		if name == "v2" {
			name = filepath.Base(filepath.Dir(path))
		}
		if spec.Name != nil {
			name = spec.Name.Name
		}

		found[name+" "+path] = path
	}

	return found
}

func TestImportsPointDown(t *testing.T) {
	for _, f := range loadTree(t) {
		layer, path := layerOf(f.pkg)
		if layer < 0 {
			t.Errorf("%s: package %s is in no layer: add it to layers in test/archtest/rules_test.go", f.path, f.pkg)
			continue
		}

		for _, imported := range f.imports() {
			target, ours := strings.CutPrefix(imported, module)
			if !ours {
				continue
			}
			if problem := checkImport(f, layer, path, target); problem != "" {
				t.Errorf("%s imports %s: %s", f.path, target, problem)
			}
		}
	}
}

// checkImport returns the rule that forbids an import, or "". Tests may import any package.
func checkImport(f file, layer int, path, target string) string {
	if f.test {
		return ""
	}
	if problem := checkHome(f.pkg, target); problem != "" {
		return problem
	}

	targetLayer, targetPath := layerOf(target)
	for _, rule := range forbidden {
		if !belowAny(f.pkg, rule.from) || belowAny(target, rule.except) {
			continue
		}

		for _, to := range rule.to {
			// A rule about a directory does not separate one of its subdirectories from itself.
			staysInside := belowAny(to, rule.from) && below(f.pkg, to)
			if below(target, to) && !staysInside {
				return rule.reason
			}
		}
	}

	if targetLayer < layer || targetPath == path {
		return ""
	}

	return fmt.Sprintf("imports point down, but layer %q is not below %q", targetPath, path)
}

// checkHome applies the rule of the source map in docs/design/architecture.md.
func checkHome(pkg, target string) string {
	switch {
	case belowAny(pkg, developerTools), below(target, "ipc"), target == "internal/cmdline":
		return ""
	case below(pkg, "ipc"):
		return "ipc imports nothing"
	case below(target, "internal"):
		return ""
	case below(pkg, "internal"):
		return "internal imports only ipc"
	case pkg == "cli/host" && target == "addons/console":
		return "" // the console of a remote cluster runs where the operator's key is, and that machine has only the CLI
	case pkg == "cli/provision" && target == "packaging":
		return "" // a single package comes without the script that installs it
	case homeOf(pkg) != homeOf(target):
		return "outside its own directory, a daemon or the CLI imports only internal and ipc"
	}

	return ""
}

func TestLayersListExistingPackages(t *testing.T) {
	files := loadTree(t)
	for _, paths := range layers {
		for _, path := range paths {
			if !slices.ContainsFunc(files, func(f file) bool { return below(f.pkg, path) }) {
				t.Errorf("layers: there is no package %s: remove it from test/archtest/rules_test.go", path)
			}
		}
	}
}

func TestPurePackagesDoNoIO(t *testing.T) {
	for _, f := range loadTree(t) {
		if f.test || !belowAny(f.pkg, pure) || belowAny(f.pkg, notPure) {
			continue
		}

		names := map[string]string{}
		for key, path := range f.imports() {
			name, _, _ := strings.Cut(key, " ")
			names[name] = path
			if impure(path) {
				t.Errorf("%s imports %s: pure packages do no I/O; pass the input as an argument", f.path, path)
			}
		}

		ast.Inspect(f.syntax, func(node ast.Node) bool {
			if problem := impureNode(node, names); problem != "" {
				t.Errorf("%s: %s", f.positions.Position(node.Pos()), problem)
			}
			return true
		})
	}
}

func impure(path string) bool {
	if slices.Contains(pureDespite, path) {
		return false
	}
	return slices.ContainsFunc(impureImports, func(i string) bool {
		return i == path || strings.HasSuffix(i, "/") && strings.HasPrefix(path, i)
	})
}

func impureNode(node ast.Node, names map[string]string) string {
	switch n := node.(type) {
	case *ast.GoStmt:
		return "a protocol part starts no goroutine"
	case *ast.SelectStmt:
		return "a protocol part waits for nothing"
	case *ast.SelectorExpr:
		pkg, ok := n.X.(*ast.Ident)
		if !ok || pkg.Obj != nil {
			return ""
		}
		if fits := constantsOnly[names[pkg.Name]]; fits != nil && !fits.MatchString(n.Sel.Name) {
			return fmt.Sprintf("%s.%s: of %s a protocol part uses constants only", pkg.Name, n.Sel.Name, pkg.Name)
		}
		if slices.Contains(impureCalls[names[pkg.Name]], n.Sel.Name) {
			return fmt.Sprintf("%s.%s: time and randomness come in as arguments", pkg.Name, n.Sel.Name)
		}
	}

	return ""
}

// The CLI reaches the cluster only through its cell's socket, so it never appears in membership or routing (BOOT-3).
// Covers: BOOT-3, F9.
func TestCommandLineAndLauncherOpenNoNetworkSocket(t *testing.T) {
	for _, f := range loadTree(t) {
		if f.test || !belowAny(f.pkg, noNetwork) || belowAny(f.pkg, mayImportNet) {
			continue
		}
		for _, path := range f.imports() {
			if path == "net" || strings.HasPrefix(path, "net/") && !slices.Contains(pureDespite, path) {
				t.Errorf("%s imports %s: it talks to the local daemon through ipc/api only", f.path, path)
			}
		}
	}
}

func TestNoUnfinishedWorkMarkers(t *testing.T) {
	words := []string{"TO" + "DO", "FIX" + "ME", "XX" + "X"}
	for _, f := range loadTree(t) {
		for _, group := range f.syntax.Comments {
			for _, word := range words {
				if strings.Contains(group.Text(), word) {
					t.Errorf("%s: %s: finish it or leave it out", f.positions.Position(group.Pos()), word)
				}
			}
		}
	}
}

func TestRulesRejectViolations(t *testing.T) {
	for _, c := range []struct {
		from, to string
		allowed  bool
	}{
		{"meshd/store/crdt", "meshd/mesh/wire", true}, {"meshd/mesh/wire", "meshd/store/crdt", false}, {"meshd/mesh/swim", "meshd/store/gossip", false},
		{"meshd/cell", "ipc/api", true}, {"ipc/api", "meshd/mesh/wire", false}, {"runnerd", "meshd/mesh/wire", false},
		{"runnerd/policy", "internal/workload", true}, {"meshd/cell", "runnerd/policy", false}, {"cmd/meshd", "runnerd", false},
		{"cmd/meshd", "meshd/daemon/reactor", true}, {"cli", "meshd/daemon/apiserver", false}, {"internal/workload", "ipc/api", false},
		{"meshd/cell", "meshd/daemon/reactor", false}, {"cmd/colloid", "cli", true},
		{"ipc/api", "internal/safepath", false}, {"internal/trust", "cli/client/ssh", false},
		{"cli", "addons/backup", false}, {"addons/console", "addons/edged", false}, {"meshd/daemon", "test/sim", false},
		{"volumed/snapshotvolume", "volumed/syncvolume", false}, {"volumed/syncvolume", "volumed/snapshotvolume", false},
		{"volumed/syncvolume", "volumed/archive", true}, {"volumed/archive", "volumed/syncvolume", false},
		{"volumed", "volumed/blockd", false}, {"volumed/mountd", "volumed/blockd/store", false},
		{"volumed/blockd", "volumed/blockd/store", true}, {"volumed/mountd", "volumed/holder", true},
	} {
		layer, path := layerOf(c.from)
		problem := checkImport(file{pkg: c.from}, layer, path, c.to)
		if (problem == "") != c.allowed {
			t.Errorf("%s imports %s: %q, want allowed=%v", c.from, c.to, problem, c.allowed)
		}
	}

	for path, want := range map[string]bool{"os": true, "os/exec": true, "net": true, "net/http": true,
		"net/netip": false, "golang.org/x/sys/unix": true, "math/rand": true, "math/rand/v2": false, "time": false} {
		if impure(path) != want {
			t.Errorf("impure(%s) = %v", path, !want)
		}
	}
}
