package commandtest

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/edits"
	"colloid.net/cli/exit"
	"colloid.net/internal/trust/trustfile"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

const (
	proxyKey     = "spread.site-proxy"
	proxyService = "name: site\nservices:\n  proxy:\n    image: example.org/proxy:1\n    "
	proxyProject = proxyService + "volumes: ['./conf:/conf:ro', './cert.pem:/cert.pem:ro', './extra:/conf/extra:ro']"
)

func certificate(serial int) string {
	return fmt.Sprintf("-----BEGIN CERTIFICATE-----\n%04d\n-----END CERTIFICATE-----\n", serial)
}

// editedHost is a host of a fake cluster, with a project whose proxy has copies of its files.
type editedHost struct {
	*clitest.Cluster
	t                *testing.T
	project, records string
	variables        map[string]string
	now              time.Time // of the last tick
}

func newEditedHost(t *testing.T) *editedHost {
	h := &editedHost{Cluster: clitest.New(t), t: t, project: t.TempDir(), now: time.Now()}
	h.Status = nil

	state := t.TempDir()
	h.records = filepath.Join(state, "copies")
	h.variables = map[string]string{"COLLOID_DIR": state, "HOME": t.TempDir(), "COLLOID_SOCKET": h.Socket, "PATH": state}
	h.variables[client.EnvironmentOperatorKey] = filepath.Join(state, "key")

	h.write(filepath.Join(state, "key"), clitest.KeyText("admin"))
	h.write(filepath.Join(state, trustfile.PolicyName), string(trustfile.WithRoot(nil, trusttest.Key("root"))))
	h.write("compose.yaml", proxyProject)
	h.write("conf/site.conf", "first")
	h.write("cert.pem", certificate(1))
	h.write("extra", "extra")
	return h
}

func deployedHost(t *testing.T) *editedHost {
	h := newEditedHost(t)
	h.up().ExpectError(t, exit.OK, "release 1")
	return h
}

func (h *editedHost) path(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(h.project, name)
}

func (h *editedHost) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

func (h *editedHost) write(name, text string) {
	h.t.Helper()
	h.check(os.MkdirAll(filepath.Dir(h.path(name)), 0o700))
	h.check(os.WriteFile(h.path(name), []byte(text), 0o600))
}

func (h *editedHost) link(name, target string) {
	h.t.Helper()
	h.check(os.RemoveAll(h.path(name)))
	h.check(os.Symlink(target, h.path(name)))
}

func (h *editedHost) runAs(isRoot bool, arguments ...string) clitest.Result {
	var output, errors bytes.Buffer
	streams := client.Environment{Input: strings.NewReader(""), Output: &output, Errors: &errors, Root: isRoot}
	code := h.Main(streams, h.variables, append([]string{"-f", h.path("compose.yaml")}, arguments...)...)
	return clitest.Result{Exit: code, Output: output.String(), Errors: errors.String()}
}

func (h *editedHost) run(arguments ...string) clitest.Result { return h.runAs(true, arguments...) }

func (h *editedHost) up(flags ...string) clitest.Result {
	return h.run(append([]string{"up", "--wait=false"}, flags...)...)
}

// upElsewhere deploys the same directory like a machine that is no host.
func (h *editedHost) upElsewhere(flags ...string) clitest.Result {
	return h.runAs(false, append([]string{"up", "--wait=false"}, flags...)...)
}

func (h *editedHost) restart() clitest.Result { return h.run("restart", "--wait=false") }

func (h *editedHost) tickErr(after time.Duration) error {
	h.now = h.now.Add(after)
	variable := func(name string) string { return h.variables[name] }
	a := &client.App{Output: io.Discard, Errors: io.Discard, Variable: variable, Root: true}

	h.Locked(func() {})
	defer h.Locked(func() {})
	return edits.Tick(h.t.Context(), a, h.now)
}

// tick runs the timer some times, 30 s apart.
func (h *editedHost) tick(times int) {
	h.t.Helper()
	for range times {
		h.check(h.tickErr(30 * time.Second))
	}
}

