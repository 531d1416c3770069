package mirror

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"colloid.net/internal/control/ledger"
	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
)

// postgres creates a database, and returns a function that runs PostgreSQL's programs on it and its socket directory.
func postgres(t *testing.T) (run func(string, ...string) string, directory string) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(found) == 0 {
		t.Skip("needs the Debian package postgresql")
	}

	directory, err := os.MkdirTemp("/tmp", "colloid-mirror") // reachable for the server's user
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(directory) })
	var user syscall.SysProcAttr
	if os.Getuid() == 0 {
		user.Credential = &syscall.Credential{Uid: 65534, Gid: 65534}
		os.Chown(directory, 65534, 65534)
	}

	run = func(name string, arguments ...string) string {
		t.Helper()
		command := exec.Command(filepath.Join(filepath.Dir(found[0]), name), arguments...)
		command.Dir, command.SysProcAttr = directory, &user
		command.Env = []string{"PGDATA=data", "PGUSER=postgres", "PGHOST=" + directory}

		output, err := command.CombinedOutput()
		if err != nil {
			t.Fatalf("%s %v: %v\n%s", name, arguments, err, output)
		}

		return strings.TrimSpace(string(output))
	}

	run("initdb", "--no-sync", "--no-locale", "--auth=trust", "--username=postgres", "--wal-segsize=1")
	run("pg_ctl", "start", "-l", "log", "-o", "-F -h '' -k "+directory)
	t.Cleanup(func() { run("pg_ctl", "stop", "-m", "immediate") })
	return run, directory
}

func TestMirrorCatchesUp(t *testing.T) {
	testenv.Full(t)
	run, directory := postgres(t)
	sql := func(statement string) string { return run("psql", "-Atc", statement) }
	sql("CREATE ROLE writer LOGIN; GRANT CREATE ON SCHEMA public TO writer")

	var chains ledger.Chains
	var epoch uint64
	add := func(n int, actor string) {
		epoch++
		for i := range n {
			chains[i%2].Append(ledger.Entry{Time: 1500, Epoch: epoch, Actor: actor, Detail: "'); \x00\\u0000", Buffered: i%2 == 1})
		}
	}

	// The mirror waits between rounds, so that the test can change the ledger and the database.
	rounds, results := make(chan struct{}), make(chan error)
	t.Cleanup(func() { close(rounds) })
	go func() {
		<-rounds
		Run(t.Context(), "postgres://writer@/postgres?host="+directory, func() (trust.ID, ledger.Chains) { return 1, chains },
			func(err error) { results <- err; <-rounds })
	}()

	round := func() error { rounds <- struct{}{}; return <-results }
	expect := func(step string, rows int) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; {
			if err := round(); err == nil {
				break
			} else if time.Now().After(deadline) {
				t.Fatalf("%s: %v", step, err)
			}
		}

		got := sql("SELECT count(*) FROM colloid_ledger WHERE buffered = (chain = 'observation') AND time = to_timestamp(1.5)")
		if got != fmt.Sprint(rows) {
			t.Fatalf("%s: %s rows, want %d", step, got, rows)
		}
	}

	add(4, "anna")
	backup := chains
	expect("first copy", 4)

	sql("REVOKE CREATE ON SCHEMA public FROM writer; DELETE FROM colloid_ledger WHERE number = 1")
	run("pg_ctl", "stop", "-m", "immediate")
	if add(1200, "ben"); round() == nil {
		t.Error("the outage was not reported")
	}

	run("pg_ctl", "restart", "-l", "log")
	expect("after the outage", 1204)

	sql("TRUNCATE colloid_ledger")
	expect("after the loss of all rows", 1204)
	if got := sql("SELECT count(*) FROM colloid_changes"); got != "602" {
		t.Errorf("the history has %s changes", got)
	}

	chains = backup
	add(2, "carl")
	expect("after a restore", 1206)
	if got := sql("SELECT actor FROM colloid_changes ORDER BY number"); got != "anna\nanna\ncarl" {
		t.Errorf("the restored history is %q", got)
	}
}

func TestErrorsOmitThePassword(t *testing.T) {
	for _, rest := range []string{"host=/nonexistent", "sslmode=typo&host=db", "port=x", "sslrootcert=/nonexistent&host=db"} {
		err := new(session).connect(t.Context(), "postgres://u:hunter2@/db?password=hunter2&sslpassword=hunter2&"+rest)
		if err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v", rest, err)
		}
	}
}
