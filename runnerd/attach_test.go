package runnerd_test

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/attach"
	"colloid.net/ipc/attach/tree"
	"colloid.net/ipc/grant"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/runnerdtest"
)

var testOperator = ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, ed25519.SeedSize))

// operatorPolicy allows everything that these tests do.
func operatorPolicy() string {
	return fmt.Sprintf("exec *\noperator anna %x\n", testOperator.Public())
}

func oneGrant(t *testing.T, c grant.Command) []byte {
	t.Helper()
	return grantBy(t, testOperator, c)
}

func grantBy(t *testing.T, operator ed25519.PrivateKey, c grant.Command) []byte {
	t.Helper()
	g := grant.Grant{Workload: "spread.box", Command: c.Digest(), Expiry: time.Now().Add(time.Minute)}
	rand.Read(g.Nonce[:])
	raw, err := grant.Sign(g, operator)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// operatorSession is meshd's end of an exec stream.
type operatorSession struct {
	t      *testing.T
	file   *os.File
	frames *attach.Writer
	output bytes.Buffer
	errors bytes.Buffer
	reader *attach.Reader
}

func openSession(t *testing.T, c *runnerdtest.Client, id runnerd.InstanceID, x *runnerpb.Exec) *operatorSession {
	t.Helper()
	x.Grant = oneGrant(t, grant.Command{
		Arguments: x.Arguments, Environment: x.Environment, User: x.User, Terminal: x.Terminal, Input: x.Input,
	})

	file, err := c.Attach(id, &runnerpb.Attach{What: &runnerpb.Attach_Exec{Exec: x}})
	if err != nil {
		t.Fatal(err)
	}

	return newSession(t, file)
}

func newSession(t *testing.T, file *os.File) *operatorSession {
	t.Cleanup(func() { file.Close() })
	return &operatorSession{t: t, file: file, frames: attach.NewWriter(file), reader: attach.NewReader(file)}
}

// step reads one frame and returns the exit status if it was the last.
func (s *operatorSession) step() *attach.Exit {
	s.t.Helper()
	_ = s.file.SetReadDeadline(time.Now().Add(runnerdtest.Timeout))
	kind, payload, err := s.reader.Next()
	if err != nil {
		s.t.Fatalf("%v after %q %q", err, s.output.String(), s.errors.String())
	}

	switch kind {
	case attach.KindAccepted:
		if _, ok := attach.ParseLimit(payload); !ok {
			s.t.Fatalf("limit %x", payload)
		}
	case attach.KindOutput:
		s.output.Write(payload)
	case attach.KindErrors:
		s.errors.Write(payload)
	case attach.KindExit:
		exit, err := attach.ParseExit(payload)
		if err != nil {
			s.t.Fatal(err)
		}
		return &exit
	default:
		s.t.Fatalf("frame %d", kind)
	}

	return nil
}

func (s *operatorSession) exit() attach.Exit {
	s.t.Helper()
	for {
		if exit := s.step(); exit != nil {
			return *exit
		}
	}
}

func (s *operatorSession) until(text string) {
	s.t.Helper()
	for !strings.Contains(s.output.String(), text) {
		if exit := s.step(); exit != nil {
			s.t.Fatalf("%+v before %q: %q", exit, text, s.output.String())
		}
	}
}

// checkPrograms tests the exec behaviour common to processes and containers.
func checkPrograms(t *testing.T, c *runnerdtest.Client, id runnerd.InstanceID, notFound int) {
	shell := func(script string) *runnerpb.Exec { return &runnerpb.Exec{Arguments: []string{"sh", "-c", script}} }
	s := openSession(t, c, id, shell("echo out; echo err >&2; exit 3"))
	if exit := s.exit(); exit.Code != 3 || s.output.String() != "out\n" || s.errors.String() != "err\n" {
		t.Fatalf("%+v %q %q", exit, s.output.String(), s.errors.String())
	}
	if exit := openSession(t, c, id, shell("kill -9 $$")).exit(); exit.Code != 137 {
		t.Fatalf("%+v", exit)
	}
	if exit := openSession(t, c, id, &runnerpb.Exec{Arguments: []string{"no-such-program"}}).exit(); int(exit.Code) != notFound || exit.Reason == "" {
		t.Fatalf("%+v", exit)
	}

	s = openSession(t, c, id, shell("cat /proc/self/status"))
	if s.exit(); !strings.Contains(s.output.String(), "NoNewPrivs:\t1") {
		t.Fatal(s.output.String())
	}

	// A slow reader receives all input, followed by EOF.
	data := make([]byte, 2<<20)
	rand.Read(data)
	in := shell("sleep 0.2; cat")
	in.Input = true
	s = openSession(t, c, id, in)
	go func() {
		s.frames.Write(attach.KindInput, data)
		s.frames.Write(attach.KindInputEnd, nil)
	}()
	if exit := s.exit(); exit.Code != 0 || sha256.Sum256(s.output.Bytes()) != sha256.Sum256(data) {
		t.Fatalf("%+v, %d of %d bytes", exit, s.output.Len(), len(data))
	}

	// With a terminal, check the size, resizing, Ctrl-C and EOF.
	in = shell("stty size; trap 'stty size; exit 5' WINCH; trap 'exit 9' INT; while sleep 0.05; do :; done")
	in.Terminal, in.Input, in.Rows, in.Columns = true, true, 24, 81
	s = openSession(t, c, id, in)
	s.until("24 81")
	time.Sleep(100 * time.Millisecond) // until the traps are set
	s.frames.Write(attach.KindResize, attach.AppendSize(nil, 50, 132))
	if exit := s.exit(); exit.Code != 5 || !strings.Contains(s.output.String(), "50 132") {
		t.Fatalf("%+v %q", exit, s.output.String())
	}

	s = openSession(t, c, id, in)
	s.until("24 81")
	time.Sleep(100 * time.Millisecond)
	s.frames.Write(attach.KindInput, []byte{3})
	if exit := s.exit(); exit.Code != 9 && exit.Code != 130 {
		t.Fatalf("interrupt: %+v %q", exit, s.output.String())
	}

	in = &runnerpb.Exec{Arguments: []string{"cat"}, Terminal: true, Input: true}
	s = openSession(t, c, id, in)
	s.frames.Write(attach.KindInput, []byte("typed\n"))
	s.until("typed\r\ntyped\r\n")
	s.frames.Write(attach.KindInputEnd, nil)
	if exit := s.exit(); exit.Code != 0 {
		t.Fatalf("%+v", exit)
	}

	// A signal or a disconnect stops the command. A surviving child does not delay the exit.
	s = openSession(t, c, id, shell("echo up; exec sleep 1000"))
	s.until("up")
	s.frames.Write(attach.KindSignal, []byte{byte(unix.SIGTERM)})
	if exit := s.exit(); exit.Code != 143 {
		t.Fatalf("%+v", exit)
	}

	// The same holds while the input window is full.
	in = shell("echo up; exec sleep 1000")
	in.Input = true
	s = openSession(t, c, id, in)
	s.until("up")

	_ = s.file.SetWriteDeadline(time.Now().Add(runnerdtest.Timeout))
	if err := s.frames.Write(attach.KindInput, make([]byte, attach.InputAhead)); err != nil {
		t.Fatalf("writing unread input: %v", err)
	}

	s.frames.Write(attach.KindSignal, []byte{byte(unix.SIGUSR1)})
	if exit := s.exit(); exit.Code != 128+int32(unix.SIGUSR1) {
		t.Fatalf("%+v", exit)
	}

	s = openSession(t, c, id, shell("sleep 1000 >/dev/null 2>&1 & echo left"))
	if exit := s.exit(); exit.Code != 0 {
		t.Fatalf("%+v", exit)
	}

	in = shell("echo up $$ end; exec sleep 1000")
	in.Input = true
	s = openSession(t, c, id, in)
	s.until("end")
	var pid int
	fmt.Sscanf(s.output.String(), "up %d", &pid)
	s.file.Close()
	testenv.Eventually(t, "the command to exit after its client disconnected", func() bool {
		return openSession(t, c, id, shell(fmt.Sprintf("kill -0 %d", pid))).exit().Code != 0
	})
}

// checkCopies moves a directory in and out; place is where the workload may write.
func checkCopies(t *testing.T, c *runnerdtest.Client, id runnerd.InstanceID, place string) {
	from, to := t.TempDir(), t.TempDir()
	os.MkdirAll(filepath.Join(from, "d", "e"), 0o755)
	os.WriteFile(filepath.Join(from, "d", "e", "file"), []byte("content"), 0o640)

	copyOf := func(path string, into bool) *operatorSession {
		file, err := c.Attach(id, &runnerpb.Attach{What: &runnerpb.Attach_Copy{Copy: &runnerpb.Copy{
			Path: path, Into: into, Grant: oneGrant(t, grant.Command{Path: path, Into: into}),
		}}})
		if err != nil {
			t.Fatal(err)
		}
		return newSession(t, file)
	}

	root, err := os.OpenRoot(from)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()

	s := copyOf(place+"x", true)
	var archive bytes.Buffer
	if _, err := tree.Send(&archive, root, "d", "d", tree.ReceiverOwns); err != nil {
		t.Fatal(err)
	}

	s.frames.Write(attach.KindInput, archive.Bytes())
	s.frames.Write(attach.KindInputEnd, nil)
	if exit := s.exit(); exit.Code != 0 {
		t.Fatalf("%+v %s", exit, s.errors.String())
	}

	s = copyOf(place+"x/e/file", false)
	if exit := s.exit(); exit.Code != 0 {
		t.Fatalf("%+v %s", exit, s.errors.String())
	}

	target, err := os.OpenRoot(to)
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()

	if _, err := tree.Receive(&s.output, target, "file", tree.ReceiverOwns); err != nil {
		t.Fatal(err)
	}
	if text, _ := os.ReadFile(filepath.Join(to, "file")); string(text) != "content" {
		t.Fatalf("%q", text)
	}

	s = copyOf(place+"absent", false)
	if exit := s.exit(); exit.Code != 1 || !strings.Contains(s.errors.String(), "no such file") {
		t.Fatalf("%+v %q", exit, s.errors.String())
	}

	s = copyOf(place+"y", true)
	s.frames.Write(attach.KindInput, []byte(strings.Repeat("no archive", 200)))
	s.frames.Write(attach.KindInputEnd, nil)
	if exit := s.exit(); exit.Code != 1 {
		t.Fatalf("%+v", exit)
	}
}

// Covers: F137.
func TestExecInAProcess(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.writePolicy(operatorPolicy())
	s := h.open()
	defer s.Close()

	c := runnerdtest.Attach(t, s)
	id := c.Start("spread.box", 0, runnerdtest.Spec(h.binary, "sleep"))
	c.Await(id, ready)
	checkPrograms(t, c, id, 127)
	checkCopies(t, c, id, "")

	for _, line := range []string{`allowed: grant of operator anna`, `ended: exit 3`, `copy into "x"`} {
		awaitText(t, filepath.Join(h.directory, "audit.log"), line)
	}
}

// Exec processes die with runnerd, at the latest when it restarts. The workload survives.
// Covers: F137.
func TestExecEndsWithRunnerd(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	h.writePolicy(operatorPolicy())
	d := h.daemon(0)
	d.Run(t)
	c := d.Connect()
	id := c.Start("spread.box", 0, runnerdtest.Spec(h.binary, "sleep"))
	before := c.Await(id, ready).Pid
	s := openSession(t, c, id, &runnerpb.Exec{Arguments: []string{"sh", "-c", "echo pid $$ end; exec sleep 7654"}})
	s.until("end")
	var pid int
	fmt.Sscanf(s.output.String(), "pid %d", &pid)
	d.Kill()

	_ = s.file.SetReadDeadline(time.Now().Add(runnerdtest.Timeout))
	if _, _, err := s.reader.Next(); err == nil {
		t.Fatal("received a frame after runnerd was killed")
	}

	d.Run(t)
	c = d.Connect()
	if after := c.Await(id, ready).Pid; after != before {
		t.Fatal("the workload was restarted")
	}

	testenv.Eventually(t, "the process to exit", func() bool { return unix.Kill(pid, 0) == unix.ESRCH })
}

// Covers: F137.
func TestExecInAContainer(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true\n"+operatorPolicy())
	client := c.connect()
	id := client.Start("spread.box", 0, c.spec(v1.Config{Cmd: []string{"sh", "-c", "echo hello; sleep 1000000"}, User: "1234:1234", WorkingDir: "/tmp"}))
	client.Await(id, ready)
	checkPrograms(t, client, id, 126)

	s := openSession(t, client, id, &runnerpb.Exec{Arguments: []string{"sh", "-c", "id -u; pwd; hostname; grep Seccomp: /proc/self/status"}})
	if s.exit(); !strings.HasPrefix(s.output.String(), "1234\n/tmp\n") || !strings.Contains(s.output.String(), "\t2") {
		t.Fatal(s.output.String())
	}

	checkCopies(t, client, id, "/tmp/")
}

// A policy change also applies to running instances, and the error names the statement to add.
// Covers: F137.
func TestExecIsOffByDefault(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	s := h.open()
	defer s.Close()

	c := runnerdtest.Attach(t, s)
	id := c.Start("spread.box", 0, runnerdtest.Spec(h.binary, "sleep"))
	c.Await(id, ready)
	for _, what := range []*runnerpb.Attach{
		{What: &runnerpb.Attach_Exec{Exec: &runnerpb.Exec{Arguments: []string{"true"},
			Grant: oneGrant(t, grant.Command{Arguments: []string{"true"}})}}},
		{What: &runnerpb.Attach_Copy{Copy: &runnerpb.Copy{Path: "x", Grant: oneGrant(t, grant.Command{Path: "x"})}}},
	} {
		if _, err := c.Attach(id, what); err == nil || !strings.Contains(err.Error(), "policy add runnerd 'exec spread.box'") {
			t.Fatal(err)
		}
	}
}

// Logs are available in every phase. Excess readers are rejected until others disconnect.
// Covers: F147.
func TestLogsAreServedAndBounded(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	s := h.open()
	defer s.Close()

	c := runnerdtest.Attach(t, s)
	id := c.Start("spread.box", 0, runnerdtest.Spec(h.binary, "sleep"))
	c.Await(id, ready)
	logs := func(follow bool) (*os.File, error) {
		return c.Attach(id, &runnerpb.Attach{What: &runnerpb.Attach_Logs{Logs: &runnerpb.Logs{Follow: follow}}})
	}

	file, err := logs(false)
	if err != nil {
		t.Fatal(err)
	}

	reader := attach.NewReader(file)
	kind, payload, err := reader.Next()
	line, _ := attach.ParseLine(payload)
	if kind != attach.KindLine || string(line.Text) != "sleeping" || time.Since(time.UnixMilli(line.UnixMilliseconds)) > time.Minute {
		t.Fatalf("%v %q %v", kind, line.Text, err)
	}
	if _, _, err := reader.Next(); err != io.EOF {
		t.Fatal(err)
	}

	file.Close()
	var open []*os.File
	refused := error(nil)
	for range 1000 {
		file, err := logs(true)
		if err != nil {
			refused = err
			break
		}
		open = append(open, file)
	}

	if refused == nil || !strings.Contains(refused.Error(), "logs are already being read") || len(open) < 200 {
		t.Fatalf("%d are open, %v", len(open), refused)
	}

	for _, file := range open {
		file.Close()
	}

	testenv.Eventually(t, "a free log reader slot", func() bool {
		file, err := logs(true)
		if err == nil {
			file.Close()
		}
		return err == nil
	})
}

func TestMissingLogsAreNotFound(t *testing.T) {
	c := runnerdtest.Attach(t, newHost(t).open())
	for _, request := range []*runnerpb.Logs{{}, {PreviousOf: "spread.box"}} {
		file, err := c.Attach(runnerd.InstanceID{KeyHash: 1}, &runnerpb.Attach{What: &runnerpb.Attach_Logs{Logs: request}})
		if err != nil {
			t.Fatal(err)
		}

		kind, _, err := attach.NewReader(file).Next()
		file.Close()
		if kind != attach.KindNotFound {
			t.Errorf("request {%v}: got frame %d, %v", request, kind, err)
		}
	}
}

func TestUsageIsMeasuredOnDemand(t *testing.T) {
	testenv.Full(t)
	h := newHost(t)
	s := h.open()
	defer s.Close()

	c := runnerdtest.Attach(t, s)
	id := c.Start("spread.box", 0, runnerdtest.Spec(h.binary, "sleep"))
	c.Await(id, ready)
	file, err := c.Attach(id, &runnerpb.Attach{What: &runnerpb.Attach_Usage{Usage: &runnerpb.Usage{IntervalMilliseconds: 1000}}})
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	reader := attach.NewReader(file)
	for range 2 {
		kind, payload, err := reader.Next()
		if err != nil || kind != attach.KindUsage {
			t.Fatal(kind, err)
		}

		u, err := attach.ParseUsage(payload)
		if err != nil || len(u.Instances) != 1 || u.Instances[0].Key != "spread.box" || u.Instances[0].MemoryBytes == nil ||
			*u.Instances[0].MemoryBytes < 1<<20 || u.Instances[0].CPUMicroseconds == nil {
			t.Fatalf("%+v %v", u, err)
		}
	}
}

func TestAuditLogHasArgumentsOnlyIfPolicyAsks(t *testing.T) {
	h := newHost(t)
	h.writePolicy(operatorPolicy())
	c := runnerdtest.Attach(t, h.open())
	id := c.Start("spread.box", 0, runnerdtest.Spec(h.binary, "sleep"))
	c.Await(id, ready)

	log := filepath.Join(h.directory, "audit.log")
	openSession(t, c, id, &runnerpb.Exec{Arguments: []string{"/bin/true", "-pSECRET", "shop"}}).exit()
	awaitText(t, log, "ended: ")
	if text, _ := os.ReadFile(log); bytes.Contains(text, []byte("SECRET")) || !bytes.Contains(text, []byte(`exec "/bin/true" (arguments: 2)`)) {
		t.Errorf("the audit log has:\n%s", text)
	}

	h.writePolicy(operatorPolicy() + "audit_arguments true")
	c.AwaitAcknowledged(c.Send(&runnerpb.Command{Body: &runnerpb.Command_List{List: &runnerpb.List{}}}))
	openSession(t, c, id, &runnerpb.Exec{Arguments: []string{"/bin/true", "-pSHOWN"}}).exit()
	awaitText(t, log, "-pSHOWN")
}
