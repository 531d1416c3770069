package mountd

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/fence"
	"colloid.net/volumed/holder"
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

// A job can finish under a long lease while blockd hangs. runnerd must then get to flush the volume, and not take it for closed.
func TestASilentBlockdIsAPauseAndNoRefusal(t *testing.T) {
	testenv.Full(t)
	directory, u := t.TempDir(), newUsers(1)
	listener, err := fence.Listen(directory, u.serve)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	poll := func(shortLease int64) { u.update(holder.Order{Lease: fence.Forever, ShortLease: shortLease}, true) }
	poll(1)
	go func() {
		<-u.queries
		time.Sleep(queryTimeout)
		poll(1)
		<-u.queries
		poll(fence.Forever)
	}()

	for _, wantsPause := range []bool{true, false} {
		conn, order, err := fence.Open(directory, "db-0", 0, 0)
		if err != nil || (order.Freeze > fence.Now()) != wantsPause {
			t.Fatalf("got %+v and %v, want a pause: %v", order, err, wantsPause)
		}
		conn.Close()
	}
}
