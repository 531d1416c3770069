package cli_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// habits is an operator beside the Compose file of a project, on a cluster whose containers start and stop at once.
type habits struct {
	*laptop
	hosts *clitest.Cluster
}

// newHabits deploys the services web and db. keys are added to db.
func newHabits(t *testing.T, keys string) habits {
	h := habits{newLaptop(t), clitest.NewRemote(t, clitest.NewState())}
	h.hosts.Runnerd.Volumes = nil
	h.writeProject(keys)
	h.expect("up -d --accept new-volume", exit.OK, "project shop on cluster", "shop-web created")
	return h
}

func (h habits) writeProject(keys string) {
	h.write("compose.yaml", fmt.Sprintf(`name: shop
services: {web: {image: %s/web:1}, db: {image: %[1]s/db:1, %s}}
volumes: {data: {}, shared: {external: true}}`, testRegistry, keys))
}

// expect runs a command, and returns all that it has printed.
func (h habits) expect(line string, status int, words ...string) string {
	h.t.Helper()
	r := h.hosts.RunRemotely(h.variables, "", strings.Fields(line)...)
	r.Errors += r.Output
	r.ExpectError(h.t, status, words...)
	return r.Errors
}

func TestPullChangesOnlyTheNextDeploy(t *testing.T) {
	h := newHabits(t, "")
	image := func() [32]byte { return h.hosts.Held("spread.shop-web").ImageDigest }
	moveTag := func(to string) { h.hosts.Locked(func() { h.hosts.Runnerd.Generation = to }) }
	first := image()

	moveTag("second")
	second := h.hosts.Runnerd.Digest(testRegistry + "/web:1")
	h.expect("pull web", exit.OK, "the next `colloid up` deploys")
	h.expect("up --dry-run", exit.OK, "shop-web updated")
	if image() != first {
		t.Fatal("pull has changed the service")
	}

	moveTag("third")
	h.expect("apply", exit.OK, "shop-web updated", "shop-db unchanged")
	if image() != second {
		t.Fatal("the deploy did not use the image that pull had found")
	}

	// Neither a record that was used nor one that is outdated undoes a rollback.
	h.expect("rollback shop 1 --yes", exit.OK)
	h.expect("up -d", exit.OK, "shop-web unchanged")
	h.expect("pull web", exit.OK)
	h.expect("rollback shop 2 --yes", exit.OK)
	h.expect("up -d", exit.OK, "shop-web unchanged")
}

func TestCommandsWithoutNamesActOnTheProject(t *testing.T) {
	h := newHabits(t, "")
	h.hosts.Locked(func() {
		h.hosts.Adjust = func(s *api.Status) { s.Workloads[len(s.Workloads)-1].Image = "example/web:1" }
	})
	h.expect("-p blog up -d", exit.OK)
	if listed := h.expect("ps", exit.OK, "shop-web/0", "/web:1", " Up "); strings.Contains(listed, "blog") {
		t.Errorf("ps lists another project:\n%s", listed)
	}

	before := h.hosts.Held("spread.shop-web")
	for _, line := range []string{"restart", "stop", "start", "down"} {
		if said := h.expect(line, exit.OK, "project shop on cluster", "shop-web", "shop-db"); strings.Contains(said, "blog") {
			t.Errorf("%s acts on another project:\n%s", line, said)
		}
	}

	h.expect("up -d", exit.OK)
	if after := h.hosts.Held("spread.shop-web"); after.LayerDigest() == before.LayerDigest() || !workload.SameDefinition(before, after) {
		t.Error("down and up must make new containers of the same definition")
	}

	h.write("compose.yaml", "name: shop\nservices: {web: {image: a}}")
	h.expect("stop db", exit.OK, "shop-db stopping")
	h.expect("-p blog stop shop-web", exit.Failed, "not found")
	h.expect("-f missing.yaml stop shop-web", exit.Usage, "missing.yaml")

	h.variables[cmdline.EnvironmentNoProject] = "1"
	h.expect("stop web", exit.Failed, "not found")
	delete(h.variables, cmdline.EnvironmentNoProject)

	if err := os.Remove("compose.yaml"); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{"restart", "stop", "down", "down -v -y", "kill -s HUP", "run web"} {
		h.expect(line, exit.Usage, "no compose.yaml")
	}
	h.expect("-pblog stop web", exit.OK, "blog-web stopping")
}

