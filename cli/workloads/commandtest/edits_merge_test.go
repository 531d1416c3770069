package commandtest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

// deployFromCI deploys another checkout of the project. files has pairs of a name and a content.
func (h *editedHost) deployFromCI(files ...string) {
	h.t.Helper()
	ci := *h
	ci.project = h.t.TempDir()
	ci.variables = map[string]string{"HOME": h.t.TempDir()}

	files = append([]string{"compose.yaml", proxyProject, "conf/site.conf", "first", "cert.pem", certificate(1), "extra", "extra"}, files...)
	for i := 0; i < len(files); i += 2 {
		ci.write(files[i], files[i+1])
	}
	ci.upElsewhere().ExpectError(h.t, exit.OK, "release")
}

func (h *editedHost) rollBack(release string) {
	h.t.Helper()
	var output bytes.Buffer
	streams := client.Environment{Input: strings.NewReader(""), Output: &output, Errors: &output, Root: true}
	if code := h.Main(streams, h.variables, "rollback", "site", release, "--yes"); code != exit.OK {
		h.t.Fatalf("exit %d: %s", code, &output)
	}
}

// makeRecordOld leaves only the fields that format 3 has written.
func (h *editedHost) makeRecordOld() {
	var old struct {
		Key         string `json:"key"`
		Project     string `json:"project"`
		Incarnation int    `json:"incarnation"`
		Copies      []struct {
			Source, Named, Resolved, Target, Hash string
			Hidden                                []string
		}
	}

	path := h.records + "/site-proxy.json"
	text, err := os.ReadFile(path)
	h.check(err)
	h.check(json.Unmarshal(text, &old))
	text, _ = json.Marshal(old)
	h.write(path, string(text))
}

func TestEditSendsOnlyTheHostsChanges(t *testing.T) {
	h := newEditedHost(t)
	h.write("conf/old/page", "old")
	h.up().ExpectError(t, exit.OK)
	h.deployFromCI("conf/site.conf", "deny /admin", "conf/old/page", "old", "conf/ci.conf", "new")
	h.tick(2)

	h.write("conf/renewed/cert.pem", certificate(2))
	h.check(os.RemoveAll(h.path("conf/old")))
	h.tick(2)
	h.expectAlarm()
	for path, want := range map[string]string{
		"/conf/site.conf": "deny /admin", "/conf/ci.conf": "new", "/conf/renewed/cert.pem": certificate(2), "/conf/old/page": "missing",
	} {
		h.expectFile(path, want)
	}
}

func TestCopyWaitsIfADeployHasChangedTheSameFile(t *testing.T) {
	for name, change := range map[string]func(*editedHost){
		"changed":           func(h *editedHost) { h.write("conf/site.conf", "second") },
		"deleted":           func(h *editedHost) { h.check(os.Remove(h.path("conf/site.conf"))) },
		"added":             func(h *editedHost) { h.write("conf/sub/ci.conf", "own") },
		"directory deleted": func(h *editedHost) { h.check(os.RemoveAll(h.path("conf/sub"))) },
	} {
		t.Run(name, func(t *testing.T) {
			h := newEditedHost(t)
			h.write("conf/sub/page", "page")
			h.up().ExpectError(t, exit.OK)
			h.deployFromCI("conf/site.conf", "deny /admin", "conf/sub/page", "page", "conf/sub/ci.conf", "new")

			change(h)
			h.write("conf/renewed.pem", certificate(2))
			h.write("cert.pem", certificate(2))
			h.tick(2)
			h.expectAlarm("a deploy from another machine", "colloid up -d")
			h.restart().ExpectError(t, exit.Failed, "a deploy from another machine")
			h.expectFile("/conf/site.conf", "deny /admin")
			h.expectFile("/conf/sub/ci.conf", "new")
			h.expectFile("/conf/renewed.pem", "missing")
			h.expectFile("/cert.pem", certificate(2))

			h.up().ExpectError(t, exit.OK)
			h.tick(1)
			h.expectAlarm()
			h.expectFile("/conf/renewed.pem", certificate(2))
		})
	}
}

func TestRollbackIsNoDeployFromElsewhere(t *testing.T) {
	h := newEditedHost(t)
	h.deployFromCI("conf/site.conf", "from before")
	h.up().ExpectError(t, exit.OK, "release 2")
	h.rollBack("1")

	h.write("conf/more.conf", "more")
	h.restart().ExpectError(t, exit.OK)
	h.expectFile("/conf/site.conf", "from before")
	h.write("conf/site.conf", "repaired")
	h.restart().ExpectError(t, exit.OK)
	h.expectFile("/conf/site.conf", "repaired")

	// A rollback between two later deploys returns to files that this host has never had.
	h = deployedHost(t)
	h.deployFromCI("conf/site.conf", "deny /admin")
	h.deployFromCI("conf/site.conf", "broken")
	h.rollBack("2")
	h.write("conf/site.conf", "second")
	h.restart().ExpectError(t, exit.Failed, "a deploy from another machine")
}

