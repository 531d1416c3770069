package sandbox

import (
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// startRelay returns the client's and the reaper's connections to a monitor.
func startRelay(t *testing.T) (client, reaper *os.File) {
	pair := func() (near, far *os.File) {
		fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			t.Fatal(err)
		}

		near = os.NewFile(uintptr(fds[0]), "near")
		near.SetDeadline(time.Now().Add(30 * time.Second))
		t.Cleanup(func() { near.Close() })
		return near, os.NewFile(uintptr(fds[1]), "far")
	}

	client, toClient := pair()
	defer toClient.Close()
	conn, err := net.FileConn(toClient)
	if err != nil {
		t.Fatal(err)
	}

	reaper, toReaper := pair()
	go new(monitor).relay(conn.(*net.UnixConn), toReaper)
	return client, reaper
}

func TestMonitorPassesOnOnlyWellFormedMessagesOfAReaper(t *testing.T) {
	for sent, want := range map[string]string{
		"ok|exit 3|exit 4":             "ok|exit 3|",
		"ok|exit 999":                  "ok|exit 137|",
		"ok|\x1b]0;title\a":            "ok|exit 137|",
		"error a\x1b[2J\nb\u009b|more": "error a?[2J?b?|",
		"exit 0|exit 0":                "error cannot start",
	} {
		client, reaper := startRelay(t)
		for message := range strings.SplitSeq(sent, "|") {
			fmt.Fprint(reaper, message)
		}

		got := nextMessage(client) + "|" + nextMessage(client) + "|" + nextMessage(client)
		if !strings.HasPrefix(got, want) || !strings.HasSuffix(got, "|") {
			t.Errorf("%q reaches the client as %q, want %q", sent, got, want)
		}
	}
}

func TestReaperThatReadsNoSignalsDoesNotBlockTheClient(t *testing.T) {
	client, reaper := startRelay(t)
	fmt.Fprint(reaper, "ok")

	for range 10_000 {
		if _, err := fmt.Fprint(client, "signal 15"); err != nil {
			t.Fatal(err)
		}
	}
}
