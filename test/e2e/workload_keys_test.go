package e2e

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// awaitOutput waits until the output of a command contains want.
func (f *fixture) awaitOutput(command, want string) {
	f.t.Helper()
	f.wait("output of "+command, func(ctx context.Context) error {
		result, err := f.Cells[0].Run(ctx, strings.Fields(command)...)
		if err == nil && !strings.Contains(result.Output, want) {
			err = fmt.Errorf("no %q in:\n%s%s", want, result.Output, result.Errors)
		}
		return err
	})
}

// awaitReadyCount waits until a workload has exactly n ready instances.
func (f *fixture) awaitReadyCount(key string, n int) (ready []api.InstanceInfo) {
	f.t.Helper()
	f.wait(fmt.Sprint(n, " ready instances of ", key), func(ctx context.Context) error {
		status, err := f.Cells[0].Status(ctx)
		if err != nil {
			return err
		}

		w, err := workloadOf(status, key)
		ready = slices.DeleteFunc(slices.Clone(w.Instances), func(i api.InstanceInfo) bool { return i.State != "ready" })
		if err == nil && len(ready) != n {
			err = fmt.Errorf("%+v", w)
		}

		return err
	})

	return ready
}

// containerKeyCases are statements, a script for the container, and the line that the script must print.
var containerKeyCases = [][3]string{
	{"", `echo pid $$ >/proc/1/fd/1`, "pid 1"},
	{"", `busybox chroot / touch /dev/log && ls /sys/devices/system/cpu/online`, "/sys/devices/system/cpu/online"},
	{"", `yes | head -c 2500000; echo fatal`, "fatal"},
	{"init true; user app", `(true &); sleep 1; echo $PPID $(ps -o stat | grep -c Z) >/proc/1/fd/1`, "1 0"},
	{"env PORT 3; env LD_PRELOAD /x; env a.b=c; port 9", `echo $PORT $LD_PRELOAD $(grep -c a.b=c /proc/1/environ)`, "3 /x 1"},
	{"workdir /new/dir; hostname box", `echo $PWD $HOSTNAME $(hostname)`, "/new/dir box box"},
	{"shm_size 1gb", `grep /dev/shm /proc/mounts | grep -o size=1048576k`, "size=1048576k"},
	{"read_only true; tmpfs /run size=1mb mode=750",
		`touch /x || dd if=/dev/zero of=/run/x; echo $(stat -c %a /run) $(stat -c %s /run/x)`, "750 1048576"},
	{"ulimit nofile 100:200", `echo $(ulimit -n) $(ulimit -Hn)`, "100 200"},
	{"sysctl net.core.somaxconn 77; sysctl kernel.msgmax 999",
		`cd /proc/sys; echo $(cat net/core/somaxconn kernel/msgmax)`, "77 999"},
	{"cap_drop ALL; cap_add CHOWN IPC_OWNER", `grep CapEff /proc/1/status`, "0000000000008001"},
	{"file /a from literal x; file /b from literal 'echo run' mode=0500 owner=app:extra",
		`echo $(stat -c %a:%u:%g /a /b) $(/b)`, "444:0:0 500:1000:2000 run"},
	{"user app; volume d /home/app", `cd; touch new && echo $(stat -c %a:%u .) $(cat own)`, "750:1000 of app"},
	{"user app; project bound; MOUNT", `touch /b/app && stat -c owner=%u /b`, "owner=1000"},
	{"project bound; MOUNT", `cat /b/secret || touch /b/squashed && echo ok`, "ok"},
	{"project trusted; MOUNT", `touch /b/root; cat /b/secret`, "of root"},
}

