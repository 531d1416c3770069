package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

func newRepository(t *testing.T, policy string) *repository {
	p, err := CheckPolicy("backup.policy", []byte(policy+"\npassword "+testPassword))
	if err != nil && strings.Contains(err.Error(), "not installed") {
		t.Skip(err)
	}

	r := &repository{policy: p, directory: t.TempDir()}
	if err := errors.Join(err, os.Mkdir(r.temporaryDirectory(), 0o700)); err != nil {
		t.Fatal(err)
	}

	return r
}

// roundTrip creates a repository, and stores a file whose source fails and one whose source does not.
func roundTrip(t *testing.T, r *repository) {
	if _, err := r.list(t.Context()); !errors.Is(err, errNoRepository) {
		t.Fatalf("listing an empty destination: %v", err)
	}
	if err := r.create(t.Context()); err != nil {
		t.Fatal(err)
	}

	content := bytes.Repeat([]byte("x"), 1<<20) // more than a pipe holds, so restic has begun to read
	for id, failure := range map[string]error{"cut": io.ErrUnexpectedEOF, "whole": nil} {
		_, err := r.save(t.Context(), "c", api.BackupDefinitions, []string{tagBackup + id}, func(_ context.Context, w io.Writer) error {
			_, err := w.Write(content)
			return errors.Join(err, failure)
		})
		if errors.As(err, new(sourceError)) != (failure != nil) || (failure == nil && err != nil) {
			t.Fatalf("%s: %v", id, err)
		}
	}

	c, err := r.list(t.Context())
	if err != nil || len(c) != 1 || c[0].ID != "whole" {
		t.Fatalf("got %+v, %v; want only the whole file", c.backups(), err)
	}

	var restored bytes.Buffer
	err = r.dump(t.Context(), c[0].snapshots[api.BackupDefinitions], api.BackupDefinitions, &restored)
	if err != nil || !bytes.Equal(restored.Bytes(), content) {
		t.Fatalf("restored %d bytes: %v", restored.Len(), err)
	}
}

func TestFailedSourceLeavesNoSnapshot(t *testing.T) {
	testenv.Full(t)
	r := newRepository(t, "destination "+t.TempDir())
	roundTrip(t, r)
	r.policy.Password = "other"
	if _, err := r.list(t.Context()); err == nil || !strings.HasPrefix(err.Error(), "wrong password") {
		t.Errorf("got %v", err)
	}
}

func TestATrialTellsWhatIsAtTheDestination(t *testing.T) {
	testenv.Full(t)
	destination := newRepository(t, "destination "+t.TempDir()).policy.Destination
	for _, step := range []struct {
		password string
		creates  bool
		want     api.BackupTrial
	}{
		{"right", false, api.BackupTrialEmpty},
		{"right", true, api.BackupTrialOpened},
		{"wrong", false, api.BackupTrialWrongPassword},
		{"right", false, api.BackupTrialOpened},
	} {
		got, err := Try(t.Context(), strings.NewReader("destination "+destination+"\npassword "+step.password), step.creates)
		if got != step.want || err != nil {
			t.Fatalf("%+v: got %q, %v", step, got, err)
		}
	}
}

func TestADumpDoesNotWaitForAMissingFile(t *testing.T) {
	testenv.Full(t)
	r := newRepository(t, "destination "+t.TempDir())
	roundTrip(t, r)
	c, err := r.list(t.Context())
	if err := errors.Join(err, os.RemoveAll(r.policy.Destination+"/data"), os.RemoveAll(r.directory+"/cache")); err != nil {
		t.Fatal(err)
	}

	// Newer versions of restic give up by themselves.
	err = r.dump(t.Context(), c[0].snapshots[api.BackupDefinitions], api.BackupDefinitions, io.Discard)
	if err == nil || (strings.Contains(err.Error(), "retrying") && !errors.Is(err, errMissingData)) {
		t.Errorf("got %v", err)
	}
	t.Log(err)
}

func TestSFTP(t *testing.T) {
	testenv.AfterGate(t)
	if _, err := os.Stat("/usr/sbin/sshd"); err != nil || !testenv.Has(testenv.Mounts) {
		t.Skip("needs root and the Debian package openssh-server")
	}

	directory := t.TempDir()
	keys := exec.Command("sh", "-ec", "mkdir -p /run/sshd; for key in host client other; do ssh-keygen -q -t ed25519 -N '' -C '' -f $key; done")
	keys.Dir = directory
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err := errors.Join(err, keys.Run()); err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	go serveSSH(listener, directory)
	withHostKey := func(name string) *repository {
		key, _ := os.ReadFile(filepath.Join(directory, name+".pub"))
		return newRepository(t, fmt.Sprintf("destination sftp://root@%s/%s/repository\nssh_key %[2]s/client\nssh_host_key %s",
			listener.Addr(), directory, key))
	}

	roundTrip(t, withHostKey("host"))
	if _, err := withHostKey("other").list(t.Context()); err == nil || !strings.Contains(err.Error(), "another host key") {
		t.Errorf("with another host key: %v", err)
	}
}

func serveSSH(listener *net.TCPListener, directory string) {
	for {
		connection, err := listener.AcceptTCP()
		if err != nil {
			return
		}

		socket, _ := connection.File()
		connection.Close()
		server := exec.Command("/usr/sbin/sshd", "-i", "-f", "/dev/null", "-h", directory+"/host", "-o", "StrictModes=no",
			"-o", "AuthorizedKeysFile="+directory+"/client.pub", "-o", "Subsystem=sftp internal-sftp")
		server.Stdin = socket
		server.Stdout = socket
		_ = server.Run() // the client reports a failure
		socket.Close()
	}
}

func TestMissingBucketIsReportedClearly(t *testing.T) {
	testenv.Full(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNotFound)
		io.WriteString(w, "<Error><Code>NoSuchBucket</Code><Message>The specified bucket does not exist</Message></Error>")
	}))
	defer server.Close()

	r := newRepository(t, "destination /unused")
	r.policy.Destination = "s3:" + server.URL + "/missing"
	r.policy.S3KeyID, r.policy.S3Secret = "id", "secret"

	if _, err := r.list(t.Context()); !errors.Is(err, errNoRepository) {
		t.Errorf("list: %v", err)
	}
	if err := r.create(t.Context()); err == nil || !strings.Contains(err.Error(), "bucket does not exist") {
		t.Errorf("create: %v", err)
	}
}

// The messages are those of restic 0.18.1.
func TestNewerResticIsUnderstood(t *testing.T) {
	var cause error
	messages := tail{giveUp: func(err error) { cause = err }}
	for range openAttempts {
		fmt.Fprintln(&messages, "Stat(<config/>) returned error, retrying after 1.02s: Stat: Access Denied.")
	}
	if cause != cannotOpen("Stat: Access Denied.") {
		t.Errorf("gave up with %v", cause)
	}

	err := explain(io.EOF, `{"message_type":"exit_error","code":1,"message":"Fatal: no route\nIs there a repository at the following location?"}`)
	if !strings.HasSuffix(err.Error(), ": no route") {
		t.Errorf("explained as %v", err)
	}
}

// The message is that of restic 0.11, for a repository that 0.14 has created.
func TestTooOldResticIsNamed(t *testing.T) {
	err := explain(io.EOF, "Fatal: Fatal: config cannot be loaded: unsupported repository version\n")
	if !strings.Contains(err.Error(), "0.14 or later") {
		t.Errorf("explained as %v", err)
	}
}
