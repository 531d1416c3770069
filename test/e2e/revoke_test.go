package e2e

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

func TestRevokeUnderLoad(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Security)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 3}, nil)
	n.deploy(n.idle("spread app", 0), n.idle("spread db", 1, "secret PASSWORD from literal swordfish"),
		n.idle("spread cache", 2))
	app, db, cache := n.enter("spread.app", 0), n.enter("spread.db", 1), n.enter("spread.cache", 2)
	service, stolen := n.service(app.cell, "db", 1)[0], cache.cell
	n.service(app.cell, "cache", 1)
	n.service(stolen, "db", 1)
	n.reaches(app.do, service)
	n.reaches(cache.do, service)
	status, err := stolen.Status(t.Context())
	n.check(err)

	stop := requestContinuously(app.do, service)

	// A stolen machine does not cooperate: its containers and tunnel stay up.
	_, err = stolen.SignalProgram("meshd", unix.SIGSTOP)
	n.check(err)
	if text := n.run(app.cell, 0, "cells", "revoke", status.Cell.ID, "--keep", "others"); !strings.Contains(text, "db: secret PASSWORD") {
		t.Errorf("the secret is not listed:\n%s", text)
	}

	n.service(db.cell, "cache", 0)
	n.eventually("the tunnel to close", func() error {
		if echoFrom(cache.do, "tcp", service, 8) == nil {
			return errors.New("the revoked cell still reaches the service")
		}
		return nil
	})
	if err := stop(); err != nil {
		t.Errorf("a request failed: %v", err)
	}

	_, err = stolen.SignalProgram("meshd", unix.SIGCONT)
	n.check(err)
	n.await(stolen, "the notice of revocation", func(s *api.Status) bool {
		return slices.ContainsFunc(s.Cells, func(c api.CellInfo) bool { return c.Self && c.Revoked })
	})
	n.run(stolen, 1, "delete", "db")
	n.run(stolen, 0, "cells", "leave")

	n.eventually("meshd and the WireGuard worker to exit", func() error {
		if len(stolen.Running("meshd"))+len(stolen.Running("bpfd")) > 0 {
			return errors.New("one is still running")
		}
		return nil
	})

	token := strings.TrimSpace(n.run(db.cell, 0, "cluster", "token", "create", "--ttl", "1h"))
	n.restartWith(stolen, "connect", db.cell.Endpoint()+"#"+token)
	n.admit(stolen, db.cell)
	n.service(app.cell, "cache", 1)
}

// requestContinuously makes echo requests on new connections until stop is called, which returns the first error.
func requestContinuously(from netns, address string) (stop func() error) {
	done, result := make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			conn, err := dialFrom(from, "tcp", address, echoPort, waitTimeout)
			if err == nil {
				err = echoOn(conn, 64, waitTimeout)
				conn.Close()
			}

			select {
			case <-done:
			case <-time.After(10 * time.Millisecond):
				if err == nil {
					continue
				}
			}

			result <- err
			return
		}
	}()

	return func() error { close(done); return <-result }
}
