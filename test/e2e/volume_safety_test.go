package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// stream runs a command with the given standard input, and returns its two outputs and its exit status.
func (f *fixture) stream(input io.Reader, arguments ...string) (output []byte, diagnostics string, exit int) {
	ctx, cancel := context.WithTimeout(f.t.Context(), containerTimeout)
	defer cancel()
	var stdout, stderr bytes.Buffer
	command := f.Running()[0].CLI(ctx, arguments...)
	command.Stdin, command.Stdout, command.Stderr = input, &stdout, &stderr
	_ = command.Run() // the exit status tells
	return stdout.Bytes(), stderr.String(), command.ProcessState.ExitCode()
}

func (f *volumeFixture) volumeStatus(cell *cluster.Cell) api.VolumeStatus {
	f.t.Helper()
	status, err := cell.Status(f.t.Context())
	f.must(err)
	return status.Volumes[0]
}

// shutDown stops the owner's daemons in the order that systemd uses, and then switches it off.
func (f *volumeFixture) shutDown() {
	f.t.Helper()
	_, err := f.owner.SignalProgram("colloid", unix.SIGSTOP) // the launcher would start them again
	f.must(err)
	for _, name := range []string{"runnerd", "volumed"} {
		_, err := f.owner.SignalProgram(name, unix.SIGUSR1)
		f.must(err)
		f.wait(name+" to exit", func(context.Context) error {
			if len(f.owner.Running(name)) > 0 {
				return errors.New("it is still running")
			}
			return nil
		})
	}

	f.must(f.owner.PowerOff())
}

// rowsFixture runs PostgreSQL and counts the rows that it has acknowledged.
type rowsFixture struct {
	databaseFixture
	image string
	rows  int
}

func (f *rowsFixture) apply(settings string) {
	f.t.Helper()
	f.applyText("stateful db { image %s; port 15432:5432 mode=host; volume pg /var/lib/postgresql every=2s freeze=30s; %s }", f.image, settings)
}

// applyBounds applies settings that include max_loss, and waits until the replicas have them.
func (f *rowsFixture) applyBounds(maxLoss int, settings string) {
	f.t.Helper()
	f.apply(fmt.Sprintf("max_loss %ds; %s", maxLoss, settings))
	for _, cell := range f.Running() {
		f.awaitOutput(cell, fmt.Sprintf(`"max_loss_seconds": %d`, maxLoss), "volumes", "-o", "json")
	}
	f.volume(0, "snapshot")
}

func (f *rowsFixture) insert() {
	f.rows++
	f.query(testDatabases[0], fmt.Sprintf(testDatabases[0].insert, f.rows)+" on conflict do nothing")
}

// expectAllRows waits until the volume has one of the given states, and checks that nothing is lost or reported as lost.
func (f *rowsFixture) expectAllRows(states ...string) {
	f.t.Helper()
	f.served(f.Running(), append(states, "conflict")...)
	if got := f.query(testDatabases[0], "select count(*) from t"); got != fmt.Sprint(f.rows) {
		f.t.Fatalf("%s of %d rows are left", got, f.rows)
	}
	if losses := f.volumeStatus(f.owner).Losses; len(losses) > 0 {
		f.t.Fatalf("status reports the loss of %v", losses)
	}
}

// cutOwner disconnects the owner until the other cells have noticed, and then for long enough for a takeover with
// failover_after 5s. It calls during first, and returns what they report last.
func (f *rowsFixture) cutOwner(during func()) (report string) {
	f.must(f.owner.Cut())
	during()
	f.awaitOutput(f.others()[0], "(down)", "volumes")
	time.Sleep(7 * time.Second)
	report = f.awaitOutput(f.others()[0], "db-0", "volumes")
	f.must(f.owner.Heal())
	return report
}

func (f *rowsFixture) blip() {
	f.insert()
	f.cutOwner(func() {})
	f.expectAllRows("ok")
}

