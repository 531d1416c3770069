package cluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"colloid.net/internal/testenv"
)

// HostsOptions describe a set of hosts. Name and Binaries are required.
type HostsOptions struct {
	Name     string // prefix of the directory: "colloid-hosts"
	Hosts    int    // default 3
	Binaries string // directory with the laptop's colloid
	Layout   Layout // default: one LAN
	// Release is the code name of the hosts' Debian, or Ubuntu. The default is this machine's.
	Release string
	// Packages are Debian packages that the hosts have besides the minimal system.
	Packages []string
	// Detached lets the hosts outlive the calling process. Otherwise they lose power when it exits.
	Detached bool
}

// Hosts is a set of fresh Debian machines, and a laptop that can log in to them as root@host1, admin@host2 and so on.
// Colloid is not installed on them.
type Hosts struct {
	// Cluster has no cells. It provides the directory and the laptop's place in the network.
	*Cluster
	All []*Host

	record hostsRecord
}

// hostsRecordName is the file that lets another process control the hosts.
const hostsRecordName = "hosts.json"

type hostsRecord struct {
	Options HostsOptions `json:"options"`
	// Groups holds the parent of the hosts' cgroups in each hierarchy. The first is in cgroup v2.
	Groups []string `json:"cgroups"`
}

// hostControllers are the cgroup controllers that runnerd uses.
var hostControllers = []string{"cpu", "cpuacct", "memory", "pids"}

// CheckHosts returns an error that names what this machine lacks to run hosts, or nil.
func CheckHosts() error {
	if !testenv.Has(testenv.Containers) || !testenv.Has(testenv.BlockDevices) {
		return errors.New("needs root, with namespaces, FUSE and loop devices")
	}

	for _, program := range []string{"mmdebstrap", "mke2fs", "ip", "ssh"} {
		if _, err := exec.LookPath(program); err != nil {
			return errors.New("needs Debian or Ubuntu with the packages mmdebstrap, e2fsprogs, iproute2 and openssh-client")
		}
	}

	if hostGroupBase() == "" {
		return errors.New("needs cgroup v2 with delegated controllers, or beside cgroup v1")
	}

	return nil
}

// hostGroupBase returns the cgroup v2 directory below which a host can limit its containers, or "".
func hostGroupBase() string {
	base := controlGroupBase()
	if base == "" || legacyBase("memory") != "" {
		return base
	}

	// A cgroup that has processes, as ours does, cannot delegate controllers.
	for ; ; base = filepath.Dir(base) {
		text, err := os.ReadFile(filepath.Join(base, "cgroup.subtree_control"))
		if err != nil {
			return ""
		}

		delegated := strings.Fields(string(text))
		if slices.Contains(delegated, "cpu") && slices.Contains(delegated, "memory") {
			return base
		}
	}
}

// StartHosts boots new hosts and waits until they accept logins. It cleans up on failure.
func StartHosts(ctx context.Context, options HostsOptions) (*Hosts, error) {
	if err := CheckHosts(); err != nil {
		return nil, err
	}

	options.Hosts = cmp.Or(options.Hosts, 3)
	if err := options.Layout.check(options.Hosts); err != nil {
		return nil, err
	}

	directory := filepath.Join(os.TempDir(), fmt.Sprintf("%s-%d-%d", options.Name, os.Getpid(), made.Add(1)))
	if err := os.Mkdir(directory, 0o755); err != nil {
		return nil, err
	}

	s := &Hosts{Cluster: &Cluster{Directory: directory, network: loopback{}}, record: hostsRecord{Options: options}}
	if err := s.start(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}

	return s, nil
}

// hostsSubnet is the same for all sets of hosts, since each has a network of its own.
const hostsSubnet = 77

func (s *Hosts) start(ctx context.Context) error {
	network, err := newBridged(filepath.Join(s.Directory, "network"), 0, hostsSubnet, false)
	if err != nil {
		return err
	}

	s.network = network
	s.addHosts()
	for _, step := range []func() error{s.createGroups, s.save, s.describe, s.createSites, s.createLaptop} {
		if err := step(); err != nil {
			return err
		}
	}

	return s.Each(func(h *Host) error { return h.Replace(ctx) })
}

