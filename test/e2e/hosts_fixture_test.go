package e2e

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// builtReleases is the directory of the releases, or "" until they are built.
var builtReleases string

// releases builds what the hosts need, once, and returns the directory of two releases. v1 packages the test binaries,
// which have no version, as 0.0.1. The programs of v2 know that they are 0.0.2. COLLOID_E2E_RELEASES can name a
// directory that has both.
var releases = sync.OnceValues(func() (string, error) {
	if directory := os.Getenv("COLLOID_E2E_RELEASES"); directory != "" {
		return directory, nil
	}

	binaries, err := programs()
	if err != nil {
		return "", err
	}

	builtReleases, err = os.MkdirTemp("", "colloid-e2e-releases-")
	if err != nil {
		return "", err
	}

	// The image mostly waits for downloads, which leaves the CPU to the compiler.
	ctx := context.Background()
	image := make(chan error)
	go func() {
		_, err := cluster.HostImage(ctx)
		image <- err
	}()

	err = cluster.BuildRelease(ctx, filepath.Join(builtReleases, "v1"), "0.0.1", binaries)
	if err == nil {
		err = cluster.BuildRelease(ctx, filepath.Join(builtReleases, "v2"), "0.0.2", "")
	}

	return builtReleases, errors.Join(err, <-image)
})

// needHosts skips the test unless hosts can run here, and returns the directory of the releases. A parallel test calls it
// before t.Parallel, so that the build starves no other test's cells.
func needHosts(t *testing.T) string {
	t.Helper()
	if testing.Short() {
		t.Skip("starts real cells: not with -short")
	}
	if err := cluster.CheckHosts(); err != nil {
		t.Skip(err)
	}

	directory, err := releases()
	if err != nil {
		t.Fatal(err)
	}

	return directory
}

// hostsFixture is a laptop, with the releases v1 and v2 in its home directory, and fresh hosts with systemd.
type hostsFixture struct {
	*laptop
	hosts *cluster.Hosts
}

func startHosts(t *testing.T, count int) hostsFixture {
	t.Helper()
	return startHostsIn(t, count, cluster.Layout{})
}

func startHostsIn(t *testing.T, count int, layout cluster.Layout) hostsFixture {
	t.Helper()
	return startHostsWith(t, cluster.HostsOptions{Hosts: count, Layout: layout})
}

func startHostsWith(t *testing.T, options cluster.HostsOptions) hostsFixture {
	t.Helper()
	directory := needHosts(t)
	binaries, err := programs()
	if err != nil {
		t.Fatal(err)
	}

	testenv.Admit(t, testenv.Hosts)
	options.Name = "colloid-e2e"
	options.Binaries = binaries
	hosts, err := cluster.StartHosts(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if t.Failed() {
			t.Log(hosts.Diagnose(60))
		}

		if err := hosts.Close(); err != nil {
			t.Error(err)
		}
		if left := cluster.Leftovers(hosts.Directory); len(left) > 0 {
			t.Errorf("left behind: %v", left)
		}
	})

	l := &laptop{t: t, cluster: hosts.Cluster, home: hosts.Home(), environment: hosts.Environment()}
	for _, name := range []string{"v1", "v2"} {
		l.check(os.Symlink(filepath.Join(directory, name), l.path(name)))
	}

	return hostsFixture{laptop: l, hosts: hosts}
}

// host returns the host with a number, counted from 1.
func (f hostsFixture) host(number int) *cluster.Host { return f.hosts.All[number-1] }

// run is like Host.Run, with a time limit.
func (f hostsFixture) run(h *cluster.Host, script string) (string, error) {
	ctx, cancel := context.WithTimeout(f.t.Context(), 2*waitTimeout)
	defer cancel()

	return h.Run(ctx, script)
}

// on runs a script that must succeed as root on a host, and returns its output.
func (f hostsFixture) on(h *cluster.Host, script string) string {
	f.t.Helper()
	output, err := f.run(h, script)
	f.check(err)
	return output
}

// onAll runs a script on all hosts at once, and returns their output in order.
func (f hostsFixture) onAll(script string) string {
	f.t.Helper()
	outputs := make([]string, len(f.hosts.All))
	f.check(f.hosts.Each(func(h *cluster.Host) (err error) {
		outputs[slices.Index(f.hosts.All, h)], err = f.run(h, script)
		return err
	}))

	return strings.TrimSpace(strings.Join(outputs, "\n"))
}

func (f hostsFixture) wait(what string, check func(context.Context) error) {
	f.t.Helper()
	f.check(cluster.WaitFor(f.t.Context(), waitTimeout, what, check))
}

// awaitOn repeats a script on a host until it succeeds.
func (f hostsFixture) awaitOn(h *cluster.Host, script string) {
	f.t.Helper()
	f.wait("a script to succeed", func(ctx context.Context) error {
		_, err := h.Run(ctx, script)
		return err
	})
}

func (f hostsFixture) awaitOnAll(script string) {
	f.t.Helper()
	for _, h := range f.hosts.All {
		f.awaitOn(h, script)
	}
}

func (f hostsFixture) same(what, got, want string) {
	f.t.Helper()
	if got != want {
		f.t.Errorf("%s: got\n%s\nwant\n%s", what, got, want)
	}
}

// step runs a part of a test and logs its duration.
func (f hostsFixture) step(name string, run func()) {
	f.t.Helper()
	began := time.Now()
	run()
	f.t.Logf("%s: %.0f s", name, time.Since(began).Seconds())
}
