package e2e

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// TestAuditLedger follows docs/guides/audit.md. It is not parallel, because Chromium's CPU use would disturb the others.
func TestAuditLedger(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Security)
	withoutSignatures(t, "the ledger must record their introduction")
	testenv.Admit(t, testenv.Heavy)
	cells := startWith(t, cluster.Options{Cells: 1, Named: true, Helpers: []string{"controld", "consoled"}})
	f, cell := &trustFixture{&volumeFixture{fixture: cells}, t.TempDir()}, cells.Cells[0]

	await := func(what string, done func(*api.Status) bool) {
		f.wait(what, func(ctx context.Context) error {
			status, err := cell.Status(ctx)
			if err == nil && !done(status) {
				return fmt.Errorf("outbox %+v, alarms %+v", status.Outbox, status.Alarms)
			}
			return err
		})
	}

	f.as("admin")
	f.fails(cell, 1, "control init", "cluster", "audit", "log")
	root, err := f.InitTrust(t.Context())
	f.must(err, f.EnableControl(t.Context(), cell), os.WriteFile(f.path("secret"), []byte("hunter2"), 0o600))
	f.applyText("spread hello { process %s; port %d; stop_grace 1s; env B hunter2; secret A from file %s }",
		f.Program("hello"), f.port, f.path("secret"))
	f.awaitOutput(cell, " ready", "cluster", "audit", "log", "--observations")
	f.ok("cluster", "audit", "export", f.path("monday"))

	// An observation outlasts an outage and a crash of meshd, and a broken mirror delays nothing.
	f.must(f.StopControld(t.Context(), cell))
	for pid := range cell.Running("hello") {
		f.must(syscall.Kill(pid, syscall.SIGKILL))
	}

	await("the restart in the saved outbox", func(*api.Status) bool {
		text, _ := os.ReadFile(cell.Directory + "/meshd/outbox.json")
		return strings.Contains(string(text), "after restart 1")
	})

	_, err = cell.KillProgram("meshd")
	f.must(err, f.WriteHelperPolicy(0, "controld", cell.ControlPolicy()+`mirror "postgres://u:hunter2@/db?host=/nonexistent"`))
	await("an empty outbox and the mirror's alarm", func(s *api.Status) bool {
		return s.Outbox != nil && s.Outbox.Waiting == 0 && strings.Contains(fmt.Sprint(s.Alarms), "mirror")
	})
	f.ok("delete", "hello")
	f.ok("trust", "freeze")
	f.ok("cluster", "audit", "export", f.path("tuesday"))
	export, err := os.ReadFile(f.path("tuesday"))
	f.must(err)

	shown := f.run(cell, 0, "cluster", "audit", "log") + f.run(cell, 0, "cluster", "audit", "log", "--observations")
	if t.Log(shown); !regexp.MustCompile(`(?s)init.*apply.*delete.*freeze.*restart 1 \(buffered\)`).MatchString(shown) {
		t.Error("entries are missing")
	}

	status, err := cell.Status(t.Context())
	if f.must(err); strings.Contains(fmt.Sprint(string(export), status.Alarms, cell.LogTail(1<<20)), "hunter2") {
		t.Error("a secret is in the export, an alarm or the log")
	}

	url, err := cell.Serve("console")
	f.must(err)
	tab := startBrowser(t)
	tab.do(chromedp.Navigate(url))
	tab.until(`$('main') && !location.href.includes('token')`)
	tab.visit("audit", "spread.hello", "freeze")
	tab.visit("audit/observations", "accepted index", "buffered")

	verify := []string{"cluster", "audit", "verify", "--socket", "/nonexistent", "--root", root, "--ledger"}
	f.ok(append(verify, f.path("tuesday"), "--against", f.path("monday"))...)
	f.fails(cell, 1, "earlier checkpoint", append(verify, f.path("monday"), "--against", f.path("tuesday"))...)
	f.must(os.WriteFile(f.path("altered"), []byte(strings.Replace(string(export), "new-roster", "nothing", 1)), 0o600))
	f.fails(cell, 1, "change 2 is altered", append(verify, f.path("altered"))...)
}
