package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/ipc/api"
)

// Cell is one machine of the cluster.
type Cell struct {
	ClientEnvironment []string // added to the commands of Run

	Name      string
	Address   netip.Addr
	Directory string   // state root
	Join      []string // if not nil, replaces the --join arguments at the next Start
	cluster   *Cluster
	number    int
	group     string // cgroup; "" = none
	keeper    int    // PID; 0 = none
	isolated  bool   // named in the current partition
	running   bool
	bare      bool // the host's address has been removed
}

func newCell(c *Cluster, number int) *Cell {
	name := "cell-" + strconv.Itoa(number+1)
	return &Cell{Name: name, Address: c.network.address(number), Directory: filepath.Join(c.Directory, name),
		cluster: c, number: number}
}

// Socket returns the path of the cell's API socket.
func (c *Cell) Socket() string { return filepath.Join(c.Directory, "run", "colloid.sock") }

func (c *Cell) logPath() string { return filepath.Join(c.cluster.Directory, c.Name+".log") }

// Start starts the cell's launcher, or restarts it after Kill. It does not wait for the cell to be ready.
func (c *Cell) Start(context.Context) error {
	if c.running {
		return fmt.Errorf("%s is already running", c.Name)
	}

	log, err := os.OpenFile(c.logPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()

	self, err := os.Executable()
	if err != nil {
		return err
	}

	keeper := exec.Command(self, c.arguments()...)
	keeper.Env = append(os.Environ(), keeperVariable+"=1",
		keeperCPUVariable+"="+legacyCPUGroup(c.cluster.Directory, c.Name))
	memoryGroup, err := legacyMemoryGroup(c.cluster.Directory, c.Name, c.cluster.options.MemoryMiB)
	if err != nil {
		return err
	}

	keeper.Env = append(keeper.Env, keeperMemoryVariable+"="+memoryGroup)
	if c.cluster.options.GroupFile != "" {
		keeper.Env = append(keeper.Env, keeperGroupVariable+"="+c.cluster.options.GroupFile)
	}
	if c.cluster.options.ResolvConf != "" {
		keeper.Env = append(keeper.Env, keeperResolvVariable+"="+c.cluster.options.ResolvConf)
	}
	if c.cluster.options.DenyRing {
		keeper.Env = append(keeper.Env, keeperDenyVariable+"=1")
	}

	keeper.Stdout, keeper.Stderr = log, log
	keeper.Dir = "/"
	keeper.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // keep Ctrl-C from reaching the cell
	leaf, err := c.createGroup()
	if err != nil {
		return err
	}

	err = startInGroup(leaf, keeper, func() error { return c.Do(keeper.Start) })
	if err != nil {
		return fmt.Errorf("start %s: %w", c.Name, err)
	}

	c.keeper = keeper.Process.Pid
	go func() { _ = keeper.Wait() }() // only to reap it
	c.running = true
	c.cluster.options.Log("started %s at %s", c.Name, c.Address)
	return c.cluster.describe()
}

// Endpoint returns the cell's address and port, as `colloid connect` takes them.
func (c *Cell) Endpoint() string {
	return netip.AddrPortFrom(c.Address, uint16(c.cluster.port)).String()
}

func (c *Cell) arguments() []string {
	bind := c.Endpoint()
	if c.cluster.options.BindAny {
		bind = netip.AddrPortFrom(netip.IPv6Unspecified(), uint16(c.cluster.port)).String()
		if c.Address.Is4() {
			bind = netip.AddrPortFrom(netip.IPv4Unspecified(), uint16(c.cluster.port)).String()
		}
	}

	arguments := []string{c.cluster.Program("colloid"), "--directory", c.Directory, "--bind", bind,
		"--config-dir", c.cluster.ConfigDirectory(c.number)}
	if c.cluster.options.Named {
		arguments = append(arguments, "--hostname", c.Name)
	}
	if c.cluster.options.Labeled {
		arguments = append(arguments, "--label", "number="+strconv.Itoa(c.number))
	}
	if !c.cluster.options.NoToken && !c.cluster.options.Resume {
		arguments = append(arguments, "--join-token-file", c.cluster.tokenPath())
	}

	if c.Join != nil {
		arguments = append(arguments, c.Join...)
	} else if c.number > 0 && !c.cluster.options.Apart && !c.cluster.options.Resume {
		arguments = append(arguments, "--join", c.cluster.Cells[0].Endpoint())
	}

	return append(arguments, c.cluster.options.CellArguments...)
}

func (c *Cell) membership() membership {
	return membership{namespace: c.cluster.network.namespaceLink(c.number), directory: c.Directory, group: c.group,
		keeper: c.keeper}
}

// Processes lists every process of the cell: keeper, launcher, daemons, workloads.
func (c *Cell) Processes() []int { return c.membership().find() }

// Kill sends SIGKILL to all of the cell's processes, simulating a power loss. The state directory is kept, so Start can
// restart the cell.
func (c *Cell) Kill() error {
	legacy := legacyGroups(c.Processes())
	err := errors.Join(c.membership().killAll(), unmountBelow(c.Directory), removeGroups(legacy))
	c.running, c.keeper = false, 0
	if err == nil && c.group != "" {
		// Up to at least Linux 6.18, a process cloned into a previously killed cgroup is killed immediately.
		err = removeGroups(groupTree(c.group))
		c.group = ""
	}

	return err
}

// KillProgram sends SIGKILL to one daemon ("meshd", "runnerd", or "colloid" for the launcher) and returns the number of
// processes killed.
func (c *Cell) KillProgram(name string) (int, error) { return c.SignalProgram(name, unix.SIGKILL) }

// SignalProgram sends a signal to one daemon of the cell and returns how many processes got it.
func (c *Cell) SignalProgram(name string, signal unix.Signal) (int, error) {
	killed := 0
	for _, id := range c.Processes() {
		// Skip shims, which may run the same binary with a subcommand.
		line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", id))
		if err != nil || binaryOf(id) != c.cluster.Program(name) || !strings.Contains(string(line), "\x00--") {
			continue
		}
		if err := unix.Kill(id, signal); err != nil && !errors.Is(err, unix.ESRCH) {
			return killed, err
		}

		killed++
	}

	return killed, nil
}

// KillShims sends SIGKILL to all of the cell's shims and returns their number.
func (c *Cell) KillShims() int {
	killed := 0
	for _, id := range c.Processes() {
		line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", id))
		if err == nil && strings.HasSuffix(string(line), "\x00shim\x00") && unix.Kill(id, unix.SIGKILL) == nil {
			killed++
		}
	}
	return killed
}

// Relaunch restarts a killed launcher once its daemons have exited. Surviving workloads stay under the previous keeper
// process.
func (c *Cell) Relaunch(ctx context.Context) error {
	err := WaitFor(ctx, time.Minute, "the daemons of "+c.Name+" to exit", func(context.Context) error {
		for _, id := range c.Processes() {
			switch exe := readLink(fmt.Sprintf("/proc/%d/exe", id)); exe {
			case c.cluster.Program("meshd"), c.cluster.Program("colloid"):
				return fmt.Errorf("%s (process %d) is still running", exe, id)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	c.running = false
	return c.Start(ctx)
}

// Running returns the PID and initial environment of each process in the cell that runs the installed binary.
func (c *Cell) Running(program string) map[int][]string {
	found := map[int][]string{}
	for _, id := range c.Processes() {
		if readLink(fmt.Sprintf("/proc/%d/exe", id)) != c.cluster.Program(program) {
			continue
		}
		environment, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", id))
		if err == nil { // otherwise it has exited
			found[id] = strings.Split(strings.TrimRight(string(environment), "\x00"), "\x00")
		}
	}

	return found
}

// Do runs f on a thread inside the cell's network.
func (c *Cell) Do(f func() error) error { return c.cluster.network.do(c.number, f) }

// Pause suspends all of the cell's processes until Resume.
func (c *Cell) Pause() { c.membership().signalAll(unix.SIGSTOP) }

// Resume resumes the processes that Pause suspended.
func (c *Cell) Resume() { c.membership().signalAll(unix.SIGCONT) }

// Cut disconnects the cell from the network until Heal. It returns ErrNoLink if cells have no network namespaces.
func (c *Cell) Cut() error { return c.cluster.network.setLink(c.number, false) }

// SetAddress replaces the cell's address, as DHCP would. An invalid address only removes it. It requires a bridged
// network.
func (c *Cell) SetAddress(to netip.Addr) error {
	return c.Do(func() error {
		link, err := netlink.LinkByName(cellLink)
		if err != nil {
			return err
		}

		bits := 24
		if c.Address.Is6() {
			bits = 64
		}

		if !c.bare {
			old, err := netlink.ParseAddr(netip.PrefixFrom(c.Address, bits).String())
			if err != nil {
				return err
			}
			if err := netlink.AddrDel(link, old); err != nil {
				return err
			}
			c.bare = true
		}

		if !to.IsValid() {
			return nil
		}

		address, err := netlink.ParseAddr(netip.PrefixFrom(to, bits).String())
		if err != nil {
			return err
		}
		if to.Is6() {
			address.Flags = unix.IFA_F_NODAD // skip duplicate address detection
		}

		c.Address, c.bare = to, false
		return netlink.AddrAdd(link, address)
	})
}

// Heal reconnects the cell after Cut.
func (c *Cell) Heal() error { return c.cluster.network.setLink(c.number, true) }

// Rebind makes the cell's NATs drop their mappings and use new ports.
func (c *Cell) Rebind() error {
	if routed, ok := c.cluster.network.(*routed); ok {
		return routed.rebind(c.number)
	}
	return ErrNoLink
}

// Router returns the kind of NAT or firewall in front of the cell.
func (c *Cell) Router() Router {
	if routed, ok := c.cluster.network.(*routed); ok {
		return routed.routers[c.number]
	}
	return NoRouter
}

// Result is the outcome of a CLI command.
type Result struct {
	Output, Errors string // standard output and standard error
	Exit           int
}

// cliTimeout is the timeout for one CLI command.
const cliTimeout = 60 * time.Second

// Run runs `colloid` with the cell's socket. An exit status other than 0 is not an error.
func (c *Cell) Run(ctx context.Context, arguments ...string) (Result, error) {
	return c.run(ctx, nil, arguments...)
}

// CLI prepares a `colloid` command for the cell. The operator key defaults to one in the cluster's directory.
func (c *Cell) CLI(ctx context.Context, arguments ...string) *exec.Cmd {
	command := exec.CommandContext(ctx, c.cluster.Program("colloid"),
		append([]string{"--socket", c.Socket()}, arguments...)...)
	command.Env = c.clientEnvironment()
	return command
}

// clientEnvironment gives all commands of a cluster the same operator key and configuration.
func (c *Cell) clientEnvironment() []string {
	key := "COLLOID_OPERATOR_KEY=" + filepath.Join(c.cluster.Directory, "operator.key")
	settings := "XDG_CONFIG_HOME=" + filepath.Join(c.cluster.Directory, "config")
	return slices.Concat([]string{key}, os.Environ(), []string{settings}, c.ClientEnvironment)
}

func (c *Cell) run(ctx context.Context, user *syscall.Credential, arguments ...string) (Result, error) {
	ctx, cancel := context.WithTimeout(ctx, cliTimeout)
	defer cancel()

	command := c.CLI(ctx, arguments...)
	command.SysProcAttr = &syscall.SysProcAttr{Credential: user}
	var output, messages bytes.Buffer
	command.Stdout, command.Stderr = &output, &messages
	err := command.Run()
	result := Result{Output: output.String(), Errors: messages.String(), Exit: command.ProcessState.ExitCode()}
	var failed *exec.ExitError
	if errors.As(err, &failed) && ctx.Err() == nil {
		return result, nil
	}

	return result, err
}

// RunAs is like Run but runs as another user, who must have access to the cluster's directory. It needs root.
func (c *Cell) RunAs(ctx context.Context, user syscall.Credential, arguments ...string) (Result, error) {
	return c.run(ctx, &user, arguments...)
}

// Command is like Run but returns the output, or an error if the exit status is not 0.
func (c *Cell) Command(ctx context.Context, arguments ...string) (string, error) {
	result, err := c.Run(ctx, arguments...)
	if err == nil && result.Exit != 0 {
		err = fmt.Errorf("colloid %v on %s: exit status %d: %s", arguments, c.Name, result.Exit, result.Errors)
	}
	return result.Output, err
}

// Status asks the cell for its view of the cluster, including metrics. It calls the API directly: tests poll it, and
// starting the CLI each time would take the CPU from the cells.
func (c *Cell) Status(ctx context.Context) (*api.Status, error) {
	client, err := api.Dial(c.Socket())
	if err != nil {
		return nil, fmt.Errorf("status of %s: %w", c.Name, err)
	}
	defer client.Close()
	defer context.AfterFunc(ctx, func() { client.Close() })()

	const withMetrics = 1
	status, err := api.ReadStatus(client.DoJSON, withMetrics)
	if err != nil {
		return nil, fmt.Errorf("status of %s: %w", c.Name, err)
	}

	return status, nil
}

// WaitActive waits until the cell's state is active and its runnerd is ready.
func (c *Cell) WaitActive(ctx context.Context, limit time.Duration) error {
	return WaitFor(ctx, limit, c.Name+" to become active", func(ctx context.Context) error {
		if len(c.Processes()) == 0 {
			return errors.New("the cell's processes have exited")
		}

		status, err := c.Status(ctx)
		if err != nil {
			return err
		}
		if status.Cell.State != "active" {
			return fmt.Errorf("the cell is %s", status.Cell.State)
		}

		// meshd can be active before runnerd listens, and apply needs both.
		isStarting := func(h api.HelperInfo) bool { return h.Name == "runnerd" && !h.Connected }
		if slices.ContainsFunc(status.Cell.Helpers, isStarting) {
			return errors.New("runnerd is not connected")
		}

		return nil
	})
}

// LogTail returns the last size bytes of the cell's log.
func (c *Cell) LogTail(size int64) string {
	file, err := os.Open(c.logPath())
	if err != nil {
		return ""
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return ""
	}

	tail := make([]byte, min(size, info.Size()))
	n, err := file.ReadAt(tail, info.Size()-int64(len(tail)))
	if err != nil && n == 0 {
		return ""
	}

	return string(tail[:n])
}
