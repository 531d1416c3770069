package e2e

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/cli/filetree"
	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// pageBehindLink returns a directory in which the web server's page is a link to a numbered file, as in certbot's layout.
func pageBehindLink(version string) []workload.File {
	const directory = workload.ModeDirectory | 0o755
	return []workload.File{
		{Path: "/site", Mode: directory},
		{Path: "/site/archive", Mode: directory},
		{Path: "/site/archive/" + version, Mode: 0o444, Content: []byte(version + "\n")},
		{Path: "/site/live", Mode: directory},
		{Path: "/site/live/index.html", Mode: workload.ModeLink | 0o777, Content: []byte("../archive/" + version)},
	}
}

// sendEdit plays the sender on a cell, and returns once that cell reports that all containers have the files.
func (c *containers) sendEdit(cell *cluster.Cell, files []workload.File) {
	c.t.Helper()
	client, err := api.Dial(cell.Socket())
	c.check(err)
	defer client.Close()

	var state api.EditState
	await := func(what string, isOver func() bool) {
		c.t.Helper()
		c.waitLong(what, func(context.Context) error {
			state = api.EditState{}
			if err := client.DoJSON(api.CodeEditState, []byte(web), &state); err != nil || !isOver() {
				return fmt.Errorf("%+v, %w", state, err)
			}
			return nil
		})
	}
	do := func(code api.Code, payload []byte) []byte {
		c.t.Helper()
		reply, err := client.Do(code, payload)
		c.check(err)
		return reply
	}

	await("no obstacle", func() bool { return state.Obstacle == "" })
	environment, err := workload.DecodeEnvironment(do(api.CodeBackupEnvironment, append(state.Files[:], web...)))
	c.check(err)
	environment.Replace(files)
	plain, err := workload.EncodeEnvironment(environment)
	c.check(err)
	digest := [32]byte(do(api.CodeEnvironment, api.EnvironmentRequest{Store: true, IsEdit: true, Key: web, Plain: plain}.Append(nil)))

	var view trust.View
	var stored api.Entries
	c.check(client.DoJSON(api.CodeTrust, []byte(web), &view))
	c.check(client.DoJSON(api.CodeGet, []byte(web), &stored))
	spec, err := workload.Decode(stored.Entries[0].Value)
	c.check(err)
	expect, err := strconv.ParseUint(stored.Digest, 16, 64)
	c.check(err)

	s := &trust.Statement{Subject: web, Header: trust.Header{
		Cluster: view.Cluster, Epoch: view.Epoch, Cell: view.Cell,
		Revision: uint64(time.Now().UnixMilli()), Rollback: sha256.Sum256(stored.Entries[0].Value),
	}}
	s.Supersede(view.Heads[web])
	s.Stamp = trust.ID(s.Revision)
	s.Value, err = workload.Encode(spec.Edited(digest, state.Yields))
	c.check(err)

	key, err := os.ReadFile(operatorKeyFile(c.t))
	c.check(err)
	c.check(s.Sign(filetree.ParseKey(key)))

	began := time.Now()
	do(api.CodeSignedWrite, api.WriteRequest{Expect: expect, Key: web, Value: s.Encode()}.Append(nil))
	await("the delivery", func() bool { return state.Files == digest && state.Pending == 0 })
	c.t.Logf("the edit has reached all containers within %v", time.Since(began))
}

func TestEditChangesFilesInPlace(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	operatorKey(t, "sender")
	c := startContainers(t, nil)
	c.push("web:1", "image", nil)

	site := t.TempDir()
	c.check(os.Mkdir(filepath.Join(site, "live"), 0o755))
	c.check(os.WriteFile(filepath.Join(site, "live", "index.html"), []byte("one\n"), 0o644))
	c.check(os.Chmod(site, 0o755))
	file := c.webFile(c.in("web:1"), 2, "file /site from directory "+site, "secret PASSWORD from literal kept", "args httpd -f -p 8080 -h /site/live")
	c.run(c.Cells[0], 0, "apply", "-f", file, "--allow-path", site)
	first := c.serve(2, "one")

	// Once the cell reports the delivery, the same processes must serve the new page.
	edit := func(from *cluster.Cell, version string) {
		t.Helper()
		c.sendEdit(from, pageBehindLink(version))
		for _, before := range first {
			page, err := os.ReadFile(fmt.Sprintf("/proc/%d/root/site/live/index.html", before.instance.PID))
			if string(page) != version+"\n" {
				t.Errorf("on %s, the page is %q (%v), want %q", before.cell.Name, page, err, version)
			}
		}
		c.serve(2, version)
	}
	edit(c.Cells[0], "two")

	endProgram(t, first[0].cell, "runnerd", unix.SIGKILL)
	endProgram(t, first[1].cell, "meshd", unix.SIGKILL)
	c.serve(2, "two")
	edit(c.Except(first[0].cell, first[1].cell)[0], "three")

	c.check(first[0].cell.Kill())
	first = c.serve(2, "three")
	edit(first[0].cell, "four")
}
