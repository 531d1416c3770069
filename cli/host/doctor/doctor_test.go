package doctor

import (
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"colloid.net/internal/testenv"
)

func expect(t *testing.T, h Host, wanted ...string) {
	t.Helper()
	findings := h.Check()
	for _, text := range wanted {
		if !slices.ContainsFunc(findings, func(f Finding) bool { return strings.Contains(f.Text, text) && f.Fix != "" }) {
			t.Errorf("no finding with a fix mentions %q: %+v", text, findings)
		}
	}
}

func TestUnfitHostGetsFixes(t *testing.T) {
	files := fstest.MapFS{}
	for path, text := range map[string]string{
		"proc/sys/kernel/osrelease": "5.10.0", "proc/sys/user/max_user_namespaces": "0",
		"lib/modules/5.10.0/modules.dep": "kernel/veth.ko.xz:", "sys/fs/cgroup/cgroup.controllers": "cpu pids",
		"sys/class/net/eth0/mtu": "1200",
	} {
		files[path] = &fstest.MapFile{Data: []byte(text)}
	}

	taken, err := net.ListenUDP("udp", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()

	expect(t, Host{Files: files, Directory: "/proc/none", Port: uint16(taken.LocalAddr().(*net.UDPAddr).Port)},
		"user namespaces", "overlay", "memory controller", "MTU 1200", "in use", "0 MiB")
}

func TestControllerInCgroupV1IsNoFailure(t *testing.T) {
	host := Host{Files: fstest.MapFS{
		"sys/fs/cgroup/cgroup.controllers": {Data: []byte("pids")},
		"proc/self/mounts":                 {Data: []byte("cgroup /a cgroup rw,memory 0 0\ncgroup /cpu cgroup rw,cpuacct 0 0\n")},
	}}

	var levels []string
	host.cgroups(func(level, _, _ string) { levels = append(levels, level) })
	if got := strings.Join(levels, " "); got != "fail warn" {
		t.Errorf("got %q, want a failure for cpu and a warning for memory", got)
	}
}

func TestLeaseNeedsCgroupV2(t *testing.T) {
	for mounts, want := range map[string]bool{"none /a cgroup rw,memory 0 0": true, "none /unified cgroup2 rw 0 0": false} {
		host := Host{Files: fstest.MapFS{"proc/self/mounts": {Data: []byte(mounts)}}}

		var findings string
		host.cgroups(func(_, text, _ string) { findings += text })
		if strings.Contains(findings, "lease") != want {
			t.Errorf("with %q: %s", mounts, findings)
		}
	}
}

func TestDroppingFirewallIsFound(t *testing.T) {
	testenv.EnterNamespace(t)
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skip("needs nftables")
	}

	output, err := exec.Command("nft", `table inet f { chain i { type filter hook input priority 0; counter drop; }
		chain w { type filter hook forward priority 0; policy drop; }; }`).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	expect(t, Host{Files: fstest.MapFS{}}, "inet f i drops incoming", "inet f w drops forwarded")
}

func TestMissingAppArmorProfileIsFound(t *testing.T) {
	for profiles, want := range map[string]bool{"": false, "mosquitto (enforce)": true, "a (enforce)\ncolloid-container (enforce)": false} {
		host := Host{Files: fstest.MapFS{"sys/kernel/security/apparmor/profiles": {Data: []byte(profiles)}}}

		warns := false
		host.checkAppArmor(func(_, _, _ string) { warns = true })
		if warns != want {
			t.Errorf("with the profiles %q, doctor warns: %v", profiles, warns)
		}
	}
}
