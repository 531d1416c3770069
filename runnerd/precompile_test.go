package runnerd_test

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/runnerdtest"
	"colloid.net/runnerd/shim"
	"colloid.net/runnerd/wasm"
)

// largeModuleHost returns a host whose policy lists a module that takes a while to compile.
func largeModuleHost(t *testing.T) (*host, *workload.Spec) {
	t.Helper()
	path := runnerdtest.LargeModule(t)
	binary, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	h := newHost(t)
	h.worker = runnerdtest.Static(t)
	own := filepath.Join(filepath.Dir(h.directory), "large.wasm")
	if err := os.WriteFile(own, binary, 0o644); err != nil {
		t.Fatal(err)
	}

	h.replacePolicy(fmt.Sprintf("wasm { module %s }\n", own))
	t.Cleanup(h.noPreparations)
	return h, &workload.Spec{
		Runtime: workload.RuntimeWasm, Replicas: 1, Image: "file://" + own, ImageDigest: sha256.Sum256(binary),
		Capabilities: workload.CapabilitiesKnown &^ (workload.CapabilityFSRead | workload.CapabilityFSWrite), MemoryMiB: 64,
	}
}

// compilers returns the running compile-only workers.
func (h *host) compilers() (list []procfs.Process) {
	directories, _ := filepath.Glob(filepath.Join(h.directory, "preparations", "*"))
	for _, marked := range procfs.FindMarked("shim", "COLLOID_INSTANCE") {
		if strings.Contains(marked.Value, h.directory+"/preparations/") && marked.Process.Alive() {
			list = append(list, marked.Process)
			if marked.Leader.Alive() {
				list = append(list, marked.Leader)
			}
		}
	}

	if len(list) == 0 && len(directories) > 0 {
		time.Sleep(time.Millisecond) // it is being created or removed
	}

	return list
}

// niceOf returns a process's nice value, or "" if it has exited.
func niceOf(p procfs.Process) string {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.PID))
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	if err != nil || len(fields) < 18 || !p.Alive() {
		return ""
	}
	return fields[16]
}

// noPreparations kills compile workers left by a failed test.
func (h *host) noPreparations() {
	for _, p := range h.compilers() {
		_ = p.Signal(unix.SIGKILL)
	}
}

func (h *host) caches(pattern string) []string {
	list, _ := filepath.Glob(filepath.Join(h.directory, "wasm-cache", pattern, "*", "*.mac"))
	return list
}

// untilLoaded starts an instance and returns the time until its module is compiled.
func (h *host) untilLoaded(client *runnerdtest.Client, key string, slot uint32, spec *workload.Spec) time.Duration {
	h.t.Helper()
	start := time.Now()
	id := client.Start(key, slot, spec)
	mark := filepath.Join(h.directory, "wasm-cache", fmt.Sprintf("%016x-%d", id.KeyHash, slot), wasm.LoadedMark)

	for _, err := os.Lstat(mark); err != nil; _, err = os.Lstat(mark) {
		if time.Since(start) > runnerdtest.Timeout {
			h.t.Fatal("the module was not compiled")
		}
		time.Sleep(2 * time.Millisecond)
	}

	took := time.Since(start)
	client.Await(id, ready)
	return took
}

// Precompilation leaves only the cache, which the replica takes over.
func TestPrecompiledModuleStartsFast(t *testing.T) {
	testenv.Full(t)
	h, spec := largeModuleHost(t)
	client := runnerdtest.Attach(t, h.open())
	other := *spec
	other.Environment = []string{"A=b"} // another workload, so that nothing is shared
	took := h.untilLoaded(client, "wasm.cold", 0, &other)

	id := client.Prepare("wasm.test", 3, spec)
	if reason := client.AwaitPrepared(id, 1); reason != "" {
		t.Fatal(reason)
	}
	if len(h.caches("*-standby-*")) != 1 || len(h.compilers()) != 0 || client.Instance(id) != nil {
		t.Fatalf("caches %q, workers %v, instance %v", h.caches("*"), h.compilers(), client.Instance(id))
	}
	if left, _ := os.ReadDir(filepath.Join(h.directory, "preparations")); len(left) != 0 {
		t.Errorf("left %v", left)
	}

	warm := h.untilLoaded(client, "wasm.test", 3, spec)
	t.Logf("cold start took %v, prefetched start took %v", took, warm)
	if 2*warm > took {
		t.Errorf("cold start took %v, prefetched start took %v", took, warm)
	}
	if len(h.caches("*-standby-*")) != 0 {
		t.Error("the precompiled cache was not removed after use")
	}
	if id := client.Prepare("wasm.test", 3, spec); client.AwaitPrepared(id, 2) != "" || len(h.caches("*-standby-*")) != 0 {
		t.Error("the module was recompiled although the replica has it cached")
	}

	audit, _ := os.ReadFile(filepath.Join(h.directory, "audit.log"))
	if !strings.Contains(string(audit), `prepare `+id.String()+` "wasm.test": allowed`) {
		t.Errorf("%s", audit)
	}
}