func (h *editedHost) expectFile(path, want string) {
	h.t.Helper()
	if got := h.File(proxyKey, path); got != want {
		h.t.Errorf("the container gets %.80q at %s, want %q", got, path, want)
	}
}

func (h *editedHost) expectAlarm(words ...string) {
	h.t.Helper()
	problems := h.Edits.Problems[proxyKey]
	if (len(problems) > 0) != (len(words) > 0) {
		h.t.Errorf("the alarms are %q, want one with %q", problems, words)
	}
	for _, word := range words {
		if !strings.Contains(fmt.Sprint(problems), word) {
			h.t.Errorf("the alarms %q do not say %q", problems, word)
		}
	}
}

func TestRestartSendsAnEditFirst(t *testing.T) {
	h := deployedHost(t)
	h.write("conf/site.conf", "second")
	h.write("conf/new/more.conf", "more")
	h.Edits.State.Pending = 4

	h.restart().Expect(t, exit.OK, "site-proxy restarting\n")
	h.expectFile("/conf/site.conf", "second")
	h.expectFile("/conf/new/more.conf", "more")
	h.expectFile("/conf/extra", "extra")
	if len(h.Releases) != 1 || !h.Held(proxyKey).HasEdit() || h.Edits.State.Pending > 0 {
		t.Errorf("%d releases, %d containers without the files, and the edit %v", len(h.Releases), h.Edits.State.Pending, h.Held(proxyKey).Edit)
	}

	if info, err := os.Stat(filepath.Join(h.records, "site-proxy.json")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("others can read the record: %v, %v", info, err)
	}
}

func TestEveryCommandSendsFirst(t *testing.T) {
	commands := []string{
		"exec proxy true", "cp proxy:/cert.pem " + t.TempDir(), "kill -s HUP proxy", "start --wait=false", "restart site-proxy/0",
		"run --no-deps proxy true",
	}
	for _, command := range commands {
		h := deployedHost(t)
		h.write("cert.pem", certificate(2))
		h.run(strings.Fields(command)...) // the fake cluster runs nothing
		if got := h.File(proxyKey, "/cert.pem"); got != certificate(2) {
			t.Errorf("%s has not sent the certificate", command)
		}
	}
}

func TestUnchangedSourcesCostNoRequest(t *testing.T) {
	h := deployedHost(t)
	isQuiet := func() error {
		h.tick(1) // a file that has only just been written gets its stamp now
		h.Requests = nil
		h.restart().ExpectError(t, exit.OK)
		if asked := len(h.Payloads(api.CodeEditState)) + len(h.Payloads(api.CodeBackupEnvironment)); asked > 0 {
			return fmt.Errorf("%d requests about edits", asked)
		}
		return nil
	}

	for began := time.Now(); isQuiet() != nil; {
		if time.Since(began) > time.Minute {
			t.Fatal(isQuiet())
		}
	}

	h.write("conf/site.conf", "FIRST")
	h.restart().ExpectError(t, exit.OK)
	h.expectFile("/conf/site.conf", "FIRST")
}

func TestTimerSendsWhatHasRested(t *testing.T) {
	h := deployedHost(t)
	for _, text := range []string{"half", "half written", "second"} {
		h.write("conf/site.conf", text)
		h.tick(1)
		h.expectFile("/conf/site.conf", "first")
	}

	h.check(h.tickErr(time.Second))
	h.expectFile("/conf/site.conf", "first")
	h.tick(1)
	h.expectFile("/conf/site.conf", "second")

	writes := h.Writes
	h.tick(3)
	if h.Writes != writes {
		t.Errorf("the timer has written %d more times", h.Writes-writes)
	}
}

