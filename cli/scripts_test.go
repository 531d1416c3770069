package cli_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
	"colloid.net/test/clitest"
)

// expectWithout runs a command that must succeed, and must not print a word.
func (h habits) expectWithout(line, word string) {
	h.t.Helper()
	if said := h.expect(line, exit.OK); strings.Contains(said, word) {
		h.t.Errorf("%s says %q:\n%s", line, word, said)
	}
}

// warns reports whether a command prints some words on standard error, whatever its result.
func (h habits) warns(line, words string) bool {
	return strings.Contains(h.hosts.RunRemotely(h.variables, "", strings.Fields(line)...).Errors, words)
}

func TestCommandsWarnOfAStaleDirectory(t *testing.T) {
	h := newHabits(t, `volumes: ["./files:/files"]`)
	h.expectWithout("restart", "stale")

	for arguments, want := range map[string]bool{
		"db dump -f /files/a": true, "db dump -f/files/a": true, "db sh -c dump>/files/a": true, "-w /files db ls": true,
		"db ls /files2 /var/files": false, "web ls /files": false,
	} {
		if h.warns("exec "+arguments, "shares no files") != want {
			t.Errorf("exec %s must warn: %t", arguments, want)
		}
	}

	h.write("files/a", "")
	for _, line := range []string{"stop", "start db", "restart", "down"} {
		h.expect(line, exit.OK, "files is stale", "colloid volumes export shop-files-0")
	}
}

func TestCommandsWarnOfAnEditedFile(t *testing.T) {
	h := newHabits(t, "")
	h.write("site.conf", "port 80")
	h.write("conf.d/a", "a")
	h.writeProject(`volumes: ["./site.conf:/site.conf:ro", "./conf.d:/conf.d:ro"]`)

	for _, edit := range []func(){func() { h.write("site.conf", "port 81") }, func() { os.Remove("conf.d/a") }} {
		h.expect("up -d", exit.OK)
		h.expectWithout("restart", "copy")

		edit()
		sent := len(h.hosts.Payloads(api.CodeEnvironment))
		for _, line := range []string{"restart", "start db", "exec db reload", "kill -s HUP db"} {
			if !h.warns(line, "`colloid up -d`") {
				t.Errorf("%s does not warn", line)
			}
		}

		h.expectWithout("restart web", "copy")
		if len(h.hosts.Payloads(api.CodeEnvironment)) > sent {
			t.Error("the files were sent")
		}
	}
}

func TestRunSavesTheDataBeforeANewImage(t *testing.T) {
	h := newHabits(t, `volumes: ["data:/data"]`)
	h.hosts.Volumed = func(string, *volumepb.Request) []*volumepb.Summary { return nil }
	if h.warns("run web migrate", "undo") {
		t.Error("a job with the deployed image takes a snapshot")
	}

	h.hosts.Runnerd.Generation = "second"
	h.expect("pull web", exit.OK)
	if !h.warns("run --pull never --remove-orphans web migrate", "undo") {
		t.Error("a job with the next image takes no snapshot")
	}
}

func TestDownStopsOnlyTheServicesOfItsFiles(t *testing.T) {
	h := newHabits(t, "")
	h.write("tools.yaml", "name: shop\nservices: {tool: {image: "+testRegistry+"/a:1, profiles: [x]}}")
	h.expect("-f tools.yaml up -d tool", exit.OK)

	h.expect("-f tools.yaml down -v --yes", exit.Usage, "shop-db, shop-web", "--remove-orphans")
	h.expect("-f tools.yaml down", exit.OK, "shop-tool stopping")
	h.expectWithout("-f tools.yaml down", "shop-web stopping")
	h.expect("-p shop down", exit.OK, "shop-tool stopping", "shop-web stopping")
	h.expect("down -v --remove-orphans", exit.OK, "shop-tool deleted")

	for _, line := range []string{"stop", "stop web", "down web", "down -v", "ps -q web"} {
		h.expect(line, exit.OK)
	}
	h.expect("stop wbe", exit.Failed, "not found")
}

func TestANewContainerIsNoRelease(t *testing.T) {
	h := newHabits(t, "depends_on: [web]")
	for _, line := range []string{"down", "up -d", "stop", "up -d", "up -d --force-recreate", "restart", "up -d"} {
		h.expectWithout(line, "release 2")
	}

	h.writeProject("environment: [A=1]")
	h.expect("up -d", exit.OK, "release 2")
	h.expect("releases", exit.OK, "project shop on cluster")
	h.expect("rollback --yes", exit.OK, "project shop on cluster", "returns to release 1")
}

func TestPsHasTheStatusOfCompose(t *testing.T) {
	h := newHabits(t, "")
	h.hosts.Adjust = func(s *api.Status) {
		db, web := &s.Workloads[0], &s.Workloads[1]
		db.Instances[0].State, db.Instances[0].ExitCode = api.InstanceFailed, new(3)
		web.Instances[0].State = api.InstanceUnready
		web.HasHealthCheck = true
	}

	h.expectWithout("ps", "shop-db")
	h.expect("ps -a", exit.OK, "Up (unhealthy)", "Exited (3)")
	h.expect("ps --format json", exit.OK, `"Service":"web","State":"running","Health":"unhealthy"`)
	for flag, want := range map[string]string{"--status running": "web\n", "--filter status=exited": "db\n"} {
		if got := h.expect("ps --services "+flag, exit.OK); got != want {
			t.Errorf("%s lists %q", flag, got)
		}
	}
}