func TestCompileWorkerIsConfined(t *testing.T) {
	testenv.Full(t)
	h, spec := largeModuleHost(t)
	h.groups, _ = cgroup.Detect(os.Getpid())
	client := runnerdtest.Attach(t, h.open())
	id := client.Prepare("wasm.test", 0, spec)
	var worker procfs.Process
	var status string

	testenv.Eventually(t, "a worker", func() bool {
		for _, p := range h.compilers() {
			text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.PID))
			if strings.Contains(string(text), workerFilters()) {
				worker, status = p, string(text)
			}
		}
		return status != ""
	})
	if got := niceOf(worker); got != "19" {
		t.Errorf("its priority is %q", got)
	}

	wanted := []string{"NoNewPrivs:\t1", "Seccomp:\t2", "CapEff:\t0000000000000000"}
	if testenv.Has(testenv.Containers) {
		wanted = append(wanted, "CapBnd:\t0000000000000000", "Groups:\t \n")
		for _, namespace := range []string{"net", "mnt", "pid", "ipc", "uts", "user"} {
			inside, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/%s", worker.PID, namespace))
			own, _ := os.Readlink("/proc/self/ns/" + namespace)
			if inside == own || inside == "" {
				t.Errorf("it shares the %s namespace", namespace)
			}
		}
	}

	var uid uint32
	if _, after, _ := strings.Cut(status, "Uid:\t"); testenv.Has(testenv.Containers) {
		if _, err := fmt.Sscan(after, &uid); err != nil || uid < 0x70000000 || uid >= 0x74000000 { // depends on the module
			t.Errorf("its user is %d, %v", uid, err)
		}
	}

	for _, line := range wanted {
		if !strings.Contains(status, line) {
			t.Errorf("%s lacks %q", status, line)
		}
	}

	names := func() (list []string) {
		for _, name := range h.groups.Names() {
			if strings.HasPrefix(name, "preparation-") && slices.Contains(h.groups.Path(name).Members(), worker.PID) {
				list = append(list, name)
			}
		}
		return list
	}
	if h.groups != nil && len(names()) != 1 {
		t.Errorf("cgroups: %q", names())
	}

	if reason := client.AwaitPrepared(id, 1); reason != "" {
		t.Error(reason)
	}
	if h.groups != nil && len(names()) != 0 {
		t.Errorf("left %q", names())
	}
}

func TestStartJoinsRunningPrecompile(t *testing.T) {
	testenv.Full(t)
	h, spec := largeModuleHost(t)
	client := runnerdtest.Attach(t, h.open())
	id := client.Prepare("wasm.test", 0, spec)
	worker := h.awaitCompiler()[1]

	// The priority drops before exec. Stopping the worker that early would block its launch, and so its promotion.
	testenv.Eventually(t, "the worker's own seccomp filter", func() bool {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", worker.PID))
		return strings.Contains(string(status), workerFilters()) || !worker.Alive()
	})

	_ = worker.Signal(unix.SIGSTOP)
	client.Prepare("wasm.test", 0, spec) // shares the running compilation
	started := client.Start("wasm.test", 0, spec)
	if testenv.Has(testenv.Containers) { // without root, the worker is replaced instead
		testenv.Eventually(t, "the worker's priority to be raised", func() bool { got := niceOf(worker); return got == "0" || got == "" })
	}

	_ = worker.Signal(unix.SIGCONT)
	waited := false
	client.Until("an instance that is ready", func() bool {
		i := client.Locked(started)
		waited = waited || strings.Contains(i.GetReason(), "waiting for its module")
		return i.GetState() == ready
	})
	if !waited {
		t.Error("the start did not wait for the running compilation")
	}

	if reason := client.AwaitPrepared(id, 1); reason != "" {
		t.Error(reason)
	}

	client.Prepare("wasm.test", 0, spec)
	if reason := client.AwaitPrepared(id, 2); reason != "" {
		t.Error(reason)
	}
	if n := client.Prepared(id); n != 2 {
		t.Errorf("%d answers", n)
	}
}

