package mountd

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"colloid.net/ipc/fence"
)

func TestAStalledMountIsKeptOnlyForALiveWorkload(t *testing.T) {
	workload := exec.Command("sleep", "1000")
	if err := workload.Start(); err != nil {
		t.Skip(err)
	}
	defer workload.Wait()
	defer workload.Process.Kill()

	k := &keeper{users: newUsers(1), lease: time.Now().Add(-2 * unmountTimeout)}
	expect := func(users string, isAborted bool) {
		t.Helper()
		if err := k.checkAbort(); (err != nil) != isAborted {
			t.Errorf("with %s, got %v", users, err)
		}
	}

	expect("no user", false)
	k.users.shims[fence.Conn{File: os.Stdin}] = user{}
	expect("runnerd alone", true)
	k.users.shims[fence.Conn{File: os.Stdout}] = user{pid: int64(workload.Process.Pid)}
	expect("a workload", false)
	workload.Process.Kill()
	expect("a killed workload", true)
}
