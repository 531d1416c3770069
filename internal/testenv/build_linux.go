package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// BuildFlags make `go build` select and link the same code as in a release, however the test itself was built.
var BuildFlags = []string{"-tags=giouring", "-ldflags=-s -w -checklinkname=0"}

// Build puts static binaries of the main packages into a directory. A relative package is relative to the module's root.
//
// The tests of all packages share the binaries in bin/test, which Go links again only if their sources have changed.
// The compiler flags are those of the Makefile, so they also share the build cache with `make demo`.
func Build(directory string, packages ...string) error {
	root, err := ModuleRoot()
	if err != nil {
		return err
	}

	shared := filepath.Join(root, "bin", "test")
	lock, err := lockDirectory(shared)
	if err != nil {
		// The checkout is read-only, or another user has run the tests in it.
		return goBuild(nil, directory+"/", packages...)
	}
	defer lock.Close()

	if err := goBuild(nil, shared+"/", packages...); err != nil {
		return err
	}

	// A child process copies. If this one had a binary open for writing, a concurrent fork would inherit the descriptor,
	// and running the binary would fail with ETXTBSY.
	install := exec.Command("install", "-m", "0755")
	for _, pkg := range packages {
		install.Args = append(install.Args, filepath.Join(shared, path.Base(pkg)))
	}

	install.Args = append(install.Args, directory)
	if err := os.MkdirAll(directory, 0o755); err != nil {
		return err
	}

	return run(install)
}

// BuildModule compiles a package to a WebAssembly module whose functions can be invoked.
func BuildModule(target, pkg string) error {
	return goBuild([]string{"GOOS=wasip1", "GOARCH=wasm"}, target, "-buildmode=c-shared", pkg)
}

func goBuild(environment []string, output string, arguments ...string) error {
	root, err := ModuleRoot()
	if err != nil {
		return err
	}

	command := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-o", output)
	command.Args = slices.Concat(command.Args, BuildFlags, arguments)
	command.Dir = root
	command.Env = slices.Concat(os.Environ(), []string{"CGO_ENABLED=0"}, environment)

	return run(command)
}

func run(command *exec.Cmd) error {
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(command.Args, " "), err, output)
	}
	return nil
}

// lockDirectory creates a directory and waits for exclusive use of it, which lasts until the file is closed.
func lockDirectory(directory string) (*os.File, error) {
	if err := os.MkdirAll(directory, 0o755); err != nil {
		return nil, err
	}

	lock, err := os.OpenFile(filepath.Join(directory, "lock"), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		lock.Close()
		return nil, err
	}

	return lock, nil
}

// ModuleRoot finds the directory of go.mod above the working directory.
func ModuleRoot() (string, error) {
	start, err := os.Getwd()
	if err != nil {
		return "", err
	}

	for dir := start; ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
		if dir == filepath.Dir(dir) {
			return "", fmt.Errorf("no go.mod above %s", start)
		}
	}
}
