package e2e

import (
	"archive/tar"
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// testDatabase stores a set of numbers.
type testDatabase struct {
	name                 string
	port                 uint16
	exchange             func(conn net.Conn, query string) (string, error)
	create, insert, list string
	check                string // returns "ok"
}

var testDatabases = []*testDatabase{
	{"PostgreSQL", 15432, askPostgres,
		"create extension if not exists amcheck; create table if not exists t (n int primary key, pad text)",
		"insert into t values (%d, repeat('x', 1500))", "select n from t",
		"select bt_index_parent_check('t_pkey', true); select coalesce(max(msg), 'ok') from pg_class c, " +
			"verify_heapam(c.oid) where relkind = 'r'"},
	// Redis refuses to start from a corrupt log, and DEBUG LOADAOF reads it again.
	{"Redis", 16379, askRedis, "PING", "SADD t %d", "SMEMBERS t", "DEBUG LOADAOF"},
	{"SQLite", 17000, askSQLite, "select 1", "insert into t values (%d, randomblob(1500))", "select n from t",
		"pragma integrity_check"},
}

var mariaDB = &testDatabase{"MariaDB", 13306, askMariaDB,
	"create database if not exists d; create table if not exists d.t (n int primary key, pad text)",
	"insert into d.t values (%d, repeat('x', 1500))", "select n from d.t", "check table d.t extended"}

// askMariaDB uses the text protocol and returns the last column, in lower case. No value may exceed 250 bytes.
func askMariaDB(conn net.Conn, query string) (result string, err error) {
	const ok, endOfRows, failure = 0x00, 0xfe, 0xff
	reader := bufio.NewReader(conn)
	send := func(sequence int, body string) {
		conn.Write(append(binary.LittleEndian.AppendUint32(nil, uint32(sequence<<24|len(body))), body...))
	}

	// receive returns an endOfRows packet after any error, so that the loops below end.
	receive := func() []byte {
		var header uint32
		if err == nil {
			err = binary.Read(reader, binary.LittleEndian, &header)
		}

		packet := make([]byte, header&0xffffff)
		if err == nil {
			_, err = io.ReadFull(reader, packet)
		}
		if err == nil && packet[0] == failure {
			err = fmt.Errorf("%q", packet)
		}
		if err != nil {
			return []byte{endOfRows}
		}

		return packet
	}

	receive() // the greeting

	// The flags ask for protocol 4.1, and the password is empty.
	send(1, "\x01\x82\x00\x00\x00\x00\x00\x01\x21"+strings.Repeat("\x00", 23)+"root\x00\x00")
	receive()
	for statement := range strings.SplitSeq(query, "; ") {
		send(0, "\x03"+statement)
		if receive()[0] == ok {
			continue
		}

		for receive()[0] != endOfRows { // the definitions of the columns
		}

		for row := receive(); row[0] != endOfRows; row = receive() {
			for len(row) > 1+int(row[0]) {
				row = row[1+int(row[0]):]
			}
			result += " " + strings.ToLower(string(row[1:]))
		}
	}

	send(0, "\x01") // quit
	return result, err
}

// askPostgres uses the simple query protocol and returns the first column.
func askPostgres(conn net.Conn, query string) (result string, err error) {
	sized := func(body string) string {
		return string(binary.BigEndian.AppendUint32(nil, uint32(4+len(body)))) + body
	}
	io.WriteString(conn, sized("\x00\x03\x00\x00user\x00postgres\x00\x00")+"Q"+sized(query+"\x00")+"X"+sized(""))

	reply, _ := io.ReadAll(conn)
	for ready := 0; len(reply) >= 5 && int(binary.BigEndian.Uint32(reply[1:])) < len(reply); {
		message := reply[:1+binary.BigEndian.Uint32(reply[1:])]
		switch reply = reply[len(message):]; message[0] {
		case 'E':
			return "", fmt.Errorf("%q", message)
		case 'D':
			result += " " + string(message[11:])
		case 'Z':
			if ready++; ready == 2 {
				return result, nil
			}
		}
	}

	return "", io.ErrUnexpectedEOF
}

func askRedis(conn net.Conn, query string) (result string, err error) {
	io.WriteString(conn, query+"\r\nECHO end\r\n")
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		switch line := lines.Text(); {
		case line == "end":
			return result, nil
		case line[0] == '-':
			return "", errors.New(line)
		case line[0] != '$' && line[0] != '*':
			result += " " + strings.ToLower(strings.TrimPrefix(line, "+"))
		}
	}

	return "", io.ErrUnexpectedEOF
}

