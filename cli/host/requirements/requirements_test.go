package requirements

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

func problemsOf(h Host) string {
	return fmt.Sprint(slices.Concat(h.Kernel(), h.Cgroups(false), h.SyncVolumes()))
}

func TestAdviceFitsTheHost(t *testing.T) {
	const withoutMemory = controllersPath + ":cpu pids\n" + commandLinePath + ":quiet cgroup_disable=memory\n"
	for name, test := range map[string]struct{ files, want, wrong string }{
		"Raspberry Pi OS":  {withoutMemory + raspberryPiPath + ":\n", "cgroup_enable=memory to the line in /boot/firmware", "policy"},
		"Debian":           {withoutMemory, "remove cgroup_disable=memory", "cgroup_enable"},
		"unprivileged LXC": {userMapPath + ": 0 100000 65536\n", "unprivileged container", "modprobe"},
		"privileged LXC":   {userMapPath + ": 0 0 4294967295\n" + containerPath + ":lxc\n", "pass the device", "modprobe"},
		"a VM":             {userMapPath + ": 0 0 4294967295\n", "modprobe loop", "unprivileged"},
	} {
		if got := problemsOf(Sample(test.files)); !strings.Contains(got, test.want) || strings.Contains(got, test.wrong) {
			t.Errorf("%s: want %q and no %q in %s", name, test.want, test.wrong, got)
		}
	}

	if problems := Sample(withoutMemory).Cgroups(true); problems[0].IsFatal {
		t.Errorf("despite allow_unlimited, got %v", problems)
	}
}

func TestASampleShowsTheSameAsTheHost(t *testing.T) {
	output, err := exec.Command("sh", "-euc", Script()).Output()
	if err != nil {
		t.Fatal(err)
	}

	if got, want := problemsOf(Sample(string(output))), problemsOf(Local(os.DirFS("/"))); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
