package e2e

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// trustFixture runs commands on the first cell.
type trustFixture struct {
	*volumeFixture
	keys string
}

func startTrust(t *testing.T, cells int) *trustFixture {
	withoutSignatures(t, "the test introduces them")
	t.Parallel()
	f := &trustFixture{&volumeFixture{fixture: start(t, cells)}, t.TempDir()}
	f.as("admin")
	return f
}

func (f *trustFixture) path(name string) string { return filepath.Join(f.keys, name) }

func (f *trustFixture) as(operator string) {
	for _, cell := range f.Cells {
		cell.ClientEnvironment = []string{"COLLOID_OPERATOR_KEY=" + f.path(operator)}
	}
}

// ok returns the last word of a successful command's output.
func (f *trustFixture) ok(arguments ...string) string {
	f.t.Helper()
	words := strings.Fields("- " + f.run(f.Cells[0], 0, arguments...))
	return words[len(words)-1]
}

func (f *trustFixture) pin(root string) {
	for i := range f.Cells {
		f.ok("trust", "pin", root, "--config-dir", f.ConfigDirectory(i))
	}
	for _, cell := range f.Cells {
		f.awaitOutput(cell, root+"\nPinned:  true", "trust", "show")
		f.awaitOutput(cell, "root "+root, "cluster", "audit", "tail", "-n", "999", "--directory", cell.Directory)
	}
}

func (f *trustFixture) processes() (all []map[int][]string) {
	for _, cell := range f.Cells {
		all = append(all, cell.Running("hello"))
	}
	return all
}

func TestSignedOperation(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Security)
	f := startTrust(t, 2)
	first, root := f.Cells[0], "--root-key="+f.path("root")

	apply := func(secret string) {
		f.must(os.WriteFile(f.path("secret"), []byte(secret), 0o600))
		f.applyText("spread hello { process %s; port %d; replicas 2; secret A from file %s; update min_ready=1s }",
			f.Program("hello"), f.port, f.path("secret"))
		f.ok("releases", "status", "hello", "--wait")
	}

	apply("one")
	before := fmt.Sprint(f.processes())
	f.pin(f.ok("trust", "init", root))

	f.as("ci")
	f.fails(first, 1, "requires a signature", "delete", "hello")
	key := f.ok("trust", "operator", "keygen")
	f.fails(first, 1, "not in the roster", "delete", "hello")
	f.as("admin")
	f.ok("trust", "export", f.path("roster"))
	f.ok("trust", "add", "ci", key, "--prefix", "hel", "--roster", f.path("roster"), root, "--socket", "/nonexistent")
	f.ok("trust", "import", f.path("roster"))
	f.ok("trust", "freeze")
	f.pin(f.ok("trust", "rotate-root", f.path("root2"), root))
	f.fails(first, 1, "frozen", "restart", "hello")
	f.ok("trust", "unfreeze")
	f.pin(f.ok("trust", "init", "--replace", "--root-key", f.path("root3")))

	root = "--root-key=" + f.path("root3")
	if after := fmt.Sprint(f.processes()); after != before {
		t.Fatalf("signing restarted instances: %s became %s", before, after)
	}

	f.ok("trust", "add", "ci", key, "--prefix", "hel", "--port", fmt.Sprint(f.port), root)
	f.as("ci")
	f.fails(first, 1, "not an admin", "trust", "freeze")
	f.fails(first, 1, "may not run a host process", "restart", "hello")
	f.applyText("spread helper { image example.com/a@sha256:%064x; replicas 0 }", 1)
	f.awaitOutput(f.Cells[1], "by ci", "explain", "helper")
	f.as("admin")
	apply("two")
	f.fails(first, 1, "ci has left the roster", "trust", "remove", "ci", root) // a socket shows no other host's policy
	f.fails(first, 1, "outdated", "trust", "import", f.path("roster"))
	f.ok("rollback", "hello", "--yes", "--restore-secrets")
	f.ok("releases", "status", "hello", "--wait")
	f.as("ci")
	f.fails(first, 1, "not in the roster", "delete", "hello")
	f.as("admin")
	f.ok("status")
}

func TestSignedVolumeOperations(t *testing.T) {
	testenv.Full(t)
	f := startTrust(t, 2)
	f.pin(f.ok("trust", "init", "--root-key", f.path("root")))
	f.applyCounter()
	f.countTo(2)
	f.volume(0, "export", f.path("backup.tar"))
	f.countTo(3)
	f.unsignedImport()
	f.volume(0, "import", f.path("backup.tar"))
	f.expectCount(2)
	f.ok("delete", "db")
	f.awaitOutput(f.Cells[0], "unused", "volumes")
	f.ok("volume", "rm", "db-0")

	for _, cell := range f.Cells {
		f.wait("the data to be deleted", func(context.Context) error {
			if _, err := os.Stat(cell.VolumePath("db-0", "")); err == nil {
				return os.ErrExist
			}
			return nil
		})
	}

	id := f.id(f.Cells[1])
	f.fails(f.Cells[0], 2, "64 digits", "trust", "admit", id)
	f.fails(f.Cells[0], 1, "another key", "trust", "admit", strings.Repeat(id, 4))
	shown, err := f.Cells[1].Run(t.Context(), "trust", "show")
	if err != nil {
		t.Fatal(err)
	}
	f.ok("trust", "admit", regexp.MustCompile(id+"[0-9a-f]{48}").FindString(shown.Output))

	f.as("nobody")
	f.fails(f.Cells[0], 1, "requires a signature", "cells", "revoke", id)
	f.as("admin")
	f.ok("cells", "revoke", id)
}

// unsignedImport uses a client that skips the signature.
func (f *trustFixture) unsignedImport() {
	streams, err := api.DialStreams(f.others()[0].Socket())
	f.must(err)
	defer streams.Close()
	defer time.AfterFunc(waitTimeout, func() { streams.Close() }).Stop()

	var request, reply bytes.Buffer
	owner, err := strconv.ParseUint(f.id(f.owner), 16, 64)
	f.must(err, volumepb.NewConn(&request).Send(&volumepb.Request{Operation: volumepb.Operation_OPERATION_IMPORT, Group: "db-0"}))
	f.must(streams.Open(api.StreamOpen{Handle: 1, Kind: api.StreamVolume, Cell: owner, Name: "volume"}), streams.Write(1, request.Bytes()))

	for !strings.Contains(reply.String(), "signature") {
		event, err := streams.Next()
		f.must(err)
		reply.Write(event.Data)
	}
}