func (f *rowsFixture) staleReplicas() {
	reserve := func(text string) {
		for _, cell := range f.others() {
			f.must(f.WriteHelperPolicy(slices.Index(f.Cells, cell), "volumed", text))
		}
	}

	f.applyBounds(10, "failover_after 5s")
	reserve("reserve 4000tb")
	f.wait("the replicas to fall behind", func(context.Context) error {
		if f.insert(); f.volumeStatus(f.owner).AtRisk.Duration() <= 10*time.Second {
			return errors.New("they are current")
		}
		return nil
	})

	f.awaitOutput(f.owner, "snapshots are behind", "volumes")
	f.cutOwner(func() {
		reserve("# the default reserve")
		f.awaitOutput(f.others()[0], "(down)", "volumes")
		f.wait("a refused or completed takeover", func(context.Context) error {
			report := f.awaitOutput(f.others()[0], "db-0", "volumes")
			if !strings.Contains(report, "more than the max_loss of 10s") && !strings.Contains(report, "lost any writes") {
				return errors.New(report)
			}
			return nil
		})
	})

	f.applyBounds(120, "")
	f.expectAllRows("ok")
}

func (f *rowsFixture) pinned() {
	f.run(f.owner, 0, "cells", "label", f.volumeStatus(f.owner).Owner, "disk=fast")
	f.applyBounds(100, "failover_after 5s; constraint disk=fast")
	f.insert()
	paused := func() { f.awaitOutput(f.owner, "the workloads are paused", "volumes") }
	if report := f.cutOwner(paused); !strings.Contains(report, "no replica can run") {
		f.t.Errorf("the other cells report:\n%s", report)
	}

	f.applyBounds(120, "")
	f.expectAllRows("ok")
}

// slowReplication lets a snapshot take minutes to replicate, although no operation fails.
func (f *rowsFixture) slowReplication() {
	f.applyBounds(40, "")
	var frames atomic.Int64
	began := time.Now()

	stop, err := f.owner.Intercept(func(frame []byte, forward func([]byte)) {
		const large, perSecond = 1000, 100
		if len(frame) < large {
			forward(frame)
		} else if float64(frames.Load()) < perSecond*time.Since(began).Seconds() {
			frames.Add(1)
			forward(frame)
		}
	})

	f.must(err)
	f.query(testDatabases[0], "create table bulk as select md5(n::text) from generate_series(1, 300000) n")
	f.awaitOutput(f.others()[0], "snapshots are behind", "volumes")
	f.must(stop())
	f.query(testDatabases[0], "drop table bulk")
	f.applyBounds(120, "")
	f.expectAllRows("ok")
}

func (f *rowsFixture) cleanShutdown() {
	f.insert()
	f.shutDown()
	f.expectAllRows("degraded")
}

func (f *rowsFixture) scaleToZero() {
	f.run(f.owner, 0, "scale", "db=0", "--wait")
	if left, _ := filepath.Glob(f.owner.VolumePath("db-0", "live/pg/data/postmaster.pid")); len(left) > 0 {
		f.t.Error("scale --wait returned while PostgreSQL was running")
	}
}

// None of these faults may roll the database back.
func TestRecoveryLosesNoRows(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	c.registry.Push(t, "pg:1", debimage.PostgreSQL(t))
	f := &rowsFixture{image: c.in("pg:1")}
	f.fixture = c.fixture
	f.apply("max_loss 2m")
	f.served(f.Running(), "ok")
	f.query(testDatabases[0], testDatabases[0].create)
	f.volume(0, "snapshot")

	for _, fault := range []struct {
		name string
		play func()
	}{
		{"blip", f.blip}, {"stale replicas", f.staleReplicas}, {"pinned", f.pinned}, {"slow replication", f.slowReplication},
		{"clean shutdown", f.cleanShutdown}, {"scale to zero", f.scaleToZero},
	} {
		passed := t.Run(fault.name, func(step *testing.T) {
			f.t = step
			defer func() { f.t = t }()
			fault.play()
		})
		if !passed {
			return
		}
	}
}

