package clitest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/cli"
	"colloid.net/cli/client"
	"colloid.net/cli/client/relay"
	"colloid.net/cli/client/ssh"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// Result is the outcome of one command.
type Result struct {
	Exit           int
	Output, Errors string
}

// Run runs a command on the local cell's host, as an admin.
func (c *Cluster) Run(input string, arguments ...string) Result {
	return c.RunWith(input, nil, arguments...)
}

// RunWith is like Run, with additional environment variables.
func (c *Cluster) RunWith(input string, variables map[string]string, arguments ...string) Result {
	var output, errors bytes.Buffer
	code := c.Main(client.Environment{Input: strings.NewReader(input), Output: &output, Errors: &errors}, variables, arguments...)
	return Result{code, output.String(), errors.String()}
}

// Main is like RunWith, with the caller's standard streams. It returns the exit status.
func (c *Cluster) Main(streams client.Environment, variables map[string]string, arguments ...string) int {
	// The race detector cannot see that the socket orders the test's accesses with the cluster's.
	c.Locked(func() {})
	defer c.Locked(func() {})

	all := map[string]string{"COLLOID_SOCKET": c.Socket, client.EnvironmentOperatorKey: c.keyFile()}
	maps.Copy(all, variables)
	streams.Variable = func(name string) string { return all[name] }
	return cli.Main(context.Background(), arguments, streams)
}

// Run runs a command without a cluster.
func Run(input string, variables map[string]string, arguments ...string) Result {
	var output, errors bytes.Buffer
	code := cli.Main(context.Background(), arguments, client.Environment{
		Input: strings.NewReader(input), Output: &output, Errors: &errors,
		Variable: func(name string) string { return variables[name] },
	})
	return Result{code, output.String(), errors.String()}
}

// RunRemotely runs a command on the operator's machine. The variables must lead to a context with some of [Hosts].
func (c *Cluster) RunRemotely(variables map[string]string, input string, arguments ...string) Result {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer c.Locked(cancel)

	waiting, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()

	// Provisioning waits minutes for a host that claims to be starting.
	if c.Applied != nil && c.MayGetStuck {
		defer time.AfterFunc(2*time.Second, stopWaiting).Stop()
	}

	c.mutex.Lock()
	c.counts = map[string]int{}
	c.stopWaiting = stopWaiting
	c.mutex.Unlock()

	var output, errors SharedBuffer
	var out, diagnostics io.Writer = &output, &errors
	if c.Terminal != nil {
		out, diagnostics = c.Terminal, c.Terminal
	}
	if arguments[0] == "port-forward" {
		out = &visitor{stopWaiting}
	}

	code := cli.Main(waiting, arguments, client.Environment{
		Input: strings.NewReader(input), Output: out, Errors: diagnostics, Shell: c.shell,
		Variable: func(name string) string { return variables[name] },
		Relay:    func(d ssh.Destination) (io.ReadWriteCloser, error) { return c.logIn(ctx, d.Host) },
	})
	return Result{code, output.String(), errors.String()}
}

func (c *Cluster) isDown(host string) bool {
	return host == "host5" || slices.Contains(c.Down, host)
}

func (c *Cluster) logIn(ctx context.Context, host string) (io.ReadWriteCloser, error) {
	if c.isDown(host) {
		return nil, errors.New("no route to host")
	}

	dial := func() (net.Conn, error) {
		ours, theirs := net.Pipe()
		go c.serve(ctx, host, theirs)
		return ours, nil
	}
	server := &relay.Server{
		Operator: c.Operator,
		FindAPI:  func() (api.Dialer, error) { return dial, nil },
		Runnerd: func(_ context.Context, q operator.Request, file *os.File, each func(operator.Reply)) error {
			return c.answerRunnerd(host, q, file, each)
		},
	}

	ours, theirs := net.Pipe()
	go func() { _ = server.Serve(ctx, theirs, theirs) }()
	return ours, nil
}

// Expect checks the exit status and the output.
func (r Result) Expect(t *testing.T, code int, output string) {
	t.Helper()
	if r.Exit != code || r.Output != output {
		t.Errorf("exit %d, output %q, errors %q\nwant exit %d, output %q", r.Exit, r.Output, r.Errors, code, output)
	}
}

// ExpectError checks the exit status, and that standard error is well-formed and contains words.
func (r Result) ExpectError(t *testing.T, code int, words ...string) {
	t.Helper()
	if r.Exit != code {
		t.Errorf("exit %d, want %d; errors %q", r.Exit, code, r.Errors)
	}

	for _, word := range words {
		if !strings.Contains(r.Errors, word) {
			t.Errorf("errors %q do not say %q", r.Errors, word)
		}
	}
}

// SharedBuffer is safe for concurrent use. An abandoned command keeps writing in a test, where the process does not exit.
type SharedBuffer struct {
	mutex sync.Mutex
	text  strings.Builder
}

func (b *SharedBuffer) Write(p []byte) (int, error) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return b.text.Write(p)
}

func (b *SharedBuffer) String() string {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return b.text.String()
}

// Words runs a command and returns its output, diagnostics and exit status.
func (c *Cluster) Words(arguments ...string) (output, errors string, code int) {
	r := c.Run("", arguments...)
	return r.Output, r.Errors, r.Exit
}