func askSQLite(conn net.Conn, query string) (string, error) {
	fmt.Fprintf(conn, "POST /cgi-bin/sql HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s\n", len(query)+1, query)
	reply, _ := io.ReadAll(conn)
	_, body, _ := strings.Cut(string(reply), "\r\n\r\n")
	if body, ok := strings.CutSuffix(body, "end\n"); ok {
		return body, nil
	}
	return "", fmt.Errorf("%q", reply)
}

// sqliteImage keeps one connection open, so that the database and its WAL index stay mapped.
func sqliteImage(t *testing.T) v1.Image {
	const sqlite = "sqlite3 -mmap 100000000 -cmd '.timeout 5000' /data/db"
	start := sqlite + " 'pragma journal_mode=wal; create table if not exists t (n int primary key, pad)'\n" +
		"(echo 'select count(*) from t;'; sleep 100000) | " + sqlite + " &\nexec httpd -f -p 7000 -h /www"
	script := "#!/bin/sh\nread -r query; printf 'Content-Type: text/plain\\r\\n\\r\\n'\n" + sqlite + ` "$query" 2>&1 && echo end`
	return debimage.Image(t, v1.Config{Cmd: []string{"sh", "-ec", start}, StopSignal: "SIGKILL"},
		debimage.Layer(t, "/usr/bin/sqlite3"),
		imagetest.TarWith(t, map[string]string{"www/cgi-bin/sql": script}, tar.Header{Name: "www/cgi-bin/sql", Mode: 0o755}))
}

// databaseFixture runs the three databases as one group, on cells that each have their own ext4 file system.
type databaseFixture struct {
	volumeFixture
	mutex        sync.Mutex
	next         int
	acknowledged map[*testDatabase][]int
}

func (f *databaseFixture) ask(cell *cluster.Cell, db *testDatabase, query string, timeout time.Duration) (string, error) {
	ctx, cancel := context.WithTimeout(f.t.Context(), timeout)
	defer cancel()

	conn, err := f.Dial(ctx, "tcp", netip.AddrPortFrom(cell.Address, db.port).String())
	if err != nil {
		return "", err
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(timeout))
	return db.exchange(conn, query)
}

func (f *databaseFixture) query(db *testDatabase, query string) (result string) {
	f.t.Helper()
	f.wait(db.name, func(context.Context) (err error) {
		result, err = f.ask(f.owner, db, query, 20*time.Second)
		return err
	})
	return strings.TrimSpace(result)
}

func (f *databaseFixture) written() map[*testDatabase][]int {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	return maps.Clone(f.acknowledged)
}

// underLoad commits a snapshot and causes a fault while clients write. It returns the writes that preceded the snapshot.
func (f *databaseFixture) underLoad(fault func()) (committed map[*testDatabase][]int) {
	f.served(f.Running(), "ok", "conflict")
	before, owner := f.written(), f.owner
	ctx, cancel := context.WithCancel(f.t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()

	f.next += 1_000_000
	for _, db := range testDatabases {
		clients.Go(func() {
			for n := f.next; ctx.Err() == nil; n++ {
				if _, err := f.ask(owner, db, fmt.Sprintf(db.insert, n), 2*time.Second); err == nil {
					f.mutex.Lock()
					f.acknowledged[db] = append(f.acknowledged[db], n)
					f.mutex.Unlock()
				}
				time.Sleep(10 * time.Millisecond)
			}
		})
	}

	f.wait("acknowledged writes", func(context.Context) error {
		committed = f.written()
		for _, db := range testDatabases {
			if len(committed[db]) < len(before[db])+10 {
				return errors.New(db.name + " accepts too few")
			}
		}
		return nil
	})

	f.awaitOutput(owner, "committed", "volume", "snapshot", "db")
	fault()
	return committed
}

func (f *databaseFixture) verify(fault string, cells []*cluster.Cell, required map[*testDatabase][]int) {
	f.t.Helper()
	f.served(cells, "ok", "degraded", "conflict")
	for _, db := range testDatabases {
		if result := f.query(db, db.check); result != "ok" {
			f.t.Fatalf("%s: %s is corrupt: %s", fault, db.name, result)
		}

		present := map[string]bool{}
		for n := range strings.FieldsSeq(f.query(db, db.list)) {
			present[n] = true
		}

		for _, n := range required[db] {
			if !present[strconv.Itoa(n)] {
				f.t.Fatalf("%s: %s lost write %d", fault, db.name, n)
			}
		}

		f.t.Logf("%s: %s has %d rows, including all %d required", fault, db.name, len(present), len(required[db]))
	}

	f.acknowledged = required
}

func shellIn(directory, script string) error {
	command := exec.Command("sh", "-ec", script)
	command.Dir = directory
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, output)
	}
	return nil
}