func TestRollbackStaysUntilTheNextEdit(t *testing.T) {
	h := deployedHost(t)
	h.write("conf/site.conf", "broken")
	h.write("cert.pem", certificate(2))
	h.tick(2)
	edited := h.Held(proxyKey)

	var output, errors bytes.Buffer
	streams := client.Environment{Input: strings.NewReader(""), Output: &output, Errors: &errors, Root: true}
	if code := h.Main(streams, h.variables, "rollback", "site", "1", "--yes"); code != exit.OK {
		t.Fatalf("exit %d: %s%s", code, &output, &errors)
	}
	if h.Held(proxyKey).InstanceDigest() == edited.InstanceDigest() {
		t.Error("the container goes on with the configuration that it has read")
	}

	h.tick(3)
	h.restart().ExpectError(t, exit.OK)
	h.expectFile("/conf/site.conf", "first")
	h.expectFile("/cert.pem", certificate(2))

	h.write("cert.pem", certificate(3))
	h.restart().ExpectError(t, exit.OK)
	h.expectFile("/conf/site.conf", "first")
	h.expectFile("/cert.pem", certificate(3))

	h.write("conf/site.conf", "repaired")
	h.restart().ExpectError(t, exit.OK)
	h.expectFile("/conf/site.conf", "repaired")
}

func TestUpMakesAReleaseOfAnEdit(t *testing.T) {
	h := deployedHost(t)
	h.write("conf/site.conf", "second")
	h.tick(2)
	edited := h.Held(proxyKey)

	h.write("conf/site.conf", "third")
	h.up().ExpectError(t, exit.OK, "release 2")
	h.expectFile("/conf/site.conf", "third")
	if now := h.Held(proxyKey); now.HasEdit() || now.InstanceDigest() == edited.InstanceDigest() {
		t.Errorf("the container stays, or has the edit %v", now.Edit)
	}
	h.up().Expect(t, exit.OK, "site-proxy unchanged\n")
}

func TestUpElsewhereKeepsAnEditOrIsRefused(t *testing.T) {
	h := deployedHost(t)
	h.write("cert.pem", certificate(2))
	h.tick(2)
	edited := h.Held(proxyKey)

	h.write("cert.pem", certificate(1))
	h.upElsewhere().ExpectError(t, exit.Usage, "/cert.pem", "--accept discard-edits")
	h.upElsewhere("--force").ExpectError(t, exit.Usage, "--accept discard-edits")
	h.expectFile("/cert.pem", certificate(2))

	state := h.State.Clone()
	h.upElsewhere("--accept", "discard-edits").ExpectError(t, exit.OK, "release 2")
	h.expectFile("/cert.pem", certificate(1))
	if h.Held(proxyKey).InstanceDigest() == edited.InstanceDigest() {
		t.Error("the container stays")
	}

	h.State = state
	h.write("cert.pem", certificate(2))
	h.write("conf/site.conf", "second")
	h.upElsewhere().ExpectError(t, exit.OK, "release 2")
}

func TestUpKeepsAnEditThatABackupHasRestored(t *testing.T) {
	h := deployedHost(t)
	h.write("cert.pem", certificate(2))
	h.tick(2)

	// The second backup is that of the restored project.
	for range 2 {
		saved := api.BackupDefinition{Key: proxyKey, Spec: h.Entries(proxyKey).Entries[0].Value}
		saved.Environment = h.Bodies[h.Held(proxyKey).EnvironmentDigest]

		h = newEditedHost(t)
		h.Backup = []api.BackupDefinition{saved}
		h.Run("", "restore", "site", "--cell", "host1", "--yes", "--wait=false").ExpectError(t, exit.OK)
		h.up().ExpectError(t, exit.Usage, "/cert.pem", "the backup had changes", "--accept discard-edits")
		h.expectFile("/cert.pem", certificate(2))
	}

	h.write("cert.pem", certificate(2))
	h.up().ExpectError(t, exit.OK)
	h.write("cert.pem", certificate(3))
	h.up().ExpectError(t, exit.OK)
	h.expectFile("/cert.pem", certificate(3))
}

