package policy

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
)

const digestA = "0000000000000000000000000000000000000000000000000000000000000001"

func parse(t *testing.T, text string) *Policy {
	t.Helper()
	p, err := Parse("policy", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// self returns a user that this test may run processes as.
func self() string { return fmt.Sprint(os.Geteuid()) }

func TestParseReadsEveryStatement(t *testing.T) {
	p := parse(t, `
# a comment
instances 7
cpu 1500m
memory 2gb
log_rate 64kb
port_min 80
process /usr/bin/hello {
    sha256 `+digestA+` `+strings.Repeat("ab", 32)+`
    user 1000 2000
    args any; env any
    port 8000-8999 53
}
process "/opt/with space" { sha256 any }
`)
	if p.Instances != 7 || p.CPUMillicores != 1500 || p.MemoryMiB != 2048 || p.LogRate != 64<<10 || p.PortMin != 80 ||
		len(p.Processes) != 2 {
		t.Fatalf("%+v", p)
	}

	hello := p.process("/usr/bin/hello")
	if len(hello.Digests) != 2 || hello.Digests[0][31] != 1 || hello.AnyDigest || len(hello.Users) != 2 ||
		hello.Users[0] != (User{"1000", 1000, 1000}) || !hello.Arguments || !hello.Variables || len(hello.Ports) != 2 ||
		hello.Ports[0] != (Range{8000, 8999}) || hello.Ports[1] != (Range{53, 53}) {
		t.Fatalf("%+v", hello)
	}

	other := p.process("/opt/with space")
	if !other.AnyDigest || other.Arguments || other.Variables || len(other.Ports) != 0 {
		t.Fatalf("%+v", other)
	}
	if testenv.Has(testenv.OtherUsers) && other.Users[0].UID != nobody {
		t.Fatalf("without a user statement it runs as %v", other.Users[0])
	}
	if cpu, memory := p.CPUCapacity(1000), p.MemoryCapacity(4096); cpu != 1000 || memory != 2048 {
		t.Fatal(cpu, memory)
	}

	if cpu, memory := Empty().CPUCapacity(1000), Empty().MemoryCapacity(4096); cpu != 1000 || memory != 4096-448 {
		t.Fatal(cpu, memory)
	}
}

func TestParseRejectsInvalidInput(t *testing.T) {
	for text, want := range map[string]string{
		"instance 7":                     "policy:1:1: unknown statement instance, expected process,",
		"instances":                      "instances has 0 arguments",
		"instances 1 2":                  "instances has 2 arguments",
		"instances -1":                   "expected a number, from 0 to 1024",
		"instances 1025":                 "from 0 to 1024",
		"instances 1m":                   "expected a number",
		"instances 1; instances 2":       "given twice",
		"cpu 4":                          "expected millicores as in 1500m",
		"cpu 0m":                         "from 1",
		"memory 4":                       "expected a size",
		"memory 99999999gb":              "expected a size",
		"port_min 65536":                 "a port",
		"process":                        "needs a path and a block",
		"process /a":                     "needs a path and a block",
		"process a { sha256 any }":       "not a clean absolute path",
		"process /a/../b { sha256 any }": "not a clean absolute path",
		"process /a {}":                  "has no sha256",
		"process /a { sha256 12 }":       "64 hexadecimal digits",
		"process /a { sha256 any " + digestA + " }":            "expected only one",
		"process /a { sha256 any }\nprocess /a { sha256 any }": "given twice",
		"process /a { sha256 any; args some }":                 "expected any or none",
		"process /a { sha256 any; env any; env any }":          "given twice",
		"process /a { sha256 any; port 9-8 }":                  "expected a port or a range",
		"process /a { sha256 any; port 0 }":                    "expected a port or a range",
		"process /a { sha256 any; port 65536 }":                "expected a port or a range",
		"process /a { sha256 any; user no-such-user }":         "does not exist",
		"process /a { sha256 any; user 4294967295 }":           "does not exist",
		"process /a { sha256 any; capabilities all }":          "unknown statement capabilities",
		"process /a { sha256 any; user }":                      "needs an argument",
	} {
		if _, err := Parse("policy", []byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, expected %q", text, err, want)
		}
	}
}

// Covers: F145.
func TestDefaultIsDeny(t *testing.T) {
	spec := &workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/true"}
	for _, p := range []*Policy{Empty(), parse(t, ""), parse(t, "process /bin/false { sha256 any }")} {
		if _, err := p.Check(spec); err == nil {
			t.Error("allowed by default")
		}
	}

	p := parse(t, "process /bin/true { sha256 any; user "+self()+" }")
	if _, err := p.Check(spec); err != nil {
		t.Error(err)
	}

	for name, change := range map[string]func(*workload.Spec){
		"arguments":   func(s *workload.Spec) { s.Arguments = []string{"x"} },
		"environment": func(s *workload.Spec) { s.Environment = []string{"A=b"} },
		"port":        func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 8000, Container: 8000}} },
		"user":        func(s *workload.Spec) { s.User = "somebody" },
		"command":     func(s *workload.Spec) { s.Command = []string{"x"} },
		"module":      func(s *workload.Spec) { s.Runtime = workload.RuntimeWasm },
	} {
		changed := *spec
		change(&changed)
		if _, err := p.Check(&changed); err == nil {
			t.Errorf("%s allowed by default", name)
		}
	}
}

