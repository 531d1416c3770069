package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/testenv"
)

// suite is a test binary and the tests to run from it.
type suite struct {
	name, packagePath, run string
	leave                  string // tests that run elsewhere, because they are slow under emulation or need a program that the VM lacks
	counted                bool   // a benchmark; its guest's clock advances by instruction count
	old                    bool   // it runs on Linux 5.10
	onRequest              bool   // it runs only if -only names it
	// skips lists the tests that may skip, with the reason. Any other skip is a failure.
	skips map[string]string
}

// suites are ordered from low-level to high-level.
var suites = []suite{
	{name: "cgroup", packagePath: "./runnerd/cgroup", run: "."},
	// An emulated CPU runs Go code for so long that the runtime's own context switches dominate.
	{name: "reactor", packagePath: "./meshd/daemon/reactor", run: ".", leave: "ContextSwitches", skips: map[string]string{
		"TestSleepIsNotCountedAsIOWait": "it belongs to the soak tier",
	}},
	{name: "seccomp", packagePath: "./runnerd/sandbox/seccomp", run: "."},
	{name: "store", packagePath: "./runnerd/image/store", run: ".", leave: "ManyLayers|ScratchSpaceIsLimited|AFullDiskRefuses"},
	{name: "shim", packagePath: "./runnerd/shim", run: "^TestSandbox", leave: "NothingIsLeftBehind|UsersAreThoseOfTheImage"},
	{name: "datapath", packagePath: "./bpfd/datapath", run: "."},
	{name: "guest", packagePath: "./runnerd/guest", run: "."},
	{name: "bpfd", packagePath: "./bpfd", run: "^TestTunnelPaths"},
	// These tests of the container network need no program but busybox.
	{name: "podnet", packagePath: "./runnerd/podnet", run: "^TestPublishedPort|IPv6Clients|UDPFlow"},
	{name: "wireguard", packagePath: "./bpfd", run: "^TestKernelThroughput", counted: true, onRequest: true},
	{name: "netem", packagePath: "./test/bench/netem", run: "CUBIC/1pct", counted: true},

	// Linux 5.10 lacks all that 5.15 lacks. It also lacks mount_setattr, so it cannot start a container.
	{name: "old-doctor", packagePath: "./cli/host/doctor", run: "Features", old: true},
	{name: "old-reactor", packagePath: "./meshd/daemon/reactor", run: "(DefaultDriver|Echo|Coalesced|Runs|Watch|Wake)/epoll", old: true},
	{name: "old-store", packagePath: "./runnerd/image/store", run: "Owners|WhiteoutsStay|Idempotent", old: true},
	{name: "old-datapath", packagePath: "./bpfd/datapath", run: "./^from", leave: "XDPEncapsulates|Maglev", old: true},
	{name: "old-balancer", packagePath: "./bpfd/balancer", run: ".", old: true},
	{name: "old-firewall", packagePath: "./bpfd/firewall", run: ".", leave: "DockersChain|FirewallThatDrops|NftCanList", old: true},
	{name: "old-cgroup", packagePath: "./runnerd/cgroup", run: "Deadline|RealGroups", old: true},
	{name: "old-bpfd", packagePath: "./bpfd", run: "^TestTunnelPaths|VIP", old: true},
	{name: "old-podnet", packagePath: "./runnerd/podnet", run: "^TestPublishedPort|IPv6Clients|UDPFlow", old: true},
	{name: "old-blockd", packagePath: "./volumed/blockd", run: "LastInItsMountNamespace", old: true},
	{name: "old-mountd", packagePath: "./volumed/mountd", run: "PowerCut|Room", old: true},
}

// byGuest groups the suites that can share a guest.
func byGuest(chosen []suite) (groups [][]suite) {
	for _, s := range chosen {
		i := slices.IndexFunc(groups, func(group []suite) bool { return group[0].old == s.old && group[0].counted == s.counted })
		if i < 0 {
			i = len(groups)
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], s)
	}

	return groups
}

// programs are the binaries that the suites run.
var programs = []string{"./cmd/colloid", "./cmd/runnerd", "./cmd/runnerd-shim", "./runnerd/sandbox/escape"}

// Directories on the guest's disk.
const (
	testsName    = "t"
	programsName = "p"
)

// choose returns the suites selected by the flags.
func choose() ([]suite, error) {
	var chosen []suite
	for _, s := range suites {
		isNamed := slices.Contains(strings.Split(*only, ","), s.name)
		if !isNamed && (*only != "" || s.onRequest) {
			continue
		}
		if *pattern != "" {
			s.run, s.leave = *pattern, ""
		}

		s.counted = s.counted || *counted
		chosen = append(chosen, s)
	}

	if len(chosen) == 0 {
		var names []string
		for _, s := range suites {
			names = append(names, s.name)
		}
		return nil, fmt.Errorf("unknown suite %q: choose from %s", *only, strings.Join(names, ", "))
	}

	return chosen, nil
}

// compile builds the test binaries of the suites and the programs that they start.
func compile(ctx context.Context, root string, chosen []suite) error {
	build := func(arguments ...string) error {
		command := exec.CommandContext(ctx, "go", arguments...)
		command.Env = append(os.Environ(), "CGO_ENABLED=0", "GOARCH=amd64", "GOOS=linux")
		command.Stderr = os.Stderr
		if err := command.Run(); err != nil {
			return fmt.Errorf("go %s: %w", strings.Join(arguments, " "), err)
		}
		return nil
	}

	for _, name := range []string{testsName, programsName} {
		if err := os.Mkdir(filepath.Join(root, name), 0o755); err != nil {
			return err
		}
	}

	for _, s := range chosen {
		path := filepath.Join(root, testsName, s.name+".test")
		// The build runs in the package's directory because bench is a module of its own.
		if err := build(slices.Concat([]string{"test", "-C", s.packagePath, "-c", "-o", path}, testenv.BuildFlags)...); err != nil {
			return err
		}
	}

	return build(slices.Concat([]string{"build", "-o", filepath.Join(root, programsName) + "/"}, testenv.BuildFlags, programs)...)
}