func (s *Hosts) addHosts() {
	for i := range s.record.Options.Hosts {
		name := fmt.Sprint("host", i+1)
		port := s.portOf(i)
		s.All = append(s.All, &Host{
			Name: name, Address: port.address.Addr(), Directory: filepath.Join(s.Directory, name), set: s, index: i, port: port,
		})
	}
}

func (s *Hosts) createGroups() error {
	bases := []string{hostGroupBase()}
	for _, controller := range hostControllers {
		if base := legacyBase(controller); base != "" && !slices.Contains(bases, base) {
			bases = append(bases, base)
		}
	}

	for _, base := range bases {
		group := filepath.Join(base, filepath.Base(s.Directory))
		if err := os.Mkdir(group, 0o755); err != nil {
			return err
		}
		s.record.Groups = append(s.record.Groups, group)

		// Each of these settings exists in only one of the hierarchies.
		_ = os.WriteFile(filepath.Join(group, "cpu.shares"), fmt.Append(nil, 1024*len(s.All)), 0)
		_ = os.WriteFile(filepath.Join(group, "cgroup.subtree_control"), []byte("+cpu +memory +pids"), 0)
	}

	return nil
}

func (s *Hosts) save() error {
	text, err := json.Marshal(s.record)
	if err != nil {
		return err
	}

	return os.WriteFile(filepath.Join(s.Directory, hostsRecordName), text, 0o644)
}

// OpenHosts takes control of hosts that another process started. Find lists their directories. If the directory is that
// of an ordinary cluster, the error matches fs.ErrNotExist.
func OpenHosts(directory string) (*Hosts, error) {
	text, err := os.ReadFile(filepath.Join(directory, hostsRecordName))
	if err != nil {
		return nil, err
	}

	c, err := Open(directory)
	if err != nil {
		return nil, err
	}

	s := &Hosts{Cluster: c}
	if err := json.Unmarshal(text, &s.record); err != nil {
		return nil, fmt.Errorf("read hosts %s: %w", directory, err)
	}

	s.addHosts()
	return s, nil
}

// Each calls f for all hosts at once, and returns their errors.
func (s *Hosts) Each(f func(*Host) error) error {
	problems := make([]error, len(s.All))
	var group sync.WaitGroup
	for i, h := range s.All {
		group.Go(func() { problems[i] = f(h) })
	}

	group.Wait()
	return errors.Join(problems...)
}

// Close cuts the power of all hosts, and removes their disks, the network and the laptop. It may be called twice.
func (s *Hosts) Close() error {
	problems := []error{s.Each((*Host).PowerOff), s.stopLinks()}
	for _, group := range s.record.Groups {
		problems = append(problems, removeGroups(groupTree(group)))
	}

	problems = append(problems, s.Cluster.Close())
	return errors.Join(problems...)
}

// Except returns all hosts but one.
func (s *Hosts) Except(h *Host) []*Host {
	return slices.DeleteFunc(slices.Clone(s.All), func(other *Host) bool { return other == h })
}

// Home returns the laptop's home directory.
func (s *Hosts) Home() string { return filepath.Join(s.Directory, "laptop") }

// laptopScript configures ssh, which ignores $HOME and so needs a wrapper, and keeps Buildah's images on the laptop.
const laptopScript = `ssh-keygen -q -t ed25519 -N '' -f id
printf '#!/bin/sh\nexec %s -F %s/ssh_config "$@"\n' "$(command -v ssh)" "$PWD" >bin/ssh
chmod +x bin/ssh
cat >>ssh_config <<END
Host *
IdentityFile $PWD/id
IdentitiesOnly yes
UserKnownHostsFile $PWD/known_hosts
StrictHostKeyChecking accept-new
KexAlgorithms curve25519-sha256
BatchMode yes
LogLevel ERROR
END
printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/.images"\nrunroot = "%s/.run"\n' "$PWD" "$PWD" >storage.conf`