func TestContainerKeysTakeEffect(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	bound := t.TempDir()
	c := startContainers(t, func(string, int) string {
		return fmt.Sprintf("capability IPC_OWNER\npath %s project=bound\npath %[1]s project=trusted root\n", bound)
	})
	if err := errors.Join(os.Chown(bound, 1000, 1000), os.WriteFile(bound+"/secret", []byte("of root\n"), 0o600)); err != nil {
		t.Fatal(err)
	}

	c.restartWith(c.Cells[0], "--hostname", "first")
	c.awaitOneCluster()
	mount := fmt.Sprintf("mount %s /b host=first", bound)

	c.push("web:1", "one", nil)
	text := ""
	for n, test := range containerKeyCases {
		text += fmt.Sprintf("stateful k%d { image %s; command sh -c; args '%s; sleep 999'; %s }\n", n, c.in("web:1"),
			test[1], strings.ReplaceAll(test[0], "MOUNT", mount))
	}

	c.run(c.Cells[0], 0, "apply", "-f", c.file(text))
	for n, test := range containerKeyCases {
		c.awaitOutput(fmt.Sprint("logs --tail 9 k", n), test[2]+"\n")
	}

	for name, want := range map[string]uint32{"app": 1000, "squashed": 65534, "root": 0} {
		var stat syscall.Stat_t
		if err := syscall.Stat(filepath.Join(bound, name), &stat); err != nil || stat.Uid != want {
			t.Errorf("%s belongs to host user %d, want %d (%v)", name, stat.Uid, want, err)
		}
	}
}

func TestProbesExecAndPreviousLogs(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	operator := operatorKey(t, "anna")
	c := startContainers(t, func(string, int) string { return "exec *\n" + operator })
	c.push("web:1", "one", func(config *v1.Config) {
		config.Volumes = map[string]struct{}{"/data": {}}
		config.Healthcheck = &v1.HealthConfig{Test: []string{"CMD-SHELL", `echo tried $WORD; test -e /tmp/$WORD.ok`}}
	})

	first := c.Cells[0]
	file := func(script, deadline string) string {
		return c.file(fmt.Sprintf(`spread slow { image %s; health exec false start_period=1h }
			spread web { image %[1]s; secret WORD from literal sesame; command sh -c '%s'
			stop_signal SIGUSR1; stop_grace 1h; update rollback=true min_ready=3s deadline=%s }`, c.in("web:1"), script, deadline))
	}

	const serve = `trap "echo signalled; exit" USR1; while sleep 0.1; do :; done`
	result, err := first.Run(t.Context(), "apply", "-f", file(serve, "2m"))
	if err != nil || !strings.Contains(result.Errors, `keeps data in "/data"`) {
		t.Fatalf("no warning about the image's volume: %+v, %v", result, err)
	}

	c.awaitOutput("status -o json", "exit code 1: tried ***")
	got := c.run(first, 0, "exec", "-u", "app", "-e", "A=b", "web/0", "--", "sh", "-c",
		"touch /tmp/sesame.ok; echo $(id -u) $A $WORD $HOME")
	if got != "1000 b sesame /home/app\n" {
		t.Errorf("exec printed %q", got)
	}

	c.awaitReadyCount(web, 1)
	c.fails(first, 1, "no previous log", "logs", "--previous", "web")
	c.run(first, 0, "apply", "-f", file("touch /tmp/sesame.ok; "+serve, "2m"))
	c.awaitOutput("logs --previous web", "signalled")

	c.wait("a revision to roll back to", func(ctx context.Context) error {
		status, err := first.Status(ctx)
		if err == nil && !slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Good }) {
			err = errors.New("none is known to be good")
		}
		return err
	})

	c.run(first, 0, "apply", "-f", file("echo bad update; exit 1", "5s"))
	c.awaitOutput("logs --previous web", "bad update")

	// During the start period, a failing check is shown as the reason for the wait, but is not a fault.
	c.awaitOutput("status slow", "exec false")
	status, err := first.Status(t.Context())
	c.check(err)
	slow, err := workloadOf(status, "spread.slow")
	c.check(err)

	hasFailed := func(i api.InstanceInfo) bool { return i.State != api.InstanceStarting || i.Restarts > 0 }
	if slices.ContainsFunc(slow.Instances, hasFailed) || alarmMentions(status, "exec false") {
		t.Errorf("a failure during the start period counts as a fault: %+v, %+v", slow, status.Alarms)
	}
}