func TestUnsendableSourceFailsAfterTheRestart(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	faults := map[string]func(*editedHost){
		"does not exist":    func(h *editedHost) { h.check(os.Remove(h.path("cert.pem"))) },
		"has become empty":  func(h *editedHost) { h.write("cert.pem", "") },
		"conf: it has beco": func(h *editedHost) { h.check(os.Remove(h.path("conf/site.conf"))) },
		"through a link":    func(h *editedHost) { h.link("cert.pem", secret) },
		"leads to":          func(h *editedHost) { h.link("cert.pem", "extra") },
		"is a Colloid key":  func(h *editedHost) { h.write("conf/key", clitest.KeyText("ci")) },
		"and a directory": func(h *editedHost) {
			h.check(os.Remove(h.path("cert.pem")))
			h.write("cert.pem/inside", "a")
		},
		"is being updated": func(h *editedHost) {
			h.Edits.State.Obstacle = "it is being updated"
			h.write("cert.pem", certificate(2))
		},
		"is being deployed": func(h *editedHost) {
			t.Cleanup(edits.Pause(&client.App{Root: true, Variable: func(name string) string { return h.variables[name] }}, "site"))
			h.write("cert.pem", certificate(2))
		},
	}

	for says, cause := range faults {
		h := deployedHost(t)
		h.write(secret, "hunter2")
		before := h.Held(proxyKey)
		cause(h)

		h.restart().ExpectError(t, exit.Failed, "site-proxy keeps its old copy of", says)

		// The fake cluster hangs up on an exec, either before or after the command has sent its request.
		executed := h.run("exec", "proxy", "true")
		executed.ExpectError(t, executed.Exit, "warning: site-proxy keeps its old copy of")
		if executed.Exit == exit.Failed {
			t.Errorf("%s: exec has failed instead of going on", says)
		}
		if now := h.Held(proxyKey); now.Generation == before.Generation || now.EnvironmentDigest != before.EnvironmentDigest {
			t.Errorf("%s: the service has not restarted with its old files", says)
		}

		h.tick(2)
		h.expectAlarm()
		h.check(h.tickErr(15 * time.Minute))
		h.expectAlarm(says)
	}
}

func TestOneBrokenSourceHoldsNoOtherBack(t *testing.T) {
	h := deployedHost(t)
	h.check(os.RemoveAll(h.path("conf")))
	h.write("cert.pem", certificate(2))
	h.restart().ExpectError(t, exit.Failed, "conf: it does not exist")
	h.expectFile("/cert.pem", certificate(2))

	h.tick(1)
	h.check(h.tickErr(time.Hour))
	h.expectAlarm("does not exist")
	h.write("conf/site.conf", "back")
	h.tick(2)
	h.expectAlarm()
}

func TestLinkMayMoveWithinItsTargetsDirectory(t *testing.T) {
	h := newEditedHost(t)
	for serial, name := range []string{"archive/0.pem", "archive/1.pem", "other/2.pem"} {
		h.write(name, certificate(serial))
	}

	h.link("cert.pem", "archive/0.pem")
	h.up().ExpectError(t, exit.OK)
	h.link("cert.pem", "archive/1.pem")
	h.restart().ExpectError(t, exit.OK)
	h.link("cert.pem", "other/2.pem")
	h.restart().ExpectError(t, exit.Failed, "through a link")
	h.expectFile("/cert.pem", certificate(1))
}

func TestLimitsRaiseAnAlarmWithTheReplicateLine(t *testing.T) {
	h := deployedHost(t)
	h.write("conf/large", strings.Repeat("a", workload.FileSizeMax+1))
	h.tick(1)
	h.expectAlarm("exceeds the limit", "x-colloid: {replicate: [./conf]}")

	h.write("conf/large", "a")
	h.Refuse[api.CodeEnvironment] = clitest.Refusal(api.ErrorQuota, "the quota is used up")
	h.tick(2)
	h.expectAlarm("quota", "x-colloid: {replicate: [./conf]}")
}