// cutPower kills all cells and discards whatever their file systems have not written to the disk.
func (f *databaseFixture) cutPower() {
	const ext4Shutdown, noLogFlush = 0x8004587d, 2
	for _, cell := range f.Cells {
		cell.Pause()
	}

	for _, cell := range f.Cells {
		mount, err := os.Open(filepath.Join(cell.Directory, "volumed"))
		f.must(err, unix.IoctlSetPointerInt(int(mount.Fd()), ext4Shutdown, noLogFlush), mount.Close(), cell.Kill(),
			shellIn(cell.Directory, "cp disk copy; mv copy disk")) // another test's namespace may keep the old one mounted
	}
}

// Covers: SAFE-5, F6, F89, F94, F95.
func TestDatabasesSurviveFaults(t *testing.T) {
	testenv.Full(t) // not parallel: it saturates the disk, which would stall every fsync of the other tests
	testenv.Admit(t, testenv.Exclusive)
	c := startContainersOn(t, nil, func(cl *cluster.Cluster) error {
		return shellIn(cl.Directory, `for c in cell-1 cell-2 cell-3; do
			mkdir -p $c/volumed; mkfs.ext4 -q -m 0 -b 4096 $c/disk 600M; mount -o loop $c/disk $c/volumed; done`)
	})

	f := &databaseFixture{fixture: c.fixture, acknowledged: map[*testDatabase][]int{}}
	c.registry.Push(t, "pg:1", debimage.PostgreSQL(t))
	c.registry.Push(t, "redis:1", debimage.Redis(t))
	c.registry.Push(t, "sqlite:1", sqliteImage(t))

	f.applyText(`stateful db { image %s; port 15432:5432 mode=host; volume pg /var/lib/postgresql every=5s freeze=30s
			failover_after 5s; max_loss 10m }
		stateful redis { image %s; port 16379:6379 mode=host; group db; volume redis /data
			command redis-server --protected-mode no --appendonly yes --appendfsync always --enable-debug-command yes }
		stateful sqlite { image %s; port 17000:7000 mode=host; group db; volume sqlite /data }`,
		c.in("pg:1"), c.in("redis:1"), c.in("sqlite:1"))

	f.served(f.Running(), "ok")
	for _, db := range testDatabases {
		f.query(db, db.create)
	}

	restart := func(cell *cluster.Cell) error { // Kill has unmounted the disk
		return errors.Join(shellIn(cell.Directory, "mount -o loop disk volumed; rm -f volumed/filler"), cell.Start(t.Context()))
	}

	fill := func(cell *cluster.Cell) error {
		f.must(shellIn(cell.Directory, "fallocate -l 600M volumed/filler || cat /dev/zero >>volumed/filler || :"))
		f.awaitOutput(cell, "snapshot: the disk is full", "volumes")
		return cell.Kill()
	}

	for _, fault := range []struct {
		name        string
		cause, mend func(*cluster.Cell) error
	}{
		{"kill", (*cluster.Cell).Kill, restart},
		{"pause", func(c *cluster.Cell) error { c.Pause(); return nil }, func(c *cluster.Cell) error { c.Resume(); return nil }},
		{"partition", (*cluster.Cell).Cut, (*cluster.Cell).Heal},
		{"full disk", fill, restart},
	} {
		if !testenv.IsSoak() && (fault.name == "pause" || fault.name == "partition") {
			continue
		}
		committed := f.underLoad(func() { f.must(fault.cause(f.owner)) })
		victim := f.owner
		f.verify(fault.name, f.others(), committed)
		f.must(fault.mend(victim), f.WaitConverged(t.Context(), waitTimeout))
	}

	// The owner stays off at first, so the data must come from what the replicas had made durable.
	committed := f.underLoad(f.cutPower)
	victim := f.owner
	for _, cell := range f.Cells {
		if cell != victim {
			f.must(restart(cell))
		}
	}

	f.verify("power cut", f.Running(), committed)
	f.must(restart(victim), f.WaitConverged(t.Context(), waitTimeout))
	f.underLoad(f.drain)
	f.verify("drain", f.others(), f.written())
}
