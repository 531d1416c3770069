package runnerd_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/runnerd"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/runnerd/runnerdtest"
)

// BenchmarkContainerStart reports the median time from a Start command to exec, with the real daemon, networking and
// cgroups. The image is cached and another container is already running.
func BenchmarkContainerStart(b *testing.B) {
	const variable = "RUNNERD_TEST_OWN_NETWORK"
	if !testenv.Has(testenv.Containers) || !imagetest.HasShell() {
		b.Skip("needs root and a static busybox")
	}
	if os.Getenv(variable) == "" {
		runInOwnNetwork(b, variable)
		return
	}
	if b.N == 1 { // the testing package's calibration run
		return
	}

	s := newStarts(b)
	s.start(0) // keeps running throughout the benchmark
	var times []time.Duration
	for n := range b.N {
		time.Sleep(400 * time.Millisecond) // measure isolated starts
		times = append(times, s.start(uint32(n+1)))
	}

	slices.Sort(times)
	b.ReportMetric(float64(times[len(times)/2].Microseconds())/1000, "ms/start")
	s.client.Stop(s.first, 0)
	s.client.AwaitGone(s.first)
}

func runInOwnNetwork(b *testing.B, variable string) {
	if b.N > 1 {
		return
	}

	command := exec.Command("/proc/self/exe", "-test.run", "^$", "-test.bench", "^"+b.Name()+"$", "-test.benchtime", "60x")
	command.Env = append(os.Environ(), variable+"=1")
	command.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	if err := command.Run(); err != nil {
		b.Fatal(err)
	}
}

// starts is the benchmark fixture: a runnerd with a cached image.
type starts struct {
	b         *testing.B
	client    *runnerdtest.Client
	spec      workload.Spec
	directory string
	first     runnerd.InstanceID
}

func newStarts(b *testing.B) *starts {
	loopback, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(loopback)
	}
	if err != nil {
		b.Fatal(err)
	}

	registry := imagetest.NewPlainRegistry(b)
	base := b.TempDir()
	policy := filepath.Join(base, "policy")
	text := fmt.Sprintf("registry %s { http true; private true }\nallow_unlimited true\ninstances 1024\n", registry.Host)
	if err := os.WriteFile(policy, []byte(text), 0o644); err != nil {
		b.Fatal(err)
	}

	config := v1.Config{Entrypoint: []string{"/bin/sleep", "1000"}}
	digest := registry.Push(b, "test/box:1", imagetest.Busybox(b, runtime.GOARCH, config))
	s := &starts{b: b, directory: filepath.Join(base, "state"), spec: workload.Spec{
		Runtime: workload.RuntimeOCI, Replicas: 1, Image: registry.Host + "/test/box:1",
	}}

	for n := range s.spec.ImageDigest {
		fmt.Sscanf(digest.Hex[2*n:2*n+2], "%02x", &s.spec.ImageDigest[n])
	}

	d := &runnerdtest.Daemon{Directory: s.directory, Policy: policy}
	d.Run(b)
	s.client = d.Connect()
	return s
}

// start starts a container that publishes a port, and stops it unless it is the first.
func (s *starts) start(slot uint32) (took time.Duration) {
	spec := s.spec
	spec.Ports = []workload.Port{{Host: uint16(20000 + slot), Container: 80}}
	key := "spread.bench"
	began := time.Now()
	id := s.client.Start(key, slot, &spec)
	s.client.Until("a process", func() bool { return s.client.Locked(id).GetPid() != 0 })

	took = time.Since(began)
	if slot == 0 {
		s.first = id
		return took
	}

	s.client.Stop(id, 0)
	s.client.AwaitGone(id)
	return took
}
