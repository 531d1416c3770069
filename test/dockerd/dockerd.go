// Package dockerd runs a real Docker engine for a test.
//
// The engine has mount, PID and cgroup namespaces of its own, and never runs in the machine's network namespace. It
// needs Debian's docker.io and iptables from .ci/packages-soak, and Compose v2 from .ci/packages-full.
package dockerd

import (
	"context"
	_ "embed"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
)

//go:embed engine.sh
var engineScript string

const (
	daemonPath = "/usr/sbin/dockerd"
	clientPath = "/usr/bin/docker"
	systemPath = "/usr/sbin:/usr/bin:/sbin:/bin"

	startTimeout = 2 * time.Minute
)

// Engine is a running dockerd. It is killed with its containers when the test ends.
type Engine struct {
	// Bin is a directory with the client, docker. It talks to this engine and has the compose plugin.
	// docker-compose runs that plugin directly, with one process instead of three.
	Bin string
	// InNetwork calls a function in the engine's network namespace, where its published ports are.
	InNetwork func(func() error) error

	directory string
	cgroups   []string
	process   *os.Process // PID 1 of the engine's namespace
	exited    chan struct{}
}

// Start starts an engine in an empty network namespace. It skips the test if Docker is not installed.
func Start(t testing.TB) *Engine {
	t.Helper()
	return StartIn(t, testenv.NewNamespace(t).Try)
}

// Needs skips the test unless an engine can be started.
func Needs(t testing.TB) {
	t.Helper()
	testenv.Needs(t, testenv.Containers)
	if _, err := os.Stat(daemonPath); err != nil || ComposePath() == "" {
		t.Skip("needs Docker and Compose v2: run .ci/install .ci/packages-full .ci/packages-soak")
	}
}

// StartIn is like Start, but uses the network namespace in which inNetwork calls a function, such as a cell's. The
// engine changes the firewall there.
func StartIn(t testing.TB, inNetwork func(func() error) error) *Engine {
	t.Helper()
	Needs(t)

	directory, err := os.MkdirTemp("", "colloid-dockerd-") // the path of t.TempDir is too long for a socket
	check(t, err)
	t.Cleanup(func() { os.RemoveAll(directory) })

	e := &Engine{Bin: filepath.Join(directory, "bin"), InNetwork: inNetwork, directory: directory}
	e.installClient(t)

	log, err := os.Create(filepath.Join(directory, "log"))
	check(t, err)
	defer log.Close()

	e.cgroups = createCgroups(t, filepath.Base(directory))
	arguments := append([]string{"-euc", engineScript, "sh", directory}, e.cgroups...)
	daemon := exec.Command("sh", arguments...)
	daemon.Env = []string{"PATH=" + systemPath}
	daemon.Stdout = log
	daemon.Stderr = log
	daemon.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS}
	check(t, inNetwork(daemon.Start))

	e.process = daemon.Process
	e.exited = make(chan struct{})
	go func() {
		_ = daemon.Wait() // it only ever fails or is killed
		close(e.exited)
	}()
	t.Cleanup(e.Kill)

	if !e.await(t.Context()) {
		text, _ := os.ReadFile(log.Name())
		t.Fatalf("dockerd did not start:\n%s", text)
	}

	return e
}

// await reports whether the engine answers before it exits or times out.
func (e *Engine) await(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()

	for e.Command(ctx, "ps").Run() != nil {
		select {
		case <-e.exited:
			return false
		case <-ctx.Done():
			return false
		case <-time.After(500 * time.Millisecond):
		}
	}

	return true
}

// Kill kills the engine and its containers. It may be called twice.
func (e *Engine) Kill() {
	_ = e.process.Kill() // the kernel kills the rest of its PID namespace
	<-e.exited
}

