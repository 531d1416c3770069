package image

import (
	"context"
	"errors"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/runnerd/policy"
)

// within polls until condition is true. On a busy machine a prefetch gets no CPU time until aheadLeast has passed.
func within(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(4 * aheadLeast); !condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// A prefetch does not delay another pull or use a slot, and resumes afterwards.
func TestPrefetchYieldsToPull(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	r, slow, image, _ := slowRegistry(t)
	needed := digestOf(t, r.Push(t, "needed:1", small(t, runtime.GOARCH, "needed")))
	c := newClient(t, func(o *Options) { o.Hosts, o.Share = hosts(r), sharing(policy.SharePublic) })
	done := make(chan error, 1)
	go func() { done <- c.Prefetch(testContext(t), r.Host+"/slow:1", image) }()

	within(t, "the first bytes of the layer", func() bool { // without them there is nothing to resume
		blobs, _ := os.ReadDir(filepath.Join(c.options.Directory, "blobs"))
		return len(blobs) > 2 && !slices.ContainsFunc(blobs, func(e os.DirEntry) bool {
			info, err := e.Info()
			return err != nil || info.Size() == 0
		})
	})
	if n := len(c.slots); n != 0 {
		t.Errorf("it takes %d places", n)
	}

	start := time.Now()
	if _, err := c.Ensure(testContext(t), r.Host+"/needed:1", needed, nil); err != nil {
		t.Fatal(err)
	}

	t.Logf("the foreground pull took %v", time.Since(start))
	within(t, "going on", func() bool { return resumed(r, "/slow/blobs/") })
	slow.Store(false)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if list := kept(t, c); len(list) != 6 { // resumed blobs are shared too
		t.Errorf("the peer cache holds %q", list)
	}

	c.mutex.Lock()
	defer c.mutex.Unlock()

	if len(c.blobs)+len(c.awaiting)+len(c.pulls) > 0 || c.pullsIdle != nil {
		t.Errorf("left: %d blobs, %d awaited of %d pulls", len(c.blobs), len(c.awaiting), len(c.pulls))
	}
}

func TestPrefetchWaitsForActivePulls(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	r, slow, image, _ := slowRegistry(t)
	later := digestOf(t, r.Push(t, "later:1", small(t, runtime.GOARCH, "later")))
	c := newClient(t, func(o *Options) { o.Hosts = hosts(r) })
	done := make(chan error, 2)
	go func() {
		_, err := c.Ensure(testContext(t), r.Host+"/slow:1", image, nil)
		done <- err
	}()

	within(t, "the beginning of the pull", func() bool { return len(c.slots) == 1 })
	go func() { done <- c.Prefetch(testContext(t), r.Host+"/later:1", later) }()
	time.Sleep(500 * time.Millisecond)
	for _, line := range r.Requests() {
		if strings.HasPrefix(line, "GET /v2/later/") {
			t.Errorf("it asked %s", line)
		}
	}

	slow.Store(false)
	for range 2 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

func TestStartPromotesImagePrefetch(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	r, slow, image, _ := slowRegistry(t)
	c := newClient(t, func(o *Options) { o.Hosts = hosts(r) })
	ctx, cancel := context.WithCancel(testContext(t))
	ahead, started := make(chan error, 1), make(chan error, 1)
	go func() { ahead <- c.Prefetch(ctx, r.Host+"/slow:1", image) }()
	fetcher := func() int { return niceOf(t, "fetch") }
	within(t, "the fetcher to run at the lowest priority", func() bool { return len(c.remains(t)) > 2 && fetcher() == niceLeast })
	expectAutogroup(t, "fetch", niceLeast)
	go func() {
		_, err := c.Ensure(testContext(t), r.Host+"/slow:1", image, nil)
		started <- err
	}()

	within(t, "the fetcher to run at normal priority", func() bool { return fetcher() == 0 })
	expectAutogroup(t, "fetch", 0)
	cancel() // the prefetch's caller cancels
	if err := <-ahead; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}

	slow.Store(false)
	if err := <-started; err != nil {
		t.Error(err)
	}

	manifests := 0
	for _, line := range r.Requests() {
		if strings.HasPrefix(line, "GET /v2/slow/manifests/") {
			manifests++
		}
	}

	if manifests != 1 {
		t.Errorf("the manifest was fetched %d times: %q", manifests, r.Requests())
	}
}

// expectAutogroup waits for the child's autogroup to have the given nice value, if the kernel has autogroups.
func expectAutogroup(t *testing.T, argument string, nice int) {
	t.Helper()
	if on, err := os.ReadFile("/proc/sys/kernel/sched_autogroup_enabled"); err != nil || strings.TrimSpace(string(on)) != "1" {
		return
	}

	within(t, "an autogroup with nice value "+strconv.Itoa(nice), func() bool {
		children, _ := filepath.Glob("/proc/[0-9]*/autogroup")
		for _, path := range children {
			line, _ := os.ReadFile(filepath.Join(filepath.Dir(path), "cmdline"))
			status, _ := os.ReadFile(filepath.Join(filepath.Dir(path), "status"))
			mine := strings.Contains(string(status), "\nPPid:\t"+strconv.Itoa(os.Getpid())+"\n")
			if mine && strings.HasPrefix(string(line), "runnerd\x00"+argument+"\x00") {
				text, _ := os.ReadFile(path)
				return strings.HasSuffix(strings.TrimSpace(string(text)), " nice "+strconv.Itoa(nice))
			}
		}

		return false
	})
}

// niceOf returns the nice value of the child's threads, or -1 if they differ or there is no child.
func niceOf(t *testing.T, argument string) int {
	t.Helper()
	found := -1
	tasks, _ := filepath.Glob("/proc/[0-9]*/task/[0-9]*/stat")
	for _, path := range tasks {
		line, err := os.ReadFile(filepath.Join(filepath.Dir(path), "cmdline"))
		stat, errStat := os.ReadFile(path)
		if err != nil || errStat != nil || !strings.HasPrefix(string(line), "runnerd\x00"+argument+"\x00") {
			continue
		}

		fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+2:]))
		if fields[1] != strconv.Itoa(os.Getpid()) {
			continue
		}

		nice, _ := strconv.Atoi(fields[16])
		if found >= 0 && found != nice {
			return -1
		}

		found = nice
	}

	return found
}