func TestContainerPolicy(t *testing.T) {
	spec := &workload.Spec{Runtime: workload.RuntimeOCI, Image: "registry.example/web", Replicas: 1}
	permit, err := Empty().Check(spec)
	if err != nil || permit.String() != "container registry.example/web" || len(permit.Containers.Capabilities) > 0 {
		t.Fatalf("%v, %v", permit, err)
	}

	for name, change := range map[string]func(*workload.Spec){
		"low port":   func(s *workload.Spec) { s.Ports = []workload.Port{{Host: 80, Container: 80}} },
		"capability": func(s *workload.Spec) { s.Container.CapAdd = []string{"IPC_OWNER"} },
		"sysctl":     func(s *workload.Spec) { s.Container.Sysctls = []string{"net.ipv4.tcp_congestion_control=x"} },
		"zero":       func(s *workload.Spec) { s.Command = []string{"a\x00b"} },
		"probe":      func(s *workload.Spec) { s.Health.Kind = workload.HealthExec },
	} {
		changed := *spec
		change(&changed)
		if _, err := Empty().Check(&changed); err == nil {
			t.Errorf("%s allowed by default", name)
		}
	}

	if _, err := parse(t, "containers none").Check(spec); err == nil {
		t.Error("allowed against the policy")
	}

	p := parse(t, "containers any\ncapability NET_RAW CAP_SYS_NICE\nallow_unlimited true\n")
	permit, err = p.Check(spec)
	if err != nil || len(permit.Containers.Capabilities) != 2 ||
		!p.AllowUnlimited {
		t.Errorf("%+v, %v", permit, err)
	}

	for _, text := range []string{
		"containers some", "runtime /usr/bin/runc", "capability SYS_ADMIN", "capability ALL", "allow_unlimited yes",
		"device", "device /dev", "device /dev/mem", "device /dev/shm/x", "device /srv/x", "device /dev/a rw",
		"device /dev/a\ndevice /dev/a",
	} {
		if _, err := Parse("policy", []byte(text)); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

// Covers: F145.
func TestRootOnlyWhereListed(t *testing.T) {
	testenv.Needs(t, testenv.OtherUsers)

	p := parse(t, "process /a { sha256 any }\nprocess /b { sha256 any; user 1000 root }")
	for _, c := range []struct {
		path, user string
		uid        int64 // -1 = denied
	}{{"/a", "", nobody}, {"/a", "root", -1}, {"/a", "0", -1}, {"/b", "", 1000}, {"/b", "root", 0}, {"/b", "0", 0}, {"/b", "1001", -1}} {
		permit, err := p.Check(&workload.Spec{Runtime: workload.RuntimeProcess, Image: c.path, User: c.user})
		if (err != nil) != (c.uid < 0) || err == nil && int64(permit.User.UID) != c.uid {
			t.Errorf("%s as %q: %+v, %v", c.path, c.user, permit.User, err)
		}
	}
}

// Covers: F145.
func TestLoaderVariablesAreRejected(t *testing.T) {
	for _, name := range []string{"LD_PRELOAD", "LD_LIBRARY_PATH", "LD_AUDIT", "LD_", "GLIBC_TUNABLES", "GCONV_PATH",
		"MALLOC_CHECK_", "COLLOID_CELL", "", "1A", "A-B"} {
		if err := checkVariables([]string{name + "=x"}); err == nil {
			t.Errorf("%q passes", name)
		}
	}

	if err := checkVariables([]string{"LDX=1", "PATH=/x", "PORTAL=1", "_=2"}); err != nil {
		t.Error(err)
	}
	if err := checkVariables([]string{"A"}); err == nil {
		t.Error("a variable without value passes")
	}
}

func TestDigests(t *testing.T) {
	one, two := [32]byte{31: 1}, [32]byte{31: 2}
	process := parse(t, "process /a { sha256 "+digestA+" }").process("/a")
	for _, c := range []struct {
		file, wanted [32]byte
		ok           bool
	}{{one, [32]byte{}, true}, {one, one, true}, {one, two, false}, {two, [32]byte{}, false}, {two, two, false}} {
		if err := process.Accepts(c.file, c.wanted); (err == nil) != c.ok {
			t.Errorf("%x wanted %x: %v", c.file[31], c.wanted[31], err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("instances 7\nprocess /a { sha256 any; port 1-2; user 0 }"))
	f.Add([]byte("cpu 1m\nmemory 1gb\nlog_rate 0\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		p, err := Parse("policy", text)
		if err != nil {
			return
		}

		for _, process := range p.Processes {
			if len(process.Users) == 0 || len(process.Digests) == 0 && !process.AnyDigest {
				t.Fatalf("%+v", process)
			}
		}
	})
}

func TestDevicesNeedAGrant(t *testing.T) {
	for text, allowed := range map[string]bool{
		"":                              false,
		"device /dev/bus/usb":           true,
		"device /dev/bus":               false,
		"device /dev/bus/usb read_only": false,
	} {
		spec := &workload.Spec{Runtime: workload.RuntimeOCI}
		spec.Container.Devices = []workload.Device{{Path: "/dev/bus/usb"}}
		if _, err := parse(t, text).checkContainer(spec); (err == nil) != allowed {
			t.Errorf("policy %q: %v", text, err)
		}
	}
}

func TestALowPortIsRefusedWithTheCommandThatAllowsIt(t *testing.T) {
	spec := &workload.Spec{Runtime: workload.RuntimeOCI, Image: "example.com/web", ImageDigest: [32]byte{1}}
	spec.Ports = []workload.Port{{Host: 80, Container: 80}}
	if _, err := parse(t, "").Check(spec); !strings.Contains(fmt.Sprint(err), "`colloid cluster policy add runnerd 'port_min 80'`") {
		t.Errorf("got %v", err)
	}
}

// If the workloads may use more than is available, a leak stalls the host before the kernel kills anything.
func TestWorkloadsFitBesideTheSystemOnASmallHost(t *testing.T) {
	const total, available = 967, 605 // MiB, on an idle Debian 13 VM with 1 GB and a cell
	if limit := Empty().MemoryCapacity(total); limit > available-64 || limit < 512 {
		t.Errorf("the workloads may use %d MiB", limit)
	}
}