func TestEverydayCommandsKeepDataSafe(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, func(string, int) string { return "exec *\n" })
	f := &volumeFixture{fixture: c.fixture}
	c.push("box:1", "one", nil)
	spec := func(lines string) string {
		return c.file(fmt.Sprintf(`stateful db { image %s; stop_grace 1s; command sh -c "echo server; sleep 1000"; %s }`, c.in("box:1"), lines))
	}
	cell := f.Cells[0]
	f.run(cell, 0, "apply", "--wait", "-f", spec("volume old /old"))
	file := spec("volume old /old; volume data /data")
	f.run(cell, 0, "apply", "--wait", "-f", file)

	// A job that is based on a database must not start a second server on its files.
	if output := f.run(cell, 0, "run", "-f", file, "db", "echo", "client"); output != "client\n" {
		t.Errorf("the job printed %q", output)
	}

	f.fails(cell, 125, "a second copy", "run", "-f", file, "db")
	f.fails(cell, 2, "would no longer be mounted", "rollback", "db", "--yes")

	// With -a, owners survive a round trip through the operator's machine.
	local := t.TempDir()
	f.run(cell, 0, "exec", "db/0", "--", "sh", "-c", "mkdir /data/d; touch /data/d/file; busybox chown 70:71 /data/d/file")
	f.run(cell, 0, "cp", "db/0:/data/d", local+"/merged")
	f.run(cell, 0, "cp", "db/0:/data/d/file", local)
	f.run(cell, 0, "cp", "-a", "db/0:/data/d", local)
	f.run(cell, 0, "cp", local+"/d", "db/0:/data/merged")
	f.run(cell, 0, "cp", "-a", local+"/d", "db/0:/data/back")
	if owner := f.run(cell, 0, "exec", "db/0", "--", "busybox", "stat", "-c", "%u:%g", "/data/back/file"); owner != "70:71\n" {
		t.Errorf("the copy belongs to %q", owner)
	}

	f.must(os.Chown(local+"/d/file", 100_000, 0)) // outside the container's range
	f.fails(cell, 1, "lost their owner", "cp", "-a", local+"/d", "db/0:/data/back")

	f.served(f.Running(), "ok")
	live := f.owner.VolumePath("db-0", "live/data")
	netRaw := []byte("\x00\x00\x00\x02\x00\x20\x00\x00" + strings.Repeat("\x00", 12))
	f.must(unix.Mknod(live+"/node", unix.S_IFCHR, 0), unix.Setxattr(live+"/d/file", "security.capability", netRaw, 0))
	f.fails(cell, 1, "the archive lacks 2 device nodes or file capabilities", "volume", "export", "db", local+"/db.tar")
	f.volume(0, "import", local+"/db.tar")
}

func TestVolumeThatIsTooBusyToSnapshotCanBeExported(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	f := &volumeFixture{fixture: c.fixture}
	c.push("box:1", "one", nil)
	f.applyText(`stateful db { image %s; volume data /data freeze=1ms; stop_grace 1s
		command sh -c "busybox yes | head -c 30000000 >/data/busy; echo filled; while sleep 0.1; do echo >>/data/busy; done" }`,
		c.in("box:1"))
	c.awaitOutput("logs db", "filled")
	archive := filepath.Join(t.TempDir(), "db.tar")
	f.awaitOutput(f.Cells[0], "freeze", "volumes")
	f.fails(f.Cells[0], 1, "--stop", "volume", "export", "db", archive)
	f.run(f.Cells[0], 0, "volume", "export", "db", "--stop", archive)
	if info, err := os.Stat(archive); err != nil || info.Size() < 30_000_000 {
		t.Errorf("the archive is %v, %v", info, err)
	}
}

func TestRunDeliversEveryByte(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	c := startContainers(t, nil)
	c.push("box:1", "one", nil)
	data := make([]byte, 24<<20) // more than the log keeps, and much more than its rate allows
	rand.NewChaCha8([32]byte{}).Read(data)

	output, diagnostics, exit := c.stream(bytes.NewReader(data), "run", c.in("box:1"), "sh", "-c",
		"echo before >&2; cat; echo after >/dev/stderr; exit 3")
	if !bytes.Equal(output, data) || !strings.HasSuffix(diagnostics, "before\nafter\n") || exit != 3 {
		t.Errorf("got %d of %d bytes and exit status %d: %s", len(output), len(data), exit, diagnostics)
	}
	if _, diagnostics, exit := c.stream(nil, "run", c.in("box:1"), "absent"); exit != 125 || !strings.Contains(diagnostics, "absent") {
		t.Errorf("a missing program gave exit status %d: %s", exit, diagnostics)
	}

	// A job whose connection breaks must fail, and must not go on running.
	ctx, cancel := context.WithTimeout(t.Context(), containerTimeout)
	defer cancel()

	command := c.Cells[0].CLI(ctx, "run", "--keep", c.in("box:1"), "sh", "-c", "echo started; sleep 1000")
	pipe, err := command.StdoutPipe()
	if err := errors.Join(err, command.Start()); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(pipe, make([]byte, len("started"))); err != nil {
		t.Fatal(err)
	}

	command.Process.Kill()
	command.Wait()
	c.awaitOutput("status", "exit 137")
}