func TestPlacementKeysTakeEffect(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startWith(t, cluster.Options{Cells: 1, CellArguments: []string{"--label", "zone=a"},
		Policy: func(*cluster.Cluster, int) (string, error) {
			return "cpu 1000m\nprocess /bin/sleep { sha256 any; args any }\n", nil
		}})

	apply := func(name, keys string) {
		f.run(f.Cells[0], 0, "apply", "-f", f.file("spread "+name+" { process /bin/sleep; args 999; "+keys+" }"))
	}
	apply("elsewhere", "constraint zone=b")
	apply("foreign", "arch riscv64")
	apply("single", "replicas 2")
	apply("double", "replicas 2; oversubscribe true; constraint zone=a; arch "+runtime.GOARCH)
	apply("low", "cpu 600m; stop_signal CONT; stop_grace 1s")
	f.awaitReadyCount("spread.low", 1)

	for _, name := range []string{"a", "b", "c"} {
		apply(name, "cpu 600m")
	}

	apply("high", "cpu 600m; priority 1")
	f.awaitReadyCount("spread.high", 0)
	apply("low", "cpu 600m; stop_signal CONT; stop_grace 1s; replicas 0") // the highest priority gets the room
	f.awaitReadyCount("spread.high", 1)
	if log, _ := os.ReadFile(filepath.Join(f.Cells[0].Directory, "runnerd", "audit.log")); !bytes.Contains(log, []byte("grace 1s")) {
		t.Errorf("the stopped instance did not get its grace period:\n%s", log)
	}

	for name, n := range map[string]int{"elsewhere": 0, "foreign": 0, "single": 1, "double": 2, "low": 0} {
		f.awaitReadyCount("spread."+name, n)
	}

	status, err := f.Cells[0].Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	f.run(f.Cells[0], 0, "cells", "label", status.Cell.ID, "zone=b", "disk=ssd")
	f.awaitReadyCount("spread.elsewhere", 1)
	if got := f.run(f.Cells[0], 0, "cells", "label", status.Cell.ID); got != "disk=ssd\nzone=b\n" {
		t.Errorf("the labels are %q", got)
	}

	f.fails(f.Cells[0], 2, "only to containers", "apply", "-f", f.file("spread x { process /bin/sleep; disk 1gb }"))
}

// The module also exercises port, secret and capabilities.
func TestLoadedModuleAndExecutableReachOtherCells(t *testing.T) {
	testenv.Full(t) // not parallel: a worker has only a minute to compile this large module
	testenv.Needs(t, testenv.Containers)
	testenv.Admit(t, testenv.Heavy)
	module := filepath.Join(t.TempDir(), "server.wasm")
	build := exec.Command("go", "build", "-o", module, "../../examples/wasm-server")

	build.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	digest := func(path string) [32]byte {
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return sha256.Sum256(content)
	}

	f := startWith(t, cluster.Options{Cells: 2, Policy: func(_ *cluster.Cluster, cell int) (string, error) {
		if cell == 0 { // only loads the files
			return "wasm { url none }\nprocess /absent/sleep { sha256 any; args any }\n", nil
		}
		return fmt.Sprintf("wasm { url any }\nprocess /absent/sleep { sha256 %x; args any }\n", digest("/bin/sleep")), nil
	}})

	f.run(f.Cells[0], 0, "image", "load", module)
	f.run(f.Cells[0], 0, "image", "load", "/bin/sleep")
	f.run(f.Cells[1], 0, "apply", "-f", f.file(fmt.Sprintf(`
		spread sleeper { process /absent/sleep; sha256 %x; args 999; replicas 2 }
		wasm server { module file:///absent.wasm; sha256 %x; port 8080; health http 8080 /; mem 512mb
			secret NAME from literal you; capabilities env,clock,random,stdio }`, digest("/bin/sleep"), digest(module))))

	f.awaitReadyCount("wasm.server", 1)
	if ready := f.awaitReadyCount("spread.sleeper", 1); ready[0].Cell != f.id(f.Cells[1]) {
		t.Error("the executable runs on the host whose policy does not list its digest")
	}

	address := netip.AddrPortFrom(f.Cells[1].Address, 8080).String()
	idle, err := f.Dial(t.Context(), "tcp", address) // must not block other connections
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close()

	for range 20 {
		response, err := f.HTTP(time.Minute).Get("http://" + address)
		if err != nil {
			t.Fatal(err)
		}

		body, _ := io.ReadAll(response.Body)
		response.Body.Close()
		if string(body) != "hello you\n" {
			t.Fatalf("the module answered %q", body)
		}
	}
}
