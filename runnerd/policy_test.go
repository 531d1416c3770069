package runnerd_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/runnerdtest"
	"golang.org/x/sys/unix"
)

// Nothing new starts, but the advertised capacity must not drop, or the cluster would move running workloads away.
// Covers: D2.
func TestPolicyThatDisappearedMovesNothing(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.writePolicy("cpu 700m")
	client := runnerdtest.Attach(t, h.open())
	id := client.Start("spread.web", 0, runnerdtest.Spec(h.binary, "sleep"))

	pid := client.Await(id, ready).Pid
	if err := os.Remove(h.policy); err != nil {
		t.Fatal(err)
	}

	client.Until("degradation", func() bool {
		return strings.Contains(fmt.Sprint(client.Hello.Alarms), "was removed")
	})
	if !client.Hello.RunsProcess || client.Hello.CpuMillicores != 700 || client.Hello.InstancesMax == 0 {
		t.Fatalf("%v", client.Hello)
	}

	other := client.Start("spread.other", 0, runnerdtest.Spec(h.binary, "sleep"))
	client.Await(other, denied)
	if i := client.Instance(id); i.State != ready || i.Pid != pid {
		t.Fatalf("%v", i)
	}
}

func awaitPolicyAlarm(client *runnerdtest.Client, raised bool) {
	client.Until("policy alarm", func() bool {
		return raised == slices.ContainsFunc(client.Hello.Alarms, func(alarm *runnerpb.Alarm) bool {
			return alarm.Critical && alarm.Code == string(api.AlarmPolicyInvalid)
		})
	})
}

// Covers: D21.
func TestPolicyWithTypoAdmitsNoContainer(t *testing.T) {
	h := newHost(t)
	h.replacePolicy("containers none\ninstnaces 3\n")
	client := runnerdtest.Attach(t, h.open())
	spec := runnerdtest.Spec("")
	spec.Runtime, spec.Image = workload.RuntimeOCI, "registry.invalid/app:1"

	spec.ImageDigest = [32]byte{1}
	if reason := client.Await(client.Start("spread.box", 0, spec), denied).Reason; !strings.Contains(reason, "instnaces") {
		t.Fatalf("denied for another reason: %s", reason)
	}

	awaitPolicyAlarm(client, true)
}

// Covers: D21.
func TestUnusablePolicyKeepsAdmittedInstancesAcrossRestartAndReboot(t *testing.T) {
	testenv.Full(t)
	for name, damage := range map[string]func(*host){
		"invalid": func(h *host) { h.writePolicy("instnaces 3") },
		"removed": func(h *host) { os.Remove(h.policy) },
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			s := h.open()
			spec := runnerdtest.Spec(h.binary, "sleep")
			client := runnerdtest.Attach(t, s)
			id := client.Start("spread.web", 0, spec)
			pid := client.Await(id, ready).Pid
			s.Close()
			damage(h)

			s = h.open()
			client = runnerdtest.Attach(t, s)
			if !client.Hello.RunsProcess {
				t.Fatal("the host withdrew its capacity, so the cluster would move its instances")
			}

			client.Await(client.Start("spread.new", 0, spec), denied)
			awaitPolicyAlarm(client, true)
			unix.Kill(int(pid), unix.SIGKILL)
			client.Until("restart", func() bool { i := client.Locked(id); return i.State == ready && i.Pid != pid })
			s.Close()

			h.reboot(id)
			h.open().Close()
			client = runnerdtest.Attach(t, h.open())
			client.Await(client.Start("spread.web", 0, spec), ready)
			client.Await(client.Start("spread.new", 0, spec), denied)

			h.writePolicy("")
			awaitPolicyAlarm(client, false)
			client.Await(client.Start("spread.new", 0, spec), ready)
		})
	}
}

// reboot kills all processes and changes the instance's record to an earlier boot ID.
func (h *host) reboot(id runnerd.InstanceID) {
	h.killAll()
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	text, _ := os.ReadFile(h.instanceFile(id, "state"))
	changed := bytes.ReplaceAll(text, bytes.TrimSpace(boot), []byte("earlier"))
	if err := os.WriteFile(h.instanceFile(id, "state"), changed, 0o600); err != nil || bytes.Equal(text, changed) {
		h.t.Fatalf("cannot change the boot ID in %q: %v", text, err)
	}
}

func TestFloodCannotHideAStartFromTheAuditLog(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	client := runnerdtest.Attach(t, h.open())
	for range 700 {
		client.Send(&runnerpb.Command{})
		client.Start("spread.bad", 0, runnerdtest.Spec("/bin/false"))
	}

	client.Await(client.Start("spread.web", 0, runnerdtest.Spec(h.binary, "sleep")), ready)
	text, _ := os.ReadFile(filepath.Join(h.directory, "audit.log"))
	if !strings.Contains(string(text), `"spread.web": allowed`) {
		t.Fatal("the start is missing from the audit log")
	}
}
