package archtest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

type importerFunc func(path string) (*types.Package, error)

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path) }

// The usual portability errors, such as a missing system call number, are type errors. Checking the sources takes
// seconds, whereas go vet would first compile every dependency for arm64.
func TestSourcesTypeCheckForARM64(t *testing.T) {
	testenv.Full(t)
	typeCheck(t, "linux", "arm64", "./...")
}

func TestClientTypeChecksForMacOSAndWindows(t *testing.T) {
	testenv.Full(t)
	typeCheck(t, "darwin", "arm64", "./cmd/colloid")
	typeCheck(t, "windows", "amd64", "./cmd/colloid")
}

// typeCheck checks the packages that match pattern for another platform, with all of this module that they import.
func typeCheck(t *testing.T, system, architecture, pattern string) {
	list := exec.Command("go", "list", "-tags=giouring", "-deps", "-json=Dir,ImportPath,GoFiles,ImportMap", pattern)
	list.Dir = "../.."
	list.Env = append(os.Environ(), "GOOS="+system, "GOARCH="+architecture, "CGO_ENABLED=0")
	list.Stderr = os.Stderr

	output, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}

	positions, checked := token.NewFileSet(), map[string]*types.Package{"unsafe": types.Unsafe}
	for packages := json.NewDecoder(bytes.NewReader(output)); packages.More(); { // dependencies come first
		var p struct {
			Dir, ImportPath string
			GoFiles         []string
			ImportMap       map[string]string
		}
		if err := packages.Decode(&p); err != nil {
			t.Fatal(err)
		}
		if checked[p.ImportPath] != nil {
			continue
		}

		var files []*ast.File
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(positions, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, file)
		}

		config := types.Config{
			IgnoreFuncBodies: !strings.HasPrefix(p.ImportPath, module),
			Sizes:            types.SizesFor("gc", architecture),
			Error:            func(err error) { t.Errorf("%s/%s: %v", system, architecture, err) },
			Importer: importerFunc(func(path string) (*types.Package, error) {
				return checked[cmp.Or(p.ImportMap[path], path)], nil
			}),
		}
		if checked[p.ImportPath], err = config.Check(p.ImportPath, positions, files, nil); err != nil {
			t.FailNow()
		}
	}
}