func TestDownDeletesOnlyTheDataThatComposeWould(t *testing.T) {
	testenv.Full(t)
	h := newHabits(t, `volumes: ["data:/data", "shared:/shared"]`)
	h.expect("down -v --yes", exit.Usage, "To keep shared,", "delete -p shop --volumes --only shop-data`")
	h.expect("delete -p shop --volumes --only data", exit.Usage, "no volume data", "shared, shop-data")
	h.expect("delete -p shop --only shop-data", exit.Usage, "--only needs --volumes")

	// The data stays in the cluster when the file no longer mounts it.
	h.writeProject(`volumes: ["data:/data"]`)
	h.expect("up -d --force", exit.OK)
	h.expect("down -v --yes", exit.Usage, "To keep shared,")

	h = newHabits(t, `profiles: [tools], volumes: ["data:/data"]`)
	h.expect("--profile tools up -d", exit.OK)
	h.expect("down -v --yes", exit.OK, "the data of shop-data is kept")

	h = newHabits(t, `volumes: ["./files:/files"]`)
	if text := h.expect("down -v", exit.OK, "shop-db deleted", "the data of shop-files is kept"); strings.Contains(text, "removed") {
		t.Errorf("a bind mount was deleted:\n%s", text)
	}

	h = newHabits(t, `volumes: ["data:/data", /anonymous]`)
	h.expect("down -v", exit.Usage, "shop-data-0", "--yes")

	if err := os.Remove("compose.yaml"); err != nil {
		t.Fatal(err)
	}
	h.expect("-p shop down -v --yes", exit.Usage, "may keep", "Name that file with -f")

	newHabits(t, "").expect("down -v --yes", exit.OK, "shop-db deleted")
}

func TestWarningsAboutTheFileAppearOnce(t *testing.T) {
	h := newHabits(t, "cpu_shares: 2")
	h.writeProject("cpu_shares: 2, tty: true")
	if said := h.expect("apply", exit.OK, "tty: has no effect"); strings.Contains(said, "cpu_shares") {
		t.Errorf("a warning is repeated:\n%s", said)
	}
	h.expect("apply --verbose", exit.OK, "cpu_shares", "tty")
}

func TestOneOffJobMayUseThePathsOfItsProject(t *testing.T) {
	h := newHabits(t, "")
	h.write("compose.override.yaml", "services: {web: {volumes: ['/srv/a:/a']}}\nx-colloid: {host: {host1: [/srv]}}")
	h.expect("run --keep web true", deploy.ExitNotRun, "was not deleted")

	for _, line := range []string{"up -d --remove-orphans", "stop"} {
		if said := h.expect(line, exit.OK); strings.Contains(said, "run-") {
			t.Errorf("%s takes the job for a service:\n%s", line, said)
		}
	}
}

func TestOneOffJobAwaitsTheHealthOfADeployedService(t *testing.T) {
	h := newHabits(t, "healthcheck: {test: 'true'}")
	h.write("compose.override.yaml", "services: {web: {depends_on: {db: {condition: service_healthy}}}}")
	h.expect("run --keep web true", deploy.ExitNotRun, "was not deleted")

	waits := func(key string) bool { return len(h.hosts.Held(key).DependsOn) > 0 }
	if !slices.ContainsFunc(h.hosts.WorkloadKeys(), waits) {
		t.Error("the job does not wait for db")
	}
}

func TestAChangedProjectNameIsAnnounced(t *testing.T) {
	newHabits(t, "").expect("-p my_app up -d", exit.OK, "calls this project my-app")
}

func TestUpAwaitsTheContainers(t *testing.T) {
	h := newHabits(t, "")
	for _, c := range []struct {
		change func(*api.WorkloadStatus)
		status int
	}{
		{func(w *api.WorkloadStatus) { w.Instances[0].State = api.InstanceStarting }, exit.Failed},
		{func(w *api.WorkloadStatus) {
			w.Instances[0].State, w.Instances[0].Started = api.InstanceStarting, time.Now()
		}, exit.OK},
		{func(w *api.WorkloadStatus) {
			w.Instances = append(w.Instances, api.InstanceInfo{State: api.InstanceReady})
		}, exit.Failed},
		{func(w *api.WorkloadStatus) { w.State = api.WorkloadHeld }, exit.NeedsOperator},
	} {
		h.hosts.Locked(func() { h.hosts.Adjust = func(status *api.Status) { c.change(&status.Workloads[0]) } })
		h.expect("up -d --timeout 1ns", c.status)
	}
}

func TestHabitsThatCannotWorkAreRefusedWithTheReason(t *testing.T) {
	for line, want := range map[string]string{
		"kill -s STOP web":  "Use KILL, TERM",
		"config --hash web": "docker compose",
		"run -p 80:80 web":  "port-forward",
		"up --pull":         "needs an argument",
		"up --pull often":   "always, missing or never",
		"--dry-run down":    "up --dry-run",
		"-f x.yaml create":  "up --no-start",
		"-p shop cells":     "unknown flag",
	} {
		clitest.Run("", nil, strings.Fields(line)...).ExpectError(t, exit.Usage, want)
	}
}
