// Package demo shows Colloid on one machine. It takes the Compose project examples/bakery through an update, a power cut, a
// bad migration with and without a rehearsal, and a rollback, and measures what a visitor sees. A machine that cannot run the
// bakery gets a simpler tour. The demo can also rehearse a user's own project.
package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// Options configure a demo.
type Options struct {
	// Cluster must allow hello and hello.wasm, and its binaries must include bakery.
	Cluster cluster.Options
	// Hosts is 3, or 2 for two hosts and a witness. The tour always has three.
	Hosts int
	// Keep leaves the cluster running after a successful demo.
	Keep bool
	// Tour selects the tour even if the bakery could run.
	Tour bool
	// File, if not empty, is a Compose file to rehearse in place of the bakery.
	File string
}

func (o Options) describeHosts() string {
	if o.Hosts == 2 {
		return "two hosts and a witness"
	}
	return "three hosts"
}

// Run plays the demo on a new cluster. The working directory must be in the source tree, which has the examples.
func Run(ctx context.Context, options Options) error {
	if options.File != "" {
		return rehearse(ctx, options)
	}

	if _, err := testenv.ModuleRoot(); err != nil {
		return fmt.Errorf("find the examples: %w; run the demo in Colloid's source tree", err)
	}
	if !options.Keep {
		options.Cluster.Helpers = without(options.Cluster.Helpers, "consoled", "controld")
	}
	if options.Tour {
		return runTour(ctx, options, fullTour)
	}

	if err := checkMachine(); err != nil {
		announceTour(err)
		return runTour(ctx, options, fullTour)
	}

	if err := checkKernelAndDisk(); err != nil {
		announceTour(err)
		return runTour(ctx, options, basicTour)
	}

	if !options.Keep {
		options.Cluster.Helpers = without(options.Cluster.Helpers, "gwd")
		options.Cluster.Programs = nil
		options.Cluster.Modules = nil
	}
	return runStory(ctx, options)
}

func without(names []string, unwanted ...string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(unwanted, name) })
}

// checkKernelAndDisk returns what a machine that allows containers still lacks to start one.
func checkKernelAndDisk() error {
	if err := unix.MountSetattr(-1, "", 0, &unix.MountAttr{}); errors.Is(err, unix.ENOSYS) {
		return errors.New("containers need Linux 5.15 or later")
	}

	overlay, err := unix.Fsopen("overlay", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return fmt.Errorf("containers need overlayfs (%w)", err)
	}
	unix.Close(overlay)

	if _, err := new(nftables.Conn).ListTables(); err != nil {
		return fmt.Errorf("containers need nftables (%w)", err)
	}

	var disk unix.Statfs_t
	if err := unix.Statfs(os.TempDir(), &disk); err != nil {
		return err
	}
	if disk.Type == unix.OVERLAYFS_SUPER_MAGIC {
		return fmt.Errorf("containers cannot keep their files in %s, which is on overlayfs (set TMPDIR)", os.TempDir())
	}
	if disk.Bavail*uint64(disk.Bsize) < 4<<30 {
		return fmt.Errorf("the bakery needs 4 GiB of free space in %s", os.TempDir())
	}
	return nil
}

func announceTour(cause error) {
	line, _, _ := strings.Cut(cause.Error(), "\n")
	fmt.Printf("Running a simpler tour instead of the full demo, because %s.\n\n", line)
}

// checkMachine returns what this machine or user lacks to run the bakery.
func checkMachine() error {
	if err := checkContainers(); err != nil {
		return err
	}
	if findPostgreSQL() == "" {
		return errors.New("PostgreSQL is missing, and `apt-get install postgresql` did not provide it")
	}

	return nil
}

// checkContainers returns what this machine or user lacks to run containers on synchronous volumes.
func checkContainers() error {
	if os.Geteuid() != 0 {
		return errors.New("containers need root (try `sudo make demo`)")
	}
	if !testenv.Has(testenv.Containers) {
		return errors.New("containers need namespaces, which root may not create here")
	}
	if err := testenv.Probe(testenv.BlockDevices); err != nil {
		return fmt.Errorf("synchronous volumes need FUSE, loop devices and e2fsprogs (%w)", err)
	}

	return nil
}

// InstallPackages tries to install the Debian packages that the bakery lacks, if containers can run. It neither starts nor
// enables their services.
func InstallPackages() {
	_, err := os.Stat("/sbin/mkfs.ext4")
	hasAll := err == nil && findPostgreSQL() != ""
	if hasAll || !testenv.Has(testenv.Containers) {
		return
	}

	install := exec.Command(".ci/install", ".ci/packages-demo")
	install.Dir, err = testenv.ModuleRoot()
	if err != nil {
		return
	}

	install.Stdout = os.Stdout
	_ = install.Run() // checkMachine reports what is still missing
}

// awaitHealth waits until all hosts are up, and none has an alarm that needs attention.
func awaitHealth(ctx context.Context, c *cluster.Cluster) error {
	return cluster.WaitFor(ctx, commandLimit, "the cluster to be healthy", func(ctx context.Context) error {
		for _, cell := range c.Cells {
			status, err := cell.Status(ctx)
			if err != nil {
				return err
			}
			if at := slices.IndexFunc(status.Alarms, func(a api.Alarm) bool { return a.Severity != api.Info }); at >= 0 {
				return fmt.Errorf("%s has the alarm %q", cell.Name, status.Alarms[at].Text)
			}
			if err := checkSettled(status, nil); err != nil {
				return err
			}
		}
		return nil
	})
}

// conclude prints the verdict of a demo whose steps have all passed, once the cluster is healthy.
func conclude(ctx context.Context, c *cluster.Cluster, verdict string) error {
	if err := awaitHealth(ctx, c); err != nil {
		return err
	}

	fmt.Printf("\nPassed: %s The cluster is healthy again.\n", verdict)
	return nil
}

// remove deletes a cluster, and checks that nothing has leaked.
func remove(c *cluster.Cluster) error {
	if err := c.Close(); err != nil {
		return err
	}
	if left := cluster.Leftovers(c.Directory); len(left) > 0 {
		return fmt.Errorf("leaked resources: %s", strings.Join(left, "; "))
	}

	fmt.Println("The cluster has been removed. `make demo KEEP=1` leaves it running for you to explore.")
	return nil
}

// explainKept starts the console, and prints how to use the cluster.
func explainKept(ctx context.Context, c *cluster.Cluster, site string) {
	if err := c.AllowExec(ctx); err != nil {
		fmt.Printf("The console will have no terminal: %v\n", err)
	}

	cell := c.Running()[0]
	console, err := c.ServeConsole()
	if err != nil {
		console = "did not start: " + err.Error()
	}

	lab := "bin/colloid-lab"
	if os.Geteuid() == 0 && os.Getenv("SUDO_USER") != "" {
		lab = "sudo " + lab // each user has a separate lab
	}

	fmt.Println("\nThe cluster is still running.")
	fmt.Printf("   Site:       %s\n", site)
	fmt.Printf("   Console:    %s\n", console)
	fmt.Printf("   Commands:   %s colloid %s status\n", lab, cell.Name)
	fmt.Printf("   Files:      %s\n", c.Directory)
	fmt.Printf("   Remove it:  %s down\n", lab)
}
