package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/internal/testenv"
)

// Port is the UDP port of a cell, unless it is taken on the loopback interface.
const Port = 12421

// Options describe a cluster. Name and Binaries are required.
type Options struct {
	Name     string // prefix of directories and namespaces: "colloid-demo"
	Cells    int    // default 3
	Binaries string // directory with colloid, meshd and runnerd
	// Programs are executables in Binaries that the hosts' policy lets workloads run.
	Programs []string
	// Helpers names the helpers in Binaries to run in addition to runnerd.
	Helpers []string
	// HelperPolicies holds the text of their policy files, by name. A helper without an entry has no file.
	HelperPolicies map[string]string
	// Loopback forbids network namespaces even for root.
	Loopback bool
	// Version6 gives the cells only IPv6 addresses. It needs root.
	Version6 bool
	// Subnet, if not 0, puts the cells into 10.77.SUBNET.0/24 in every run. It needs root, and excludes Routers.
	Subnet byte
	// Routers lists the kind of NAT or firewall in front of each cell, and so sets the number of cells. The first must
	// be NoRouter. It needs root.
	Routers []Router
	// Firewalled lists the indexes of cells that block unsolicited traffic. It needs root.
	Firewalled []int
	// Public gives each host a second, dual-stack interface with its default routes; see Cell.Public. Address is then on
	// the private one. It needs root, and excludes Routers.
	Public bool
	// Rented gives each host a /32 address and a default route to the operator, as cloud providers do. No frame passes
	// between two hosts. It needs root, and excludes Routers, Public and Version6.
	Rented bool
	// ResolvConf replaces /etc/resolv.conf for the cells' processes. It needs root.
	ResolvConf string
	// BindAny makes the cells listen on all addresses, which is the default outside tests. It needs root.
	BindAny bool
	// Labeled gives each cell the label number=N, counted from 0, so that a constraint can select it.
	Labeled bool
	// Named gives each cell its Name as host name.
	Named bool
	// Apart leaves every cell in a cluster of its own.
	Apart bool
	// NoToken starts the cells without a shared join token, so each opens the default join window.
	NoToken bool
	// Denied lists the indexes of the cells whose policy allows none of the Programs.
	Denied []int
	// Policy, if not nil, returns a cell's policy file in place of the default. It is called after the network is set
	// up and before any cell starts.
	Policy func(c *Cluster, cell int) (string, error) `json:"-"`
	// Prepare, if not nil, is called just before the first cell starts.
	Prepare func(*Cluster) error `json:"-"`
	// Resume is for cells to which Prepare gives the state of an existing cluster. They start together and join no one.
	Resume bool
	// GroupFile replaces /etc/group for the cells' processes. It needs root.
	GroupFile string
	// MemoryMiB, if not 0, limits the memory of each cell with its daemons and workloads. See CanLimitMemory.
	MemoryMiB int
	// DenyRing blocks io_uring with a seccomp filter, as container runtimes do.
	DenyRing bool
	// CellArguments are added to every cell's command line.
	CellArguments []string
	PolicyLines   string // appended to each host's policy
	// Modules are WebAssembly modules in Binaries that the hosts' policy lets workloads run.
	Modules []string
	// Log, if not nil, receives progress messages.
	Log func(format string, arguments ...any) `json:"-"`
}

// Cluster is a set of cells under the caller's control. Except for HTTP, its methods are not safe for concurrent use.
type Cluster struct {
	options   Options
	Directory string // contains all of the cluster's files
	Cells     []*Cell
	port      int
	network   network
	closed    bool
}

// Start starts all cells, joins them to one cluster and waits until every cell sees all others alive. It cleans up on
// failure.
func Start(ctx context.Context, options Options) (*Cluster, error) {
	c, err := prepare(options)
	if err != nil {
		return nil, err
	}
	if err := c.startCells(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("%w%s", err, c.logTails()), c.Close())
	}
	return c, nil
}

// made counts the clusters of this process, of which several may run at a time.
var made atomic.Int32

// prepare creates the directory, binaries, policies and network. It starts no process.
func prepare(options Options) (*Cluster, error) {
	if len(options.Routers) > 0 {
		options.Cells = len(options.Routers)
	}
	if options.Cells == 0 {
		options.Cells = 3
	}
	if options.Log == nil {
		options.Log = func(string, ...any) {}
	}

	directory := filepath.Join(os.TempDir(), fmt.Sprintf("%s-%d-%d", options.Name, os.Getpid(), made.Add(1)))
	if err := os.Mkdir(directory, 0o755); err != nil {
		return nil, err
	}

	c := &Cluster{options: options, Directory: directory, port: Port, network: loopback{}}
	err := errors.Join(os.Chmod(directory, 0o755), c.installPrograms())
	if err == nil {
		err = c.openNetwork()
	}

	for _, cell := range c.options.Firewalled {
		if err == nil {
			err = c.network.do(cell, raiseFirewall)
		}
	}

	if err == nil {
		err = errors.Join(c.writePolicies(), c.writeToken())
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}

	for i := range options.Cells {
		c.Cells = append(c.Cells, newCell(c, i))
	}

	return c, c.describe()
}

func (c *Cluster) openNetwork() (err error) {
	if len(c.options.Routers) > 0 {
		routed, err := newRouted(filepath.Join(c.Directory, "network"), c.options.Routers)
		if err == nil {
			c.network = routed
		}
		return err
	}

	if testenv.Has(testenv.NetworkNamespaces) && !c.options.Loopback {
		bridge, err := newBridged(filepath.Join(c.Directory, "network"), c.options.Cells, c.options.Subnet, c.options.Version6)
		if err == nil {
			c.network = bridge
		}
		if err == nil && c.options.Rented {
			err = bridge.separate(c.options.Cells)
		}
		if err == nil && c.options.Public {
			err = bridge.addPublicSegment(c.options.Cells)
		}

		return err
	}

	c.port, err = freePort(Port, c.options.Cells)
	return err
}