func TestEditThatLosesARaceIsSentAgain(t *testing.T) {
	h := deployedHost(t)
	h.write("cert.pem", certificate(2))
	h.BeforeWrite = func() { h.Edit(proxyKey, "/conf/site.conf", "from another host") }
	h.tick(2)
	h.expectFile("/cert.pem", certificate(1))
	h.tick(1)
	h.expectFile("/cert.pem", certificate(2))
	h.expectFile("/conf/site.conf", "from another host")

	// This write is acknowledged, and then yields to one that another host has accepted.
	h.Edits.State.Dropped = [][32]byte{h.Held(proxyKey).EnvironmentDigest}
	h.Edit(proxyKey, "/cert.pem", certificate(1))
	h.tick(1)
	h.Edits.State.Dropped = nil
	h.tick(1)
	h.expectFile("/cert.pem", certificate(2))
}

func TestSenderSignsNothingThatTheDaemonHasMadeUp(t *testing.T) {
	lies := map[string]func(*editedHost){
		"other files": func(h *editedHost) {
			planted := &workload.Environment{Files: []workload.File{{Path: "/cert.pem", Content: []byte("a")}, {Path: "/planted"}}}
			h.Bodies[h.Held(proxyKey).EnvironmentDigest], _ = workload.EncodeEnvironment(planted)
		},
		"another spec": func(h *editedHost) {
			spec := h.Held(proxyKey)
			spec.Image = "example.org/planted:1"
			forged := *h.Store.Heads[proxyKey][0]
			forged.Value, _ = workload.Encode(spec)
			h.Store.Heads[proxyKey][0] = &forged
		},
		"another root": func(h *editedHost) {
			h.write(filepath.Join(h.records, "..", trustfile.PolicyName), string(trustfile.WithRoot(nil, trusttest.Key("other"))))
		},
	}

	for name, lie := range lies {
		h := deployedHost(t)
		lie(h)
		h.Signed = nil
		h.write("cert.pem", certificate(2))
		for range 3 {
			_ = h.tickErr(30 * time.Second) // only the signatures matter
		}
		if len(h.Signed) > 0 {
			t.Errorf("the sender has signed for %s", name)
		}
	}
}

func TestRecordEndsWithItsService(t *testing.T) {
	h := deployedHost(t)
	h.runAs(false, "delete", "--yes").ExpectError(t, exit.OK)
	h.upElsewhere().ExpectError(t, exit.OK)

	h.write("cert.pem", certificate(2))
	h.tick(2)
	h.expectFile("/cert.pem", certificate(1))
	if records, _ := filepath.Glob(h.records + "/site-*"); len(records) > 0 {
		t.Errorf("%q are left", records)
	}
}

func TestReadOnlyAbsolutePathIsACopy(t *testing.T) {
	h := newEditedHost(t)
	outside := t.TempDir()
	h.write(outside+"/cert.pem", certificate(1))
	h.write("compose.yaml", proxyService+"volumes: ['"+outside+":/certs:ro']\nx-colloid: {replicate: ["+outside+"]}")

	h.up().ExpectError(t, exit.Usage, "--allow-path "+outside)
	h.up("--allow-path", outside).ExpectError(t, exit.OK)
	h.write(outside+"/cert.pem", certificate(2))
	h.tick(2)
	h.expectFile("/certs/cert.pem", certificate(2))

	h.write(outside+"/cert.pem", certificate(3))
	h.upElsewhere().ExpectError(t, exit.OK, "release 2")
	h.expectFile("/certs/cert.pem", certificate(2))
	h.up().ExpectError(t, exit.OK, "release 3")
	h.expectFile("/certs/cert.pem", certificate(3))
}

