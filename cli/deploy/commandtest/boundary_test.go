package commandtest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// project returns a Compose file whose service has a volume with some key and settings.
func project(name, service, volume, settings string) string {
	return fmt.Sprintf("name: %s\nvolumes: {%s: {%s}}\nservices:\n  %s: {image: '%s/a:1', volumes: ['%[2]s:/data']}\n",
		name, volume, settings, service, registry)
}

// mustRefuse checks that a command fails with some words, and signs nothing.
func (l *laptop) mustRefuse(command, text string, words ...string) {
	l.t.Helper()
	before := len(l.Signed) + len(l.Acts)
	r := l.run(command, text)
	isMissing := func(word string) bool { return !strings.Contains(r.Errors, word) }
	if r.Exit == exit.OK || len(l.Signed)+len(l.Acts) > before || slices.ContainsFunc(words, isMissing) {
		l.t.Errorf("%s is not refused with %q: %+v", command, words, r)
	}
}

func (l *laptop) expectGroup(key, want string) {
	l.t.Helper()
	if got := l.Held(key).Group; got != want {
		l.t.Errorf("%s has the volumes of %s, want %s", key, got, want)
	}
}

func TestPreviewCannotCaptureAVolume(t *testing.T) {
	l := newLaptop(t)
	key, value := l.Encode(block("stateful ci-db", "group ci-data; volume shop-data /x"))
	if preview, _ := l.Store.Operator(trusttest.Key("ci")); preview.MayDeploy(key, value) == nil {
		t.Error("the hosts accept another project's name for a volume")
	}

	l.HoldValue(key, value)
	l.must(apply, project("shop", "db", "data", ""))
	l.expectGroup("stateful.shop-db", "shop-data")
}

func TestProjectsShareOnlyWhatTheyName(t *testing.T) {
	l := newLaptop(t)
	l.must(apply, project("cloud", "app", "db_data", ""))
	for _, command := range []string{apply, apply + " --force", "run -f FILE main"} {
		l.mustRefuse(command, project("cloud-db", "main", "data", ""), "project cloud", "volumes: {data: {name: cloud-db-data-2}}")
	}

	l.must(apply, project("cloud-db", "main", "data", "name: cloud-db-data-2"))
	l.must(apply, project("backup", "main", "data", "name: cloud_db_data, external: true"))
	l.expectGroup("stateful.backup-main", "cloud-db-data")
	l.must(apply, project("cloud", "app", "db_data", ""))

	l.mustRefuse(apply, "name: cloud\nnetworks: {db_default: {}}\nservices: {x: {image: a, networks: [db_default]}}", "network", "project cloud-db")

	// This service has the same workload name as one of cloud-db.
	for _, command := range []string{"-f FILE stop db-main", "-f FILE exec db-main true", "run -f FILE db-main true"} {
		l.mustRefuse(command, project("cloud", "db-main", "db_data", ""), "cloud-db-main")
	}
}

func (l *laptop) keepVolume(name string) {
	l.Adjust = func(s *api.Status) { s.Volumes = []api.VolumeStatus{{Name: name}} }
}

func TestUnusedVolumeStaysWithItsProject(t *testing.T) {
	owner, rival := project("cloud", "app", "db_data", ""), project("cloud-db", "main", "data", "")
	l := newLaptop(t)
	l.must(apply, owner)
	l.must("delete -p cloud", "")
	l.keepVolume("cloud-db-data-0")

	l.mustRefuse(apply, rival, "belongs to project cloud")
	l.must(apply, owner)

	// No release has this volume.
	l.keepVolume("cloud-db-job-0")
	l.run(dryRun, project("cloud-db", "main", "job", "")).ExpectError(t, exit.OK, "may have the data of project cloud")
	l.run(dryRun, project("other", "main", "data", "name: cloud_db-data")).ExpectError(t, exit.OK, "is shared with project cloud")
}

func TestUnrelatedFileMakesNoOrphans(t *testing.T) {
	l := newLaptop(t)
	l.must(apply, project("shop", "db", "data", ""))
	l.write("compose.yaml", project("unrelated", "web", "data", ""))
	l.run("-p shop down --remove-orphans", "").ExpectError(t, exit.OK, "no service was deleted")
}

func TestSharedVolumeGetsNoEmptyTwin(t *testing.T) {
	file := project("shop", "db", "data", "name: media")

	l := newLaptop(t)
	l.Hold(block("stateful blog-web", "group blog-cache; volume media /media"))
	shared := l.Clone()
	l.must(apply, file)
	l.expectGroup("stateful.shop-db", "blog-cache")

	l = newLaptop(t)
	l.State = shared
	l.Hold(block("stateful wiki-web", "group wiki-cache; volume media /media"))
	l.mustRefuse(apply+" --force", file, "blog-cache", "wiki-cache")
	l.must(apply, strings.Replace(file, "image:", "x-colloid: {group: wiki-cache}, image:", 1))

	l = newLaptop(t)
	l.Hold(block("stateful ci-web", "group ci-cache; volume media /media"))
	l.mustRefuse(apply, file, "group: ci-cache")
}