// Processes returns the PIDs of the engine's daemons, shims and containers.
func (e *Engine) Processes() (pids []int) {
	for _, group := range cgroupTree(e.cgroups[0]) {
		text, _ := os.ReadFile(filepath.Join(group, "cgroup.procs")) // it may have been removed meanwhile
		for word := range strings.FieldsSeq(string(text)) {
			pid, _ := strconv.Atoi(word)
			pids = append(pids, pid)
		}
	}

	return pids
}

// Command prepares a run of the client.
func (e *Engine) Command(ctx context.Context, arguments ...string) *exec.Cmd {
	return exec.CommandContext(ctx, filepath.Join(e.Bin, "docker"), arguments...)
}

// Run runs the client and returns its output and errors. It ends the test if the client fails.
func (e *Engine) Run(t testing.TB, arguments ...string) string {
	t.Helper()
	output, err := e.Command(t.Context(), arguments...).CombinedOutput()
	if err != nil {
		t.Fatalf("docker %s: %v\n%s", strings.Join(arguments, " "), err, output)
	}

	return string(output)
}

// Load gives the engine an image under a name.
func (e *Engine) Load(t testing.TB, reference string, image v1.Image) {
	t.Helper()
	tag, err := name.NewTag(reference)
	check(t, err)

	archive := filepath.Join(t.TempDir(), "image.tar")
	check(t, tarball.WriteToFile(archive, tag, image))
	e.Run(t, "load", "--input", archive)
}

func (e *Engine) installClient(t testing.TB) {
	plugins := filepath.Join(e.directory, "cli-plugins")
	check(t, os.Mkdir(plugins, 0o755))
	check(t, os.Symlink(ComposePath(), filepath.Join(plugins, "docker-compose")))

	check(t, os.Mkdir(e.Bin, 0o755))
	for _, program := range []string{clientPath, ComposePath()} {
		script := "#!/bin/sh\n" +
			"export DOCKER_CONFIG=" + e.directory + " DOCKER_HOST=unix://" + e.directory + "/socket\n" +
			"exec " + program + " \"$@\"\n"
		check(t, os.WriteFile(filepath.Join(e.Bin, filepath.Base(program)), []byte(script), 0o755))
	}
}

// ComposePath returns the Compose v2 binary of .ci/install or of the system, or "".
func ComposePath() string {
	cache, _ := os.UserCacheDir()
	for _, directory := range []string{cache + "/colloid/conda/docker-compose=2/bin", "/usr/libexec/docker/cli-plugins"} {
		path := filepath.Join(directory, "docker-compose")
		if _, err := os.Stat(path); err == nil {
			return path
		}
	}

	return ""
}

// legacyController matches the cgroup v1 controllers that engine.sh mounts.
var legacyController = regexp.MustCompile(`\b(cpu|cpuacct|memory|pids|freezer|devices)\b`)

// createCgroups creates a cgroup below this process's own in each hierarchy that the engine uses.
func createCgroups(t testing.TB, name string) []string {
	text, err := os.ReadFile("/proc/self/cgroup")
	check(t, err)

	var groups []string
	var unified string
	for line := range strings.Lines(string(text)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		path := filepath.Join("/sys/fs/cgroup", fields[1], fields[2], name)
		if fields[1] == "" {
			unified = path
		} else if legacyController.MatchString(fields[1]) {
			groups = append(groups, path)
		}
	}
	if len(groups) == 0 {
		groups = []string{unified}
	}

	for _, group := range groups {
		check(t, os.Mkdir(group, 0o755))
		t.Cleanup(func() { removeCgroup(t, group) })
	}

	return groups
}

// cgroupTree returns a cgroup and those below it, parents first.
func cgroupTree(top string) (groups []string) {
	_ = filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			groups = append(groups, path)
		}
		return nil
	})

	return groups
}

func removeCgroup(t testing.TB, top string) {
	for _, group := range slices.Backward(cgroupTree(top)) {
		if err := syscall.Rmdir(group); err != nil {
			t.Errorf("remove cgroup %s: %v", group, err)
		}
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