func (c *Cluster) installPrograms() error {
	if err := os.Mkdir(c.programs(), 0o755); err != nil {
		return err
	}

	names := slices.Concat(c.options.Programs, c.options.Helpers)
	for _, pkg := range core {
		names = append(names, filepath.Base(pkg))
	}

	for _, name := range append(names, c.options.Modules...) {
		if err := copyProgram(filepath.Join(c.options.Binaries, name), c.Program(name)); err != nil {
			return fmt.Errorf("install %s: %w", name, err)
		}
	}

	return os.Chmod(c.programs(), 0o755)
}

func (c *Cluster) programs() string { return filepath.Join(c.Directory, "bin") }

// Program returns the absolute path of an installed binary, for use in a workload file.
func (c *Cluster) Program(name string) string { return filepath.Join(c.programs(), name) }

// Namespaced reports whether every cell has a network of its own.
func (c *Cluster) Namespaced() bool { return len(c.network.names()) > 0 }

// Operator returns the address from which the test acts as a client.
func (c *Cluster) Operator() netip.Addr { return c.network.operator() }

// Listen opens a TCP listener on a free port at the operator's address.
func (c *Cluster) Listen() (net.Listener, error) {
	return c.network.listen(net.JoinHostPort(c.Operator().String(), "0"))
}

// Dial connects from the operator's address.
func (c *Cluster) Dial(ctx context.Context, kind, address string) (net.Conn, error) {
	return c.network.dial(ctx, kind, address)
}

// AtOperator calls f in the operator's network namespace. It needs root.
func (c *Cluster) AtOperator(f func() error) error {
	network, ok := c.network.(interface{ switchName() string })
	if !ok {
		return ErrNoLink
	}
	return InNamespace(network.switchName(), f)
}

// FreePort returns a port that is free on every cell, starting the search at the preferred one.
func (c *Cluster) FreePort(wanted int) (int, error) {
	if c.Namespaced() {
		return wanted, nil
	}
	return freePort(wanted, len(c.Cells))
}

func (c *Cluster) startCells(ctx context.Context) error {
	if c.options.Prepare != nil {
		if err := c.options.Prepare(c); err != nil {
			return err
		}
	}

	for _, cell := range c.Cells {
		if err := cell.Start(ctx); err != nil {
			return err
		}
		if c.options.Resume {
			continue
		}

		// The first cell bootstraps the cluster and the others join it.
		if err := cell.WaitActive(ctx, time.Minute); err != nil {
			return err
		}
	}

	if c.options.Apart {
		return nil
	}

	return c.WaitConverged(ctx, 45*time.Second)
}

// Running lists the cells that were started and not killed.
func (c *Cluster) Running() []*Cell {
	var running []*Cell
	for _, cell := range c.Cells {
		if cell.running {
			running = append(running, cell)
		}
	}
	return running
}

// WaitConverged waits until every running cell sees exactly the running cells alive.
func (c *Cluster) WaitConverged(ctx context.Context, limit time.Duration) error {
	want := len(c.Running())
	return WaitFor(ctx, limit, fmt.Sprintf("all %d cells to see each other", want), func(ctx context.Context) error {
		for _, cell := range c.Running() {
			status, err := cell.Status(ctx)
			if err != nil {
				return err
			}

			alive := 0
			for _, other := range status.Cells {
				if other.State == "alive" {
					alive++
				}
			}

			if alive != want {
				return fmt.Errorf("%s sees %d cells alive", cell.Name, alive)
			}
		}

		return nil
	})
}

// HTTP returns a client that connects from the operator's address and opens a new connection for each request.
func (c *Cluster) HTTP(timeout time.Duration) *http.Client {
	return &http.Client{Timeout: timeout, Transport: &http.Transport{
		DialContext: c.network.dial, DisableKeepAlives: true, Proxy: nil,
	}}
}

// Close kills every process of every cell and removes networks and files. It may be called twice.
func (c *Cluster) Close() error {
	if c.closed {
		return nil
	}

	c.closed = true
	var problems []error
	for _, cell := range c.Cells {
		problems = append(problems, cell.Kill())
	}

	problems = append(problems, membership{directory: c.witnessDirectory()}.killAll())
	problems = append(problems, membership{directory: consoleDirectory(c.Directory)}.killAll())
	problems = append(problems, c.network.close(), removeControlGroups(c.Directory))
	problems = append(problems, unmountBelow(c.Directory), os.RemoveAll(c.Directory))
	return errors.Join(problems...)
}

// logTails returns the end of each cell's log, for an error message.
func (c *Cluster) logTails() string {
	var text strings.Builder
	for _, cell := range c.Cells {
		if tail := cell.LogTail(2000); tail != "" {
			fmt.Fprintf(&text, "\n--- log of %s ---\n%s", cell.Name, tail)
		}
	}
	return text.String()
}

// Bounds of the pause between two checks. The minimum is short because benchmarks time these waits.
const pollMin, pollMax = 50 * time.Millisecond, time.Second

// WaitFor repeats check until it returns nil. On timeout it returns the last error. The pause grows with the
// duration of the check and of the wait, so that polling leaves the CPU to the work that it waits for.
func WaitFor(ctx context.Context, limit time.Duration, what string, check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	last := errors.New("not checked yet")
	for start := time.Now(); ; {
		began := time.Now()
		err := check(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			last = err
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("waited %v for %s: %w", limit, what, last)
		case <-time.After(min(max(4*time.Since(began), time.Since(start)/30, pollMin), pollMax)):
		}
	}
}
