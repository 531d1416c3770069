// Command runtimes compares runnerd's sandbox with runc, measuring the time from a mounted root to exec.
// BenchmarkContainerStart in package runnerd measures a complete start. It needs root, a static busybox and runc, and
// prints medians as "BENCH name value" lines.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/sandbox"
	"colloid.net/runnerd/sandbox/seccomp"
	"colloid.net/runnerd/shim"
)

const (
	rounds = 50
	base   = 0x7e000000
)

func main() {
	if len(os.Args) == 2 {
		switch os.Args[1] {
		case shim.ArgumentShim:
			os.Exit(shim.Main())
		case shim.ArgumentStage:
			os.Exit(shim.StageMain())
		}
	}

	log.SetFlags(0)
	if !testenv.Has(testenv.Containers) {
		log.Print("runtimes: needs root, nothing measured")
		return
	}

	busybox, err := exec.LookPath("busybox")
	if err != nil {
		log.Print("runtimes: needs a static busybox, nothing measured")
		return
	}

	// Keep state on a tmpfs, as runc does, to exclude disk latency.
	directory, err := os.MkdirTemp("/dev/shm", "colloid-runtimes-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(directory)

	_ = os.Chmod(directory, 0o755)
	rootfs := makeRootfs(directory, busybox)
	bench("container_start_ms", measure(func() time.Duration { return startOwn(directory, rootfs) }))
	if runc, err := exec.LookPath("runc"); err == nil {
		bundle, err := makeBundle(runc, directory, rootfs)
		if err != nil {
			log.Fatal(err)
		}
		bench("runc_start_ms", measure(func() time.Duration { return startRunc(runc, directory, bundle) }))
	} else {
		log.Print("runtimes: no runc to compare with")
	}
}

func bench(name string, value float64) { fmt.Printf("BENCH %s %.3f\n", name, value) }

func measure(start func() time.Duration) float64 {
	var list []time.Duration
	for range rounds {
		list = append(list, start())
	}
	slices.Sort(list)
	return float64(list[len(list)/2]) / float64(time.Millisecond)
}

// makeRootfs creates a root file system that contains one binary.
func makeRootfs(directory, busybox string) string {
	rootfs := filepath.Join(directory, "root")
	content, err := os.ReadFile(busybox)
	for _, name := range []string{"bin", "etc", "proc", "sys", "dev", "tmp"} {
		if err == nil {
			err = os.MkdirAll(filepath.Join(rootfs, name), 0o755)
		}
	}

	if err == nil {
		err = os.WriteFile(filepath.Join(rootfs, "bin/true"), content, 0o755)
	}

	if err == nil {
		err = filepath.Walk(rootfs, func(path string, _ os.FileInfo, err error) error {
			if err != nil {
				return err
			}
			return os.Lchown(path, base, base)
		})
	}

	if err != nil {
		log.Fatal(err)
	}

	return rootfs
}

// startOwn starts a container through a shim, as runnerd does. Launch returns after exec.
func startOwn(directory, rootfs string) time.Duration {
	config := &shim.Config{
		Directory: directory, Arguments: []string{"/bin/true"},
		Sandbox: &sandbox.Config{Rootfs: rootfs, UIDBase: base, GIDBase: base, Count: sandbox.IDCount, Hostname: "bench",
			Monitor: true},
	}

	began := time.Now()
	started, err := shim.Launch(config, nil)
	took := time.Since(began)
	if err != nil {
		log.Fatal(err)
	}

	started.Shim.Wait(10*time.Second, nil)
	_, _ = unix.Wait4(started.Shim.PID, nil, 0, nil)
	return took
}

// makeBundle writes an OCI bundle with runc's defaults, and with the user namespace and the seccomp filter of runnerd's sandbox.
func makeBundle(runc, directory, rootfs string) (bundle string, err error) {
	bundle = filepath.Join(directory, "bundle")
	if err := os.Mkdir(bundle, 0o755); err != nil {
		return "", err
	}
	if output, err := exec.Command(runc, "spec", "--bundle", bundle).CombinedOutput(); err != nil {
		return "", fmt.Errorf("runc spec: %w: %s", err, output)
	}

	path := filepath.Join(bundle, "config.json")
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}

	type object = map[string]any
	var config object
	if err := json.Unmarshal(text, &config); err != nil {
		return "", err
	}

	config["root"] = object{"path": rootfs}
	config["mounts"] = slices.DeleteFunc(config["mounts"].([]any), func(m any) bool { return m.(object)["type"] == "cgroup" })

	process := config["process"].(object)
	process["args"] = []string{"/bin/true"}
	process["terminal"] = false

	ids := []object{{"containerID": 0, "hostID": base, "size": sandbox.IDCount}}
	linux := config["linux"].(object)
	linux["namespaces"] = append(linux["namespaces"].([]any), object{"type": "user"})
	linux["uidMappings"] = ids
	linux["gidMappings"] = ids
	linux["seccomp"] = bundleSeccomp()

	text, err = json.Marshal(config)
	if err != nil {
		return "", err
	}

	return bundle, os.WriteFile(path, text, 0o644)
}

// bundleSeccomp returns the filter of package seccomp in the runtime specification's form.
func bundleSeccomp() map[string]any {
	allow := func(name string, value, valueTwo uint64, op string) map[string]any {
		return map[string]any{"names": []string{name}, "action": "SCMP_ACT_ALLOW", "args": []map[string]any{
			{"index": 0, "value": value, "valueTwo": valueTwo, "op": op}}}
	}

	calls := []map[string]any{
		{"names": seccomp.Allowed, "action": "SCMP_ACT_ALLOW"},
		{"names": seccomp.Unavailable, "action": "SCMP_ACT_ERRNO", "errnoRet": uint(unix.ENOSYS)},
		allow("clone", seccomp.NamespaceFlags, 0, "SCMP_CMP_MASKED_EQ"),
	}

	for _, family := range seccomp.SocketFamilies {
		calls = append(calls, allow("socket", family, 0, "SCMP_CMP_EQ"))
	}

	for _, persona := range seccomp.Personalities {
		calls = append(calls, allow("personality", persona, 0, "SCMP_CMP_EQ"))
	}

	architecture := "SCMP_ARCH_X86_64"
	if runtime.GOARCH == "arm64" {
		architecture = "SCMP_ARCH_AARCH64"
	}

	return map[string]any{"defaultAction": "SCMP_ACT_ERRNO", "architectures": []string{architecture}, "syscalls": calls}
}

// startRunc starts the same container with "runc run". The time includes running true, which takes less than a
// millisecond.
func startRunc(runc, directory, bundle string) time.Duration {
	command := exec.Command(runc, "--root", filepath.Join(directory, "runc"), "run", "--bundle", bundle, "bench")
	began := time.Now()
	output, err := command.CombinedOutput()
	took := time.Since(began)
	if err != nil {
		log.Fatalf("%v: %s", err, output)
	}
	return took
}
