package shim

import (
	"bytes"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

func TestJournaldFindsOutputByItsFields(t *testing.T) {
	const journald = "/lib/systemd/systemd-journald"
	if _, err := os.Stat(journald); err != nil || !testenv.Has(testenv.Mounts) {
		t.Skip("needs root and systemd")
	}

	run := t.TempDir()

	// journald gets a /run and a machine ID of its own, and does not see the host's logs or configuration.
	command := exec.CommandContext(t.Context(), "sh", "-ec", `mount --bind "$0" /run; mount -t tmpfs none /var/log
		mount -t tmpfs none /etc; echo 0123456789abcdef0123456789abcdef >/etc/machine-id
		mkdir /etc/systemd; printf '[Journal]\nReadKMsg=no\nAudit=no\n' >/etc/systemd/journald.conf
		mount -t tmpfs none /dev; exec `+journald, run)

	command.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET}
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = command.Wait() })
	var messages []byte

	await := func(what string, done func() bool) {
		for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(20 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("waited in vain for %s; got %q", what, messages)
			}
		}
	}

	socket := filepath.Join(run, strings.TrimPrefix(JournalSocket, "/run"))
	await("journald", func() bool { _, err := os.Stat(socket); return err == nil })

	log, err := openLog(t.TempDir(), 0)
	if err != nil {
		t.Fatal(err)
	}
	if log.journal, err = openJournal(socket, []string{"COLLOID_WORKLOAD=web", "COLLOID_REPLICA=1"}); err != nil {
		t.Fatal(err)
	}

	long := strings.Repeat("x", journalLineMax)
	log.write(time.Now(), []byte("first "))
	log.drain(strings.NewReader("line\r\nCOLLOID_WORKLOAD=forged\n" + long + "y\nunfinished"))
	want := "first line\nCOLLOID_WORKLOAD=forged\n" + long + "\ny\nunfinished\n"

	await("the entries", func() bool {
		messages, _ = exec.Command("journalctl", "--directory", run+"/log/journal", "--output=cat", "--all",
			"COLLOID_WORKLOAD=web", "COLLOID_REPLICA=1").Output()
		return string(messages) == want
	})
}

func TestHungJournalDoesNotStallTheWorkload(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "socket")
	journald, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer journald.Close()

	j, err := openJournal(socket, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer j.close()

	const lines = 20000 // if each of them waited, the test would time out
	j.write(bytes.Repeat([]byte("line\n"), lines))
	entry := make([]byte, 1000)
	for range lines - j.lost {
		if _, _, err := journald.ReadFrom(entry); err != nil {
			t.Fatal(err)
		}
	}

	j.write([]byte("more\n"))
	if _, _, err := journald.ReadFrom(entry); err != nil || !bytes.Contains(entry, []byte("the journal did not accept")) {
		t.Errorf("got %q, %v; want a note about the lost lines", entry, err)
	}
}