func TestPrecompileIsCleanedUpAfterCrash(t *testing.T) {
	testenv.Full(t)
	h, spec := largeModuleHost(t)
	d := h.daemon(0)
	d.Worker = "./testdata/idle"
	d.Run(t)
	client := d.Connect()
	client.Prepare("wasm.test", 0, spec)
	workers := h.awaitCompiler()
	var group string
	if records, _ := filepath.Glob(filepath.Join(h.directory, "preparations", "*", "preparation")); len(records) == 1 {
		r, _ := record.Load(records[0])
		group = r.Get("group")
	}

	d.Kill()
	d.Run(t)
	client = d.Connect()
	for _, p := range workers {
		if p.Alive() {
			t.Errorf("process %d is left", p.PID)
		}
	}

	if left, _ := os.ReadDir(filepath.Join(h.directory, "preparations")); len(left) != 0 {
		t.Errorf("left %v", left)
	}

	if groups, err := cgroup.Detect(os.Getpid()); err == nil {
		if group == "" || slices.Contains(groups.Names(), group) {
			t.Errorf("leaked cgroup %q", group)
		}
	}

	client.Prepare("wasm.other", 0, spec)
	h.awaitCompiler()
	if err := d.LeaveLauncher(); err != nil { // clean shutdown
		t.Error(err)
	}
	if left := h.compilers(); len(left) > 0 {
		t.Errorf("left %v", left)
	}

	d.Worker = ""
	d.Run(t)
	client = d.Connect()
	id := client.Prepare("wasm.test", 0, spec) // the new session asks again
	if reason := client.AwaitPrepared(id, 1); reason != "" {
		t.Error(reason)
	}
}

func TestFailedPrefetchReportsReason(t *testing.T) {
	testenv.Full(t)
	for fixture, reason := range map[string]string{
		"unknown_import": `imports the unknown function "env"."system"`, "threads": "threads are not supported",
	} {
		t.Run(fixture, func(t *testing.T) {
			h, spec := moduleHost(t, fixture)
			client := runnerdtest.Attach(t, h.open())
			id := client.Prepare("wasm.test", 0, spec)
			got := client.AwaitPrepared(id, 1)
			if !strings.Contains(got, reason) || !strings.HasPrefix(got, "compile module file:///") || strings.Contains(got, "\n") {
				t.Errorf("%q", got)
			}
			if client.Instance(id) != nil || len(h.caches("*")) != 0 {
				t.Error("something is left")
			}

			spec.ImageDigest[0]++
			id = client.Prepare("wasm.test", 0, spec)
			if got := client.AwaitPrepared(id, 1); !strings.Contains(got, "the workload requires") {
				t.Errorf("%q", got)
			}
		})
	}
}

// A forbidden prefetch is reported as a denial, which clears once policy allows it. Prefetching needs no secrets.
func TestPrefetchChecksPolicy(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	client := runnerdtest.Attach(t, h.open())
	spec := runnerdtest.Spec(h.binary, "sleep")
	spec.Ports = []workload.Port{{Host: 16999, Container: 16999}}
	id := client.Prepare("spread.web", 0, spec)
	client.Await(id, denied)
	if n := client.Prepared(id); n != 0 {
		t.Errorf("%d answers", n)
	}

	text, _ := os.ReadFile(h.policy)
	h.replacePolicy(strings.Replace(string(text), "port 17000-60000", "port 16999-60000", 1))
	spec.EnvironmentDigest = [32]byte{}
	client.Prepare("spread.web", 0, spec)
	if reason := client.AwaitPrepared(id, 1); reason != "" {
		t.Error(reason)
	}

	client.AwaitGone(id)
	secret := runnerdtest.Spec(h.binary, "sleep")
	secret.EnvironmentDigest = [32]byte{1}
	if id := client.Prepare("spread.secret", 0, secret); client.AwaitPrepared(id, 1) != "" || client.Instance(id) != nil {
		t.Errorf("%v", client.Instance(id))
	}

	running := client.Start("spread.runs", 0, runnerdtest.Spec(h.binary, "sleep"))
	client.Await(running, ready)
	client.Prepare("spread.runs", 0, runnerdtest.Spec(h.binary, "sleep"))
	if reason := client.AwaitPrepared(running, 1); reason != "" {
		t.Error(reason)
	}
	if i := client.Instance(running); i.State != runnerpb.InstanceState_INSTANCE_READY {
		t.Errorf("%v", i)
	}
}

