package runnerd_test

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/runnerdtest"
)

func TestAutoPortLeadsToReadyProcesses(t *testing.T) {
	testenv.Full(t)

	// The kernel assigns no port in this range, so none is taken while it is closed.
	var squatter net.Listener
	number := uint16(24000)
	for squatter == nil {
		number++
		squatter, _ = net.Listen("tcp", fmt.Sprintf(":%d", number))
	}
	defer squatter.Close()

	h := newHost(t)
	spec := func(word string, revision uint32) *workload.Spec {
		s := runnerdtest.Spec(h.binary, word)
		s.Ports = []workload.Port{{Host: number, Container: number, Auto: true}}
		s.Environment = []string{fmt.Sprint("REVISION=", revision)}
		return s
	}

	expectAnswers := func(revision, when string) {
		t.Helper()
		client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
		for range 20 {
			response, err := client.Get(fmt.Sprintf("http://127.0.0.1:%d/", number))
			if err != nil {
				t.Fatalf("%s: %v", when, err)
			}
			response.Body.Close()

			if got := response.Header.Get("Revision"); got != revision {
				t.Fatalf("%s: revision %s has answered, want %s", when, got, revision)
			}
		}
	}

	const ready, unready = runnerpb.InstanceState_INSTANCE_READY, runnerpb.InstanceState_INSTANCE_UNREADY
	supervisor := h.open()
	client := runnerdtest.Attach(t, supervisor)

	old := client.Start("spread.web", 0, spec("listen", 1))
	if reason := client.Await(old, unready).Reason; !strings.Contains(reason, "by another program") {
		t.Errorf("reason %q", reason)
	}
	squatter.Close()
	client.Await(old, ready)

	silent := client.Start("spread.web", 0, spec("sleep", 2))
	rival := client.Start("spread.other", 0, spec("listen", 1))
	if reason := client.Await(rival, unready).Reason; !strings.Contains(reason, "by spread.web") {
		t.Errorf("reason %q", reason)
	}
	client.Stop(rival, 0)
	client.AwaitGone(rival)
	expectAnswers("1", "beside a successor that does not listen")

	next := client.Start("spread.web", 0, spec("listen", 3))
	client.Await(next, ready)
	expectAnswers("3", "while both are ready")
	client.Stop(old, time.Second)
	client.AwaitGone(old)
	expectAnswers("3", "after the update")

	supervisor.Close()
	client = runnerdtest.Attach(t, h.open())
	client.Await(next, ready)
	expectAnswers("3", "after a restart of runnerd")

	client.Await(silent, runnerpb.InstanceState_INSTANCE_STARTING)
	client.Stop(next, 0)
	client.AwaitGone(next)
	if conn, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", number)); err == nil {
		conn.Close()
		t.Error("the port is open although no process is ready")
	}
}