func TestModulePrefetch(t *testing.T) {
	testenv.Full(t)
	r, slow, _, module := slowRegistry(t)
	slow.Store(false)
	c := newClient(t, func(o *Options) { o.Hosts = hosts(r) })
	file, err := c.PrefetchModule(testContext(t), "https://"+r.Host+"/slow.wasm", module)
	if err != nil {
		t.Fatal(err)
	}

	file.Close()
	r.Wrap(func(http.Handler) http.Handler { return http.NotFoundHandler() })
	if file, err = c.Module(testContext(t), "https://"+r.Host+"/slow.wasm", module, nil); err != nil {
		t.Fatal(err)
	}

	file.Close()
	module[0]++
	if _, err := c.PrefetchModule(testContext(t), "https://"+r.Host+"/none.wasm", module); err == nil {
		t.Error("prefetching a nonexistent module succeeded")
	}
}

// A prefetch's import is preempted by a normal one and completes afterwards.
func TestPullPreemptsPrefetchImport(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	r := imagetest.NewRegistry(t)
	large := digestOf(t, r.Push(t, "large:1", small(t, runtime.GOARCH, strings.Repeat(incompressible(1<<20), 100))))
	needed := digestOf(t, r.Push(t, "needed:1", small(t, runtime.GOARCH, "needed")))
	c := newClient(t, func(o *Options) { o.Hosts = hosts(r) })
	done := make(chan error, 1)
	go func() { done <- c.Prefetch(t.Context(), r.Host+"/large:1", large) }() // it has the lowest priority, so it gets no deadline

	unpacking := func() bool {
		stages, _ := filepath.Glob(filepath.Join(c.options.Directory, "layers", "stage-*", "diff", "file"))
		for _, path := range stages {
			if info, err := os.Stat(path); err == nil && info.Size() > 8<<20 {
				return true
			}
		}
		return false
	}

	within(t, "unpacking", unpacking)
	start := time.Now()
	if _, err := c.Ensure(testContext(t), r.Host+"/needed:1", needed, nil); err != nil {
		t.Fatal(err)
	}

	t.Logf("the foreground pull took %v; the prefetch had ended by then: %t", time.Since(start), len(done) > 0)

	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if _, config, err := c.find(testContext(t), large); err != nil || config.Architecture != runtime.GOARCH {
		t.Errorf("%+v, %v", config, err)
	}
}

func TestPrefetchLeaksNoLowPriorityThreads(t *testing.T) {
	testenv.Needs(t, testenv.Containers)
	for range 20 {
		command := exec.Command("true")
		command.SysProcAttr = &unix.SysProcAttr{Setsid: true} // start lowers the priority of the child's whole session
		if err := start(command, true); err != nil {
			t.Fatal(err)
		}
		_ = command.Wait()
	}

	within(t, "the threads to exit", func() bool {
		tasks, _ := os.ReadDir("/proc/self/task")
		for _, task := range tasks {
			id, _ := strconv.Atoi(task.Name())
			if have, err := unix.Getpriority(unix.PRIO_PROCESS, id); err == nil && 20-have == niceLeast {
				return false
			}
		}
		return true
	})
}

func TestPrefetchOvertakesOnlyAStalledPull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &Client{options: Options{SlowAfter: slowAfter}, pullsIdle: make(chan struct{})}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		const advancesFor = 300 // seconds
		go func() {
			other := c.meter.begin(Digest{1})
			for second := range int64(advancesFor) {
				other.report(Progress{Bytes: second << 20})
				time.Sleep(time.Second)
			}
		}()

		began := time.Now()
		err := c.runPrefetch(ctx, &pull{}, func(context.Context, *pull) error { return nil })
		if err != nil || time.Since(began) < advancesFor*time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}
