package main

import (
	"bufio"
	"go/ast"
	"go/build/constraint"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"strings"
)

var (
	testName = regexp.MustCompile(`^(Test|Fuzz)[A-Z]`)
	covers   = regexp.MustCompile(`(?m)^Covers: .*`)
	idInText = regexp.MustCompile(`\b(SAFE|AVAIL|CONV|EXEC|STREAM|RES|BOOT|ARCH|ROUTE|D|F)-?([0-9]+)\b`)
)

// scenarios is the directory of the simulator's scenario files.
const scenarios = "test/sim/testdata/"

// scan maps IDs to the tests and scenarios that cover them. It ignores benchmarks and tests that cannot run: those
// excluded on Linux, without any call, or skipped unconditionally.
func scan(tree fs.FS) (map[string][]string, error) {
	found := make(map[string][]string)
	err := fs.WalkDir(tree, ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && path != "." && ignoredByGo(d.Name()):
			return fs.SkipDir
		case strings.HasSuffix(path, "_test.go") && !strings.Contains(path, "testdata/"):
			return tests(tree, path, func(name, doc string) {
				hold(found, ids(idInText, strings.Join(covers.FindAllString(doc, -1), " ")), filepath.Dir(path)+"."+name)
			})
		case strings.HasPrefix(path, scenarios) && strings.HasSuffix(path, ".txt"):
			return lines(tree, path, func(line string) {
				if strings.HasPrefix(line, "#") {
					hold(found, ids(idInText, line), path)
				}
			})
		}

		return nil
	})

	return found, err
}

// ignoredByGo reports whether the go command skips a directory of this name.
func ignoredByGo(name string) bool { return name[0] == '.' || name[0] == '_' }

// tests calls each for every runnable test in a file.
func tests(tree fs.FS, path string, each func(name, doc string)) error {
	raw, err := fs.ReadFile(tree, path)
	if err != nil {
		return err
	}

	file, err := parser.ParseFile(token.NewFileSet(), path, raw, parser.SkipObjectResolution|parser.ParseComments)
	if err != nil {
		return err
	}
	if !built(file) {
		return nil
	}

	for _, declaration := range file.Decls {
		f, ok := declaration.(*ast.FuncDecl)
		isTest := ok && f.Recv == nil && testName.MatchString(f.Name.Name)
		if isTest && runs(f) {
			each(f.Name.Name, f.Doc.Text())
		}
	}

	return nil
}

// built reports whether file is built on Linux for a supported architecture.
func built(file *ast.File) bool {
	for _, group := range file.Comments {
		if group.Pos() > file.Package {
			break
		}

		for _, comment := range group.List {
			if !constraint.IsGoBuild(comment.Text) {
				continue
			}
			expression, err := constraint.Parse(comment.Text)
			return err == nil && (expression.Eval(tagsOf("amd64")) || expression.Eval(tagsOf("arm64")))
		}
	}

	return true
}

func tagsOf(arch string) func(tag string) bool {
	return func(tag string) bool {
		switch tag {
		case arch, "linux", "unix", "gc", "giouring":
			return true
		}
		return strings.HasPrefix(tag, "go1.")
	}
}

// runs reports whether f has a test's signature, does not skip or return immediately, and makes a call.
func runs(f *ast.FuncDecl) bool {
	if f.Body == nil || len(f.Body.List) == 0 || f.Type.Params.NumFields() != 1 {
		return false
	}

	calls := false
	for i, statement := range f.Body.List {
		if leaves(statement) {
			return calls && i > 0
		}

		ast.Inspect(statement, func(node ast.Node) bool {
			call, ok := node.(*ast.CallExpr)
			if ok && !isAbout(call, "Helper", "Parallel", "Log", "Logf") {
				calls = true
			}
			return true
		})
	}

	return calls
}

// leaves reports whether statement unconditionally returns from or skips a test.
func leaves(statement ast.Stmt) bool {
	switch s := statement.(type) {
	case *ast.ReturnStmt:
		return true
	case *ast.ExprStmt:
		call, ok := s.X.(*ast.CallExpr)
		return ok && isAbout(call, "Skip", "Skipf", "SkipNow")
	}
	return false
}

func isAbout(call *ast.CallExpr, methods ...string) bool {
	selector, ok := call.Fun.(*ast.SelectorExpr)
	for _, method := range methods {
		if ok && selector.Sel.Name == method {
			return true
		}
	}
	return false
}

func lines(tree fs.FS, path string, each func(line string)) error {
	file, err := tree.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	scanner := bufio.NewScanner(file)
	scanner.Buffer(nil, 1<<20)
	for scanner.Scan() {
		each(scanner.Text())
	}

	return scanner.Err()
}
