package e2e

import (
	"context"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// startPostgreSQL runs the workload db on the first cell, with PostgreSQL as its PID 1.
func (n networked) startPostgreSQL() box {
	n.registry.Push(n.t, "postgres:1", debimage.PostgreSQL(n.t))
	n.deploy(`stateful db { image ` + n.in("postgres:1") + `; constraint number=0; health tcp 5432 interval=500ms }`)
	return n.enter("stateful.db", 0)
}

// openSession connects to PostgreSQL from inside a container.
func (n networked) openSession(from box, address string) (session *pgx.Conn) {
	config, err := pgx.ParseConfig("user=postgres sslmode=disable host=" + address)
	n.check(err)
	config.DialFunc = func(context.Context, string, string) (net.Conn, error) {
		return dialFrom(from.do, "tcp", address, "5432", waitTimeout)
	}

	n.eventually("a session at "+address, func() (err error) {
		session, err = pgx.ConnectConfig(n.t.Context(), config)
		return err
	})
	n.t.Cleanup(func() { session.PgConn().Conn().Close() })
	return session
}

// awaitRows waits until a query's FROM clause has a number of rows. The session must stay open meanwhile.
func (n networked) awaitRows(session *pgx.Conn, from string, want int) {
	n.t.Helper()
	n.eventually(fmt.Sprintf("%d rows in %s", want, from), func() error {
		var got int
		n.check(session.QueryRow(n.t.Context(), "SELECT count(*) FROM "+from).Scan(&got))
		if got != want {
			return fmt.Errorf("got %d", got)
		}
		return nil
	})
}

func TestPostgreSQLReleasesTheLocksOfADeadHost(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{}, nil)
	survivor := n.openSession(n.startPostgreSQL(), "127.0.0.1")

	n.deploy(n.idle("spread app", 1))
	app := n.enter("spread.app", 1)
	addresses := n.service(app.cell, "db", 1)
	if !strings.Contains(fmt.Sprint(addresses), ":") {
		t.Fatalf("the service has no IPv6 address: %v", addresses)
	}

	for lock, address := range addresses {
		_, err := n.openSession(app, address).Exec(t.Context(), fmt.Sprintf("BEGIN; SELECT pg_advisory_xact_lock(%d)", lock))
		n.check(err)
	}

	// A server that still waits for an acknowledgement would find out by itself that its client is gone.
	const locks = "pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory' AND state_change < now() - interval '1s'"
	n.awaitRows(survivor, locks, len(addresses))
	n.check(app.cell.PowerOff())
	n.awaitRows(survivor, locks, 0)
}

func TestPostgreSQLSurvivesAClosedTerminal(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 1, PolicyLines: "exec *\n" + operatorKey(t, "anna")}, nil)
	bystander := n.openSession(n.startPostgreSQL(), "127.0.0.1")

	master, slave := testenv.Terminal(t)
	shell := n.Cells[0].CLI(t.Context(), "exec", "-it", "db", "--", "sh")
	shell.Stdin, shell.Stdout, shell.Stderr = slave, slave, slave
	shell.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	n.check(shell.Start())

	const sessions = "pg_stat_activity WHERE application_name = 'psql'"
	_, err := master.WriteString("psql -c 'SELECT pg_sleep(5)'\n")
	n.check(err)
	n.awaitRows(bystander, sessions, 1)

	n.check(master.Close())
	_ = shell.Wait() // it has lost its terminal
	n.awaitRows(bystander, sessions, 0)

	// After the death of an unknown child, PostgreSQL would end all sessions.
	_, err = bystander.Exec(t.Context(), "SELECT pg_sleep(2)")
	n.check(err)
}