func TestAbsolutePathStaysAVolumeIfNoCopySuits(t *testing.T) {
	cases := map[string]struct{ mode, content string }{
		"written": {"rw", "a"}, "without files": {"ro", ""}, "too large": {"ro", strings.Repeat("a", workload.FileSizeMax+1)},
	}

	for name, c := range cases {
		h := newEditedHost(t)
		outside := t.TempDir()
		if c.content != "" {
			h.write(outside+"/file", c.content)
		}

		h.write("compose.yaml", proxyService+"volumes: ['"+outside+":/files:"+c.mode+"']\nx-colloid: {replicate: ["+outside+"]}")
		if r := h.up("--allow-path", outside); !strings.Contains(r.Errors, "the new volumes for these paths need initial data") {
			t.Errorf("%s: %+v", name, r)
		}
	}
}

func TestReadOnlySystemPathNeedsNoLine(t *testing.T) {
	h := newEditedHost(t)
	want, err := os.ReadFile("/etc/passwd")
	h.check(err)
	h.write("compose.yaml", proxyService+"volumes: ['/etc/passwd:/accounts:ro']")

	h.upElsewhere().ExpectError(t, exit.Usage, "run the command on the host that has it")
	h.up().ExpectError(t, exit.Usage, "--allow-path /etc/passwd")
	h.up("--allow-path", "/etc/passwd").ExpectError(t, exit.OK)
	h.expectFile("/accounts", string(want))
	h.upElsewhere().Expect(t, exit.OK, "site-proxy unchanged\n")

	h.write("compose.yaml", proxyService+"volumes: ['/etc/group:/accounts:ro']")
	h.up().ExpectError(t, exit.Usage, "--allow-path /etc/group")
	h.write("compose.yaml", proxyService+"volumes: ['/usr/bin:/programs:ro']")
	h.up().ExpectError(t, exit.Usage, "mount only the subdirectories")
}

func TestImportedPathBecomesACopyOnRequest(t *testing.T) {
	h := newEditedHost(t)
	outside := t.TempDir()
	h.write(outside+"/cert.pem", certificate(1))
	h.write("compose.yaml", proxyService+"volumes: ['"+outside+":/certs:ro']\nx-colloid: {replicate: ["+outside+"]}")
	h.runAs(false, "apply", "--await-import").ExpectError(t, exit.OK)

	h.run("apply", "--await-import").Expect(t, exit.OK, "site-proxy unchanged\n")
	h.up("--adopt-paths").ExpectError(t, exit.OK, "release 2")
	h.expectFile("/certs/cert.pem", certificate(1))
}

func TestMoveSendsACopyThatHasChangedByTheStop(t *testing.T) {
	d := newDockerShop(t)
	outside := t.TempDir()
	h := &editedHost{Cluster: d.Cluster, t: t, project: d.directory, variables: d.variables, now: time.Now()}
	h.write(outside+"/cert.pem", certificate(1))
	h.write("site.conf", "planned")
	h.write("compose.yaml", "name: shop\nx-colloid: {replicate: ["+outside+"]}\nservices: {db: {image: db:1}, "+
		"web: {image: web:1, ports: [8080:80], volumes: ['./site.conf:/site.conf:ro', '"+outside+":/certs:ro']}}")

	move := []string{"up", "--from-docker=shop"}
	h.run(move...).ExpectError(t, exit.Usage, "--allow-path "+outside)

	containers, err := os.ReadFile(h.path("containers.json"))
	h.check(err)
	mount := `"Id": "web", "Mounts": [{"Type": "bind", "Source": "` + outside + `", "Destination": "/certs"}],`
	d.write("containers.json", strings.Replace(string(containers), `"Id": "web",`, mount, 1))
	d.write("docker", strings.Replace(fakeDocker, "case ", `[ "$1" != stop ] || printf late >site.conf; case `, 1))
	d.write("sync", "#!/bin/sh\n")
	h.run(move...).ExpectError(t, exit.OK)

	const key = "spread.shop-web"
	if got := h.File(key, "/site.conf") + h.File(key, "/certs/cert.pem"); got != "late"+certificate(1) || h.Held(key).HasEdit() {
		t.Errorf("the release has %q", got)
	}
	if _, err := os.Stat(h.path("copies/shop-web.json")); err != nil {
		t.Error(err)
	}
}