func TestAnotherSpellingChangesNothing(t *testing.T) {
	for deployed, other := range map[string]string{"my_app": "my-app", "my-app": "my_app"} {
		l := newLaptop(t)
		l.must(apply, project(deployed, "db", "data", ""))

		for _, command := range []string{
			"down -v --yes", "down", "stop", "stop db", "restart", "scale db=0", "kill -s HUP", "exec db true", "delete", "delete --volumes --yes",
		} {
			l.mustRefuse("-f FILE "+command, project(other, "db", "data", ""), "-p "+deployed)
			l.mustRefuse("-p "+other+" "+command, "", "-p "+deployed)
		}
		for _, command := range []string{"up -d --force", "apply", "run db true", "pull", "stop my-app-db"} {
			l.mustRefuse("-f FILE "+command, project(other, "db", "data", ""), "-p "+deployed)
		}

		l.must("stop my-app --wait=false", "")
		l.must("delete -p "+deployed, "")
		l.mustRefuse("-f FILE down -v --yes", project(other, "db", "data", ""), "-p "+deployed)

		l.keepVolume("my-app-data-0")
		l.mustRefuse(apply, project(other, "db", "data", ""), "-p "+deployed)
	}
}

func TestRollbackKeepsThePassword(t *testing.T) {
	login := func(user string) string { return user + ":$2y$05$" + strings.Repeat("a", 53) }
	site := func(version int, options string) string {
		return db(fmt.Sprintf("env V %d; ingress a.example port=80 %s", version, options))
	}

	for flags, want := range map[string]string{"": login("new"), " --restore-secrets": login("leaked")} {
		l := newLaptop(t)
		l.must(apply, site(1, "allow=10.0.0.0/8 auth="+login("leaked")))
		l.must(apply, site(2, "allow=10.1.0.0/16 auth="+login("new")))
		r := l.must(rollback+" --yes"+flags, "")

		route := l.Held("stateful.shop-db").Ingress[0]
		if route.Rule("auth") != want || route.Rule("allow") != "10.0.0.0/8" {
			t.Errorf("rollback%s leads to %v", flags, route.Rules)
		}
		if !strings.Contains(r.Errors, "allow=") || strings.Contains(r.Errors, "auth=") != (flags != "") {
			t.Errorf("rollback%s warns: %s", flags, r.Errors)
		}
	}
}

func TestRollbackKeepsThePasswordOfAWholeSite(t *testing.T) {
	hash := ":$2y$05$" + strings.Repeat("a", 53)
	for _, successor := range []string{"spread shop-web", "spread shop-app"} {
		l := newLaptop(t)
		l.must(apply, block("spread shop-web", "ingress a.example/admin port=80 auth=leaked"+hash))
		l.must("delete shop-web", "")
		l.must(apply, block(successor, "ingress a.example port=80 auth=new"+hash))
		r := l.must(rollback+" --yes --remove-orphans", "")

		if got := l.Held("spread.shop-web").Ingress[0].Rule("auth"); got != "new"+hash || strings.Contains(r.Errors, "earlier value") {
			t.Errorf("after %s, the route has auth=%s: %s", successor, got, r.Errors)
		}
	}
}

func TestForceOverridesOnlyWhatWasShown(t *testing.T) {
	l := newLaptop(t)
	l.must(apply, db("volume logs /logs"))
	l.tear("stateful.shop-db")

	mistyped := block("stateful shop-db", "volume data /dat; volume logs /log")
	faults := []string{"mounted at /data", "mounted at /logs", "concurrent"}
	l.mustRefuse(apply, mistyped, faults...)
	l.run(apply+" --force", mistyped).ExpectError(t, exit.OK, faults...)
}

func TestAdviceActsOnTheSameProject(t *testing.T) {
	l := newLaptop(t)
	l.write("app/my.yaml", "services: {}")
	const selection = "--context default -f app/compose.yaml -f app/my.yaml -p live"

	l.run(selection+" restart", service("old", "")).ExpectError(t, exit.Failed, "`colloid "+selection+" up -d`")

	l.must(selection+" apply", service("old", "volumes: [data:/data]"))
	l.run(selection+" apply", service("db", "")).ExpectError(t, exit.OK, "repeat the command with --remove-orphans")
	l.run("--context default -p live down -v", "").ExpectError(t, exit.Usage, "`colloid --context default delete -p live --volumes`")
}

func TestNamesNeedNoConsent(t *testing.T) {
	l := newLaptop(t)
	l.write("outside/base.yaml", "services: {}")
	l.write("outside/env", "A=1")

	file := service("db", "env_file: ../outside/env")
	l.must(apply+" --allow-path outside", file)
	l.must("-f FILE ps", file)

	including := file + "include: [../outside/base.yaml]"
	for _, command := range []string{"ps", "stop db --wait=false", "delete"} {
		l.mustRefuse("-f FILE "+command, including, "-p PROJECT")
		if r := l.must("-f FILE -p shop "+command, including); strings.Contains(r.Errors, "[y/N]") {
			t.Errorf("%s asks: %s", command, r.Errors)
		}
	}
}

func TestReadingABackupPermitsNoOverwrite(t *testing.T) {
	l := newLaptop(t)
	key, value := l.Encode(db(""))
	l.Backup = []api.BackupDefinition{{Key: key, Spec: value}}
	l.run("restore shop --dry-run", "")

	if len(l.Signed) == 0 || slices.ContainsFunc(l.Signed, func(s *trust.Statement) bool { return !strings.HasPrefix(s.Subject, trust.PrefixRead) }) {
		t.Errorf("the dry run has signed %v", l.Signed)
	}
}

func TestPathTakesNoInstallationFromAnotherProject(t *testing.T) {
	l := newLaptop(t)
	key, value := l.Encode(block("spread ci-web", "mount /srv /srv host=host1"))
	spec, _ := workload.Decode(value)
	l.holdChanged(key, spec, func(spec *workload.Spec) { spec.HostMounts[0].Cell = 1 })

	l.must(apply+" --force", db("mount /srv/a /a host=host1"))
	if cell := l.Held("stateful.shop-db").HostMounts[0].Cell; fmt.Sprintf("%016x", cell) != clitest.CellID("host1") {
		t.Errorf("the path is expected on the cell %x", cell)
	}
}