func (s *Hosts) createLaptop() error {
	bin := filepath.Join(s.Home(), "bin")
	if err := os.MkdirAll(bin, 0o755); err != nil {
		return err
	}
	if err := copyProgram(filepath.Join(s.record.Options.Binaries, "colloid"), filepath.Join(bin, "colloid")); err != nil {
		return err
	}

	var config []byte
	for _, h := range s.All {
		config = fmt.Appendf(config, "Host %s\nHostName %s\n", h.Name, h.Address)
	}
	if err := os.WriteFile(filepath.Join(s.Home(), "ssh_config"), config, 0o644); err != nil {
		return err
	}

	setup := exec.Command("sh", "-euc", laptopScript)
	setup.Dir = s.Home()
	return runQuietly("set up the laptop", setup)
}

// Environment returns the environment of the laptop's commands.
func (s *Hosts) Environment() []string {
	return []string{
		"HOME=" + s.Home(),
		"USER=anna",
		"PATH=" + filepath.Join(s.Home(), "bin") + ":" + os.Getenv("PATH"),
		"COLLOID_BUILDER=buildah",
		"CONTAINERS_STORAGE_CONF=" + filepath.Join(s.Home(), "storage.conf"),
	}
}

// Shell runs a script in the laptop's home directory, with the arguments as $1 and so on. The script stops at the first
// command that fails. An exit status other than 0 is reported in the result, and is not an error.
func (s *Hosts) Shell(ctx context.Context, script string, arguments ...string) (Result, error) {
	var output, problems bytes.Buffer
	command := exec.CommandContext(ctx, "sh", append([]string{"-ec", script, "sh"}, arguments...)...)
	command.Dir = s.Home()
	command.Env = s.Environment()
	command.Stdout = &output
	command.Stderr = &problems
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	command.Cancel = func() error { return syscall.Kill(-command.Process.Pid, syscall.SIGKILL) }
	command.WaitDelay = time.Second
	if err := s.AtOperator(command.Start); err != nil {
		return Result{}, err
	}

	_ = command.Wait() // the exit status says it all
	return Result{Output: output.String(), Errors: problems.String(), Exit: command.ProcessState.ExitCode()}, ctx.Err()
}

// ProvidePackages puts a release where the laptop's colloid looks for one, as "make packages" does. If directory is
// empty, it packages HostsOptions.Binaries.
func (s *Hosts) ProvidePackages(ctx context.Context, directory string) error {
	source, err := filepath.Abs(cmp.Or(directory, s.record.Options.Binaries))
	if err != nil {
		return err
	}

	dist := filepath.Join(s.Home(), "dist")
	if directory == "" {
		return packagePrograms(ctx, dist, source)
	}
	if _, err := os.Stat(filepath.Join(source, "SHA256SUMS")); err != nil {
		return fmt.Errorf("find the packages: %w", err)
	}

	return os.Symlink(source, dist)
}

// NewestCompose returns the path at which .ci/install puts the newest Docker Compose.
func NewestCompose() string {
	cache, _ := os.UserCacheDir() // without one, the path does not exist
	return filepath.Join(cache, "colloid/conda/docker-compose=5/bin/docker-compose")
}

// InstallCompose makes a program of this machine the plugin behind `docker compose` on all hosts.
func (s *Hosts) InstallCompose(ctx context.Context, program string) error {
	return s.Each(func(h *Host) error {
		const script = `ssh "root@$1" "cd /usr/libexec/docker/cli-plugins && cat >docker-compose && chmod +x docker-compose" <"$2"`
		result, err := s.Shell(ctx, script, h.Name, program)
		if err == nil && result.Exit != 0 {
			return fmt.Errorf("install Compose on %s: %s: run .ci/install .ci/packages-soak", h.Name, strings.TrimSpace(result.Errors))
		}
		return err
	})
}

// Diagnose returns the last lines of Colloid's journal and its status on each running host.
func (s *Hosts) Diagnose(lines int) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	script := fmt.Sprintf("journalctl -q -o short-precise -n %d -u 'colloid*'; colloid status", lines)
	var text strings.Builder
	for _, h := range s.All {
		fmt.Fprintf(&text, "\n--- %s is %s ---\n", h.Name, h.State())
		if h.State() == "running" {
			output, _ := h.Run(ctx, script) // status fails if there is an alarm
			text.WriteString(output)
		}
	}

	return text.String()
}