func TestFlagsOfScripts(t *testing.T) {
	h := newHabits(t, `volumes: ["data:/data", "shared:/shared"]`)
	for _, line := range []string{"--ansi never ps", "--no-ansi up -d", "--compatibility up -d", "version --short"} {
		h.expect(line, exit.OK)
	}
	h.expect("volumes history shop_data", exit.Failed, "the group shared-0")

	h.write("app/compose.yaml", "services: {a: {image: a, env_file: secret}}")
	h.write("other/secret", "A=1")
	h.write("app/secret", "A=2")
	h.expect("--project-directory app config", exit.OK, "name: app", `"2"`)
	h.expect("--project-directory other -f app/compose.yaml config", exit.Usage, "outside the project")
	h.expect("--project-directory other -f app/compose.yaml config --allow-path other", exit.OK, "name: other", `"1"`)
}

func TestUpReportsAMissingProgramAtOnce(t *testing.T) {
	h := newHabits(t, "")
	h.hosts.Adjust = func(s *api.Status) {
		i := &s.Workloads[0].Instances[0]
		i.State, i.Restarts = api.InstanceBackoff, 2
	}
	h.expect("up -d --timeout 5s", exit.NeedsOperator, "shop-db")
}

func TestColloidAloneStartsNoClusterForAnOperator(t *testing.T) {
	l := newLaptop(t)
	l.variables["COLLOID_LIBEXEC"] = t.TempDir() // so that no daemon can start
	showsHelp := func(arguments ...string) bool {
		return strings.Contains(clitest.Run("", l.variables, append([]string{}, arguments...)...).Output, "colloid --directory")
	}
	if !showsHelp() || showsHelp("--bind", "invalid") {
		t.Error("with a context, only a daemon flag may start the daemons")
	}

	l.variables["HOME"], l.variables["XDG_CONFIG_HOME"] = t.TempDir(), ""
	l.write("compose.yaml", "services: {}")
	if !showsHelp() {
		t.Error("the daemons start beside a Compose file")
	}
}

func TestExecWithoutAKeyAdvisesAConfinedOne(t *testing.T) {
	h := newHabits(t, "")
	h.variables[client.EnvironmentOperatorKey] = "missing.key"
	h.expect("exec -T db dump", exit.Usage, "keygen", "'operator NAME KEY shop-*'")
}

func TestAKeyOutsideTheRosterGetsAdvice(t *testing.T) {
	h := newHabits(t, "")
	h.variables[client.EnvironmentOperatorKey] = "cron.key"
	h.expect("trust operator keygen", exit.OK)

	for _, line := range []string{"stop", "restart web", "up -d --force-recreate", "down -v"} {
		h.expect(line, exit.Failed, "not in the roster", "colloid trust add NAME ", "--prefix")
	}
}

func TestStartIncludesStoppedDependencies(t *testing.T) {
	h := newHabits(t, "depends_on: [web]")
	h.expect("stop", exit.OK)
	h.expectWithout("start web", "shop-db")
	h.expectWithout("start db", "shop-web")

	h.expect("stop", exit.OK)
	h.expect("start db", exit.OK, "shop-web starting", "shop-db starting")
}

func TestDownOutlastsARestart(t *testing.T) {
	h := newHabits(t, "")
	h.expect("down", exit.OK)
	h.expectWithout("restart db", "restarting")
	h.expect("start", exit.Failed, "colloid up -d")

	for _, line := range []string{"up -d web", "restart", "stop", "start"} {
		h.expect(line, exit.OK)
	}
	if h.hosts.Held("spread.shop-db").Replicas != 0 || h.hosts.Held("spread.shop-web").Replicas != 1 {
		t.Error("only web may run")
	}

	h.expect("start db", exit.OK, "unlike Docker Compose", "shop-db starting")
}

func TestRunWarnsOfAnOutdatedDependency(t *testing.T) {
	h := newHabits(t, "depends_on: [web]")
	if h.warns("run db migrate", "deployed version") {
		t.Error("an unchanged dependency gets a warning")
	}

	for _, edit := range []string{"environment: [A=1]", "image: " + testRegistry + "/web:2"} {
		h.write("edit.yaml", "services: {web: {"+edit+"}}")
		if !h.warns("-f compose.yaml -f edit.yaml run db migrate", "deployed version") {
			t.Errorf("%s gets no warning", edit)
		}
	}

	h.hosts.Runnerd.Generation = "second"
	h.expect("pull web", exit.OK)
	if !h.warns("run db migrate", "shop-web keeps its deployed version") {
		t.Error("a pulled image gets no warning")
	}
	h.expect("up -d", exit.OK, "shop-web updated")
}

func TestCommandsWarnOfAJobThatDoesNotRunAgain(t *testing.T) {
	const warning = "does not run again"
	h := newHabits(t, "depends_on: {web: {condition: service_completed_successfully}}")
	h.expectWithout("up -d", warning)
	h.expect("down", exit.OK)
	h.expectWithout("up -d", warning)

	h.expect("stop db", exit.OK)
	h.expect("up -d", exit.OK, warning, "colloid restart shop-web")
}

func TestAHealthCheckThatNeverPassesIsReported(t *testing.T) {
	h := newHabits(t, "")
	h.hosts.Adjust = func(s *api.Status) {
		for i, limit := range []int{30, 3000} {
			w := &s.Workloads[i]
			w.HasHealthCheck, w.UnhealthyAfterSeconds = true, limit
			w.Release, w.WasGood = 2, false
			w.Instances[0].State, w.Instances[0].Started = api.InstanceStarting, time.Now().Add(-time.Minute)
		}
	}

	h.expect("up -d", exit.OK, "is undone", "--wait")
	h.expect("ps db", exit.OK, "(unhealthy)")
	h.expect("ps web", exit.OK, "(health: starting)")
}