// This alternates launches with and without a concurrent compilation.
func TestPrecompileDoesNotDelayLaunch(t *testing.T) {
	testenv.Suite(t, "bench-core")
	if testing.Short() {
		t.Skip("compiles a large module several times: not with -short")
	}

	h, large := largeModuleHost(t)
	small, err := os.ReadFile(filepath.Join("wasm", "testdata", "functions.wasm"))
	if err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(filepath.Dir(h.directory), "small.wasm")
	if err := os.WriteFile(path, small, 0o644); err != nil {
		t.Fatal(err)
	}

	h.replacePolicy(fmt.Sprintf("wasm { module %s %s }\n", strings.TrimPrefix(large.Image, "file://"), path))
	h.groups, _ = cgroup.Detect(os.Getpid())
	h.timing.PrefetchBoostAfter = time.Hour
	client := runnerdtest.Attach(t, h.open())
	spec := *large
	spec.Image, spec.ImageDigest = "file://"+path, sha256.Sum256(small)

	times := map[bool][]time.Duration{}
	for n := 0; len(times[true]) < 5 && n < 12; n++ {
		beside := n%2 == 1
		prepared := runnerd.InstanceID{}
		if beside {
			prepared = client.Prepare(fmt.Sprintf("wasm.large%d", n), 0, large)
			testenv.Eventually(t, "a compilation", func() bool {
				runs, _ := filepath.Glob(filepath.Join(h.directory, "preparations", "*", "run"))
				return len(runs) == 1
			})
		}

		start := time.Now()
		id := client.Start("wasm.small", uint32(n), &spec)
		client.Until("its process", func() bool { return client.Locked(id).GetPid() != 0 })
		took := time.Since(start)
		if !beside || client.Prepared(prepared) == 0 { // otherwise the compilation had already finished
			times[beside] = append(times[beside], took)
		}

		if beside {
			if reason := client.AwaitPrepared(prepared, 1); reason != "" {
				t.Fatal(reason)
			}
		}

		client.Stop(id, 0)
		client.AwaitGone(id)
	}

	for _, list := range times {
		slices.Sort(list)
	}

	if len(times[true]) == 0 {
		t.Log("all compilations finished before the launch, so there is no ratio to compare")
		return
	}

	alone, beside := times[false][len(times[false])/2], times[true][len(times[true])/2]
	t.Logf("a launch takes %v, and %v during a compilation: %.2f times; %v, %v", alone, beside,
		float64(beside)/float64(alone), times[false], times[true])
	if beside > 3*alone+200*time.Millisecond {
		t.Errorf("a launch takes %v, and %v during a compilation", alone, beside)
	}
}

// The prefetch reports the error, and a start proceeds without a cache.
func TestPrecompileOnFullDisk(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Mounts)

	h, spec := largeModuleHost(t)
	disk := filepath.Join(filepath.Dir(h.directory), "disk")
	if err := os.Mkdir(disk, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("small", disk, "tmpfs", 0, "size=8m,mode=755"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	t.Cleanup(h.killAll)
	h.directory = filepath.Join(disk, "state")
	supervisor := h.open()

	client := runnerdtest.Attach(t, supervisor)
	if err := os.WriteFile(filepath.Join(disk, "filler"), make([]byte, 6<<20), 0o600); err != nil {
		t.Fatal(err)
	}

	id := client.Prepare("wasm.test", 0, spec)
	if reason := client.AwaitPrepared(id, 1); !strings.Contains(reason, "compiled module: no space left") {
		t.Errorf("%q", reason)
	}
	if left := h.caches("*"); len(left) > 0 {
		t.Errorf("left %q", left)
	}

	id = client.Start("wasm.test", 0, spec)
	client.Await(id, ready)
	client.Stop(id, 0)
	client.AwaitGone(id)
	if err := os.Remove(filepath.Join(disk, "filler")); err != nil {
		t.Fatal(err)
	}
}

// awaitCompiler returns the shim and the worker of a precompilation. It reads the shim's records, because in a scan
// of /proc a shim that is forking looks like two.
func (h *host) awaitCompiler() (found [2]procfs.Process) {
	testenv.Eventually(h.t, "a worker", func() bool {
		records, _ := filepath.Glob(filepath.Join(h.directory, "preparations", "*", shim.FileRun))
		for _, path := range records {
			found[0] = backend.LoadProcess(filepath.Join(filepath.Dir(path), shim.FileShim))
			found[1] = backend.LoadProcess(path)
		}
		return found[1].PID != 0
	})

	return found
}

// workerFilters returns the /proc status line of a worker that has installed its seccomp filter.
func workerFilters() string {
	if testenv.Has(testenv.Containers) {
		return "Seccomp_filters:\t2" // the sandbox has installed another
	}
	return "Seccomp_filters:\t1"
}