// A restore that took the end of its pipe for the end of the dump would commit half of it.
func TestCrashOfRunnerdDoesNotEndTheInputOfAJob(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	f := &volumeFixture{fixture: c.fixture}
	c.push("box:1", "one", nil)
	ctx, cancel := context.WithTimeout(t.Context(), containerTimeout)
	defer cancel()

	command := c.Cells[0].CLI(ctx, "run", "--keep", c.in("box:1"), "sh", "-c", "cat; exit 42")
	input, inputErr := command.StdinPipe()
	output, outputErr := command.StdoutPipe()
	f.must(inputErr, outputErr, command.Start())
	_, writeErr := io.WriteString(input, "half")
	_, readErr := io.ReadFull(output, make([]byte, len("half")))
	f.must(writeErr, readErr)

	for _, cell := range c.Cells {
		_, err := cell.KillProgram("runnerd")
		f.must(err)
	}

	if command.Wait() == nil {
		t.Error("colloid run succeeded")
	}
	if status := f.awaitOutput(c.Cells[0], "exit ", "status"); !strings.Contains(status, "exit 137") {
		t.Errorf("the job was not killed:\n%s", status)
	}
}

func TestDumpIsCompleteAndDrainsLeaveNoBranch(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := startContainers(t, nil)
	f := &volumeFixture{fixture: c.fixture}
	c.registry.Push(t, "mariadb:1", debimage.MariaDB(t))
	file := c.file(fmt.Sprintf("stateful db { image %s; volume data /data freeze=30s; health exec mariadb -e status }", c.in("mariadb:1")))
	f.run(f.Cells[0], 0, "apply", "-f", file)

	sql := func(script string) string {
		t.Helper()
		f.run(f.Cells[0], 0, "releases", "status", "db", "--wait")
		output, diagnostics, exit := f.stream(strings.NewReader(script), "run", "-f", file, "db", "mariadb", "-N")
		if exit != 0 {
			t.Fatalf("exit status %d: %s", exit, diagnostics)
		}
		return string(output)
	}

	const rows = "100000"
	sql("create database d; use d; create table t as select seq, md5(seq) from seq_1_to_" + rows)
	dump, diagnostics, exit := f.stream(nil, "run", "-f", file, "db", "mariadb-dump", "--verbose", "--databases", "d")
	if exit != 0 || !strings.Contains(diagnostics, "-- Connecting") || bytes.Contains(dump, []byte("-- Connecting")) {
		t.Fatalf("exit status %d: %s", exit, diagnostics)
	}

	sql("drop database d;\n" + string(dump))

	f.served(f.Running(), "ok")
	drained := f.owner
	f.drain()
	f.served(f.others(), "ok")
	f.volume(0, "snapshot")

	f.wait("the old owner to follow", func(context.Context) error {
		if _, err := os.Stat(drained.VolumePath("db-0", "live")); err == nil {
			return errors.New("it still has its live directory")
		}
		return nil
	})
	if branches := f.volume(0, "resolve"); !strings.Contains(branches, "no branches") {
		t.Errorf("the drain left a branch:\n%s", branches)
	}
	if got := sql("select count(*) from d.t"); got != rows+"\n" {
		t.Errorf("%q of %s rows were restored from the dump", got, rows)
	}
}

func TestRabbitMQKeepsItsDataWhenItMoves(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	c := startContainers(t, nil)
	f := &volumeFixture{fixture: c.fixture}
	c.registry.Push(t, "rabbitmq:1", debimage.RabbitMQ(t))

	// Each start adds a virtual host, and prints how many there are. rabbitmqctl is too expensive to poll with.
	f.applyText(`stateful db { image %s; volume data /data freeze=30s; stop_grace 1m
		command sh -c "rabbitmq-server >/tmp/log & trap 'rabbitmqctl stop; exit' TERM; `+
		`until grep -q 'completed with' /tmp/log; do sleep 1; done; rabbitmqctl -q add_vhost start-$(date +%%s); `+
		`echo starts=$(rabbitmqctl -q list_vhosts | grep -c start-) on $(hostname); wait" }`, c.in("rabbitmq:1"))

	first := f.awaitOutput(f.Cells[0], "starts=1", "logs", "db")
	f.served(f.Running(), "ok")
	f.drain()
	f.served(f.others(), "ok")
	if second := f.awaitOutput(f.owner, "starts=", "logs", "db"); !strings.Contains(second, "starts=2") {
		t.Errorf("RabbitMQ printed %q before it moved, and %q afterwards", first, second)
	}
}