func TestOldRecordGetsItsHashesFromEitherSide(t *testing.T) {
	for _, c := range []struct {
		name           string
		deploys, ticks bool // before the host changes
		want           string
	}{
		{name: "the cluster matches", want: certificate(2)},
		{name: "the host matches", deploys: true, ticks: true, want: certificate(2)},
		{name: "neither matches", deploys: true, want: "missing"},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := deployedHost(t)
			h.makeRecordOld()
			if c.deploys {
				h.deployFromCI("conf/site.conf", "deny /admin")
			}
			if c.ticks {
				h.tick(1)
			}

			deployed := h.File(proxyKey, "/conf/site.conf")
			h.write("conf/renewed.pem", certificate(2))
			h.tick(2)
			h.expectFile("/conf/site.conf", deployed)
			h.expectFile("/conf/renewed.pem", c.want)
			if hasAlarm := len(h.Edits.Problems[proxyKey]) > 0; hasAlarm != (c.want == "missing") {
				t.Errorf("the alarms are %q", h.Edits.Problems[proxyKey])
			}
		})
	}
}

func TestRestlessFileDelaysTheOthersByFiveMinutesAtMost(t *testing.T) {
	h := deployedHost(t)
	h.write("conf/site.conf", "second")
	h.write("cert.pem", certificate(2))
	for tick := range 10 {
		h.write("conf/counter", fmt.Sprint(tick))
		h.tick(1)
		if tick == 3 { // a key may still be on its way
			h.expectFile("/conf/site.conf", "first")
			h.expectFile("/cert.pem", certificate(1))
		}
	}

	h.expectFile("/conf/site.conf", "second")
	h.expectFile("/cert.pem", certificate(2))
	h.expectFile("/conf/counter", "missing")
	h.tick(1)
	h.expectFile("/conf/counter", "9")
}

func TestRestoreResumesEditsOrNamesTheCommand(t *testing.T) {
	for _, isBackupCurrent := range []bool{true, false} {
		h := deployedHost(t)
		saved := api.BackupDefinition{Key: proxyKey, Spec: h.Entries(proxyKey).Entries[0].Value}
		saved.Environment = h.Bodies[h.Held(proxyKey).EnvironmentDigest]
		h.Backup = []api.BackupDefinition{saved}
		if !isBackupCurrent {
			h.write("cert.pem", certificate(2))
			h.tick(2)
		}

		h.runAs(false, "delete", "--yes").ExpectError(t, exit.OK)
		h.tick(2)
		h.Run("", "restore", "site", "--cell", "host1", "--yes", "--wait=false").ExpectError(t, exit.OK)
		if !isBackupCurrent {
			h.tick(2)
			h.expectAlarm("restore", "colloid up -d")
			h.restart().ExpectError(t, exit.Failed, "a restore has brought back")
			h.up().ExpectError(t, exit.OK)
		}

		h.write("cert.pem", certificate(3))
		h.restart().ExpectError(t, exit.OK)
		h.expectFile("/cert.pem", certificate(3))
	}
}

// rebuiltHost has lost its records, and has restored the project from a backup.
func rebuiltHost(t *testing.T) *editedHost {
	h := deployedHost(t)
	saved := api.BackupDefinition{Key: proxyKey, Spec: h.Entries(proxyKey).Entries[0].Value}
	saved.Environment = h.Bodies[h.Held(proxyKey).EnvironmentDigest]
	h.Backup = []api.BackupDefinition{saved}
	h.runAs(false, "delete", "--yes").ExpectError(t, exit.OK)
	h.check(os.RemoveAll(h.records))

	var output bytes.Buffer
	streams := client.Environment{Input: strings.NewReader(""), Output: &output, Errors: &output, Root: true}
	if code := h.Main(streams, h.variables, "restore", "site", "--cell", "host1", "--yes", "--wait=false"); code != exit.OK {
		t.Fatalf("exit %d: %s", code, &output)
	}
	return h
}

func TestRebuiltHostNamesTheCommandThatResumesEdits(t *testing.T) {
	h := rebuiltHost(t)
	h.tick(1)
	h.expectAlarm("has been restored", "colloid up -d")

	h.write("cert.pem", certificate(2))
	h.restart().ExpectError(t, exit.OK, "keeps its deployed copy", "up -d")
	if r := h.run("exec", "-T", "proxy", "true"); !strings.Contains(r.Errors, "keeps its deployed copy") {
		t.Errorf("exec gives no warning: %+v", r)
	}

	h.up().ExpectError(t, exit.OK)
	h.write("cert.pem", certificate(3))
	h.tick(2)
	h.expectAlarm()
	h.expectFile("/cert.pem", certificate(3))
}

func TestDeployFromElsewhereEndsTheAlarmOfARebuiltHost(t *testing.T) {
	h := rebuiltHost(t)
	h.tick(1)
	h.deployFromCI("conf/site.conf", "second")
	h.tick(1)
	h.expectAlarm()
	if left, _ := filepath.Glob(h.records + "/*.json"); len(left) > 0 {
		t.Errorf("the timer keeps running for %s", left)
	}
}
