package commandtest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// fakeDocker has the containers of containers.json and no image. It cannot describe one more container. It logs the commands that change something.
const fakeDocker = `#!/bin/sh
cd "${0%/*}"
case "$1 $2" in
"container ls") echo 'db||||'; echo 'web||||'; echo 'damaged|other|created||' ;;
"container inspect") cat containers.json; exit 1 ;;
"info "*) echo {} ;;
"image inspect") exit 1 ;;
"network inspect") cat networks.json ;;
"ps "* | "volume ls" | "diff "*) ;;
"events "*) cat events ;;
*) echo "$*" >>log; [ "$1" != stop ] || sed -i s/true/false/ containers.json ;;
esac
`

// dockerShop is a project without volumes, which a fake Docker runs beside a fake cluster.
type dockerShop struct {
	*clitest.Cluster
	t         *testing.T
	directory string
	variables map[string]string
}

func newDockerShop(t *testing.T) *dockerShop {
	d := &dockerShop{Cluster: clitest.New(t), t: t, directory: t.TempDir()}
	d.Status = nil
	d.variables = map[string]string{
		"PATH": d.directory, "HOME": t.TempDir(), "COLLOID_DIR": d.directory, "DOCKER_HOST": "unix://" + d.directory + "/socket",
	}
	t.Setenv("PATH", d.directory+":"+os.Getenv("PATH"))

	container := func(service string) string {
		return fmt.Sprintf(`{"Id": %q, "Name": "/shop-%[1]s-1", "State": {"Running": true, "StartedAt": "1"},
			"HostConfig": {"RestartPolicy": {"Name": "always"}, "PortBindings": {"80/tcp": [{"HostPort": "8080"}]}},
			 "Config": {"Labels": {"com.docker.compose.oneoff": "False",
			"com.docker.compose.project": "shop", "com.docker.compose.service": %[1]q}},
			"NetworkSettings": {"Ports": {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}]}}}`, service)
	}
	d.write("containers.json", "["+container("db")+","+container("web")+"]")
	d.write("compose.yaml", "name: shop\nservices: {db: {image: db:1}, web: {image: web:1, depends_on: [db], ports: [8080:80]}}")
	d.write("docker", fakeDocker)
	d.write("sudo", "#!/bin/sh\n")
	d.write("events", "")
	d.write("networks.json", "[]")
	return d
}

func (d *dockerShop) write(name, text string) {
	if err := os.WriteFile(filepath.Join(d.directory, name), []byte(text), 0o700); err != nil {
		d.t.Fatal(err)
	}
}

func (d *dockerShop) run(arguments ...string) clitest.Result {
	return d.RunWith("", d.variables, append([]string{"-f", filepath.Join(d.directory, "compose.yaml")}, arguments...)...)
}

// expectChanges checks the first words of the commands that have changed Docker since the last call.
func (d *dockerShop) expectChanges(want ...string) {
	d.t.Helper()
	text, _ := os.ReadFile(filepath.Join(d.directory, "log"))
	d.write("log", "")

	lines := strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
	for i := range max(len(lines), len(want)) {
		if i >= len(lines) || i >= len(want) || !strings.HasPrefix(lines[i], want[i]) {
			d.t.Fatalf("Docker got %q, want %q", lines, want)
		}
	}
}

var (
	stopsShop    = []string{"stop web", "stop db", "update --restart no db web"}
	replacesShop = []string{"commit db", "commit web", "import", "rm db", "create --name=shop-db-1", "rm web", "create --name=shop-web-1"}
)

func TestNoCommandStartsAProjectBesideDockers(t *testing.T) {
	d := newDockerShop(t)
	d.run("up", "-d", "--yes").ExpectError(t, exit.Failed, "--from-docker=shop", "--start-empty")
	d.run("up", "--from-docker=blog").ExpectError(t, exit.Usage, "this project is shop")
	d.run("up", "--from-docker=shop", "db").ExpectError(t, exit.Usage, "web, which this command does not select")
	d.run("up", "--from-docker=shop", "--dry-run").ExpectError(t, exit.OK, "remove Docker's 2 containers")
	d.run("apply").ExpectError(t, exit.Usage, "Docker has the project shop")
	d.run("run", "web", "true").ExpectError(t, exit.Usage, "Docker has the project shop")
	if keys := d.WorkloadKeys(); len(keys) > 0 {
		t.Errorf("%q were written", keys)
	}

	d.run("up", "--wait=false", "--start-empty").ExpectError(t, exit.OK)
	d.run("up", "--wait=false").ExpectError(t, exit.OK)
	d.run("up", "--from-docker=shop").ExpectError(t, exit.Usage, "has not come from Docker")
	d.expectChanges()
}

func TestOnlyAnAdminAsksDocker(t *testing.T) {
	d := newDockerShop(t)
	d.write("docker", "#!/bin/sh\necho \"$*\" >>${0%/*}/log")
	d.RunWith("name: shop\nservices: {db: {image: db:1}}", d.variables, "apply", "-f", "-", "--self-contained").ExpectError(t, exit.OK)

	d.variables[client.EnvironmentOperatorKey] = filepath.Join(d.variables["HOME"], "ci.key")
	if err := os.WriteFile(d.variables[client.EnvironmentOperatorKey], []byte(clitest.KeyText("ci")), 0o600); err != nil {
		t.Fatal(err)
	}
	d.run("-p", "ci", "up", "--from-docker=ci").ExpectError(t, exit.Usage, "only an admin")
	d.expectChanges()
}

func TestFailedMoveRestartsDockerAndKeepsItsHold(t *testing.T) {
	d := newDockerShop(t)
	d.write("events", "shop-db-run-1")
	d.run("up", "--from-docker=shop").ExpectError(t, exit.Failed, "has started Docker's container shop-db-run-1", "Docker has it as before")
	d.expectChanges(append(stopsShop, "update --restart always db", "update --restart always web", "start db", "start web")...)

	if web := d.Held("spread.shop-web"); !web.IsBeingMoved() || len(web.Ports) > 0 {
		t.Errorf("the hold is %+v, with the ports %v", web.Restore, web.Ports)
	}
	for _, command := range [][]string{{"apply"}, {"up", "-d", "--start-empty"}, {"start"}} {
		d.run(command...).ExpectError(t, exit.Failed, "being moved from Docker", "colloid moved abandon shop")
	}

	d.write("events", "")
	d.run("up", "--from-docker=shop").ExpectError(t, exit.OK, "shop has moved from Docker")
	d.expectChanges(append(stopsShop, replacesShop...)...)

	d.run("up", "--from-docker=shop").Expect(t, exit.OK, "shop-db unchanged\nshop-web unchanged\n")
	d.RunWith("", d.variables, "moved", "abandon", "shop").ExpectError(t, exit.Failed, "already started")
	d.expectChanges()
}

// A released workload may have written, so the next command must neither copy nor start Docker's containers.
func TestMoveNeverTurnsBackAfterItsFirstRelease(t *testing.T) {
	d := newDockerShop(t)
	d.States["spread.shop-web"] = api.WorkloadFailed
	d.run("up", "--from-docker=shop").ExpectError(t, exit.NeedsOperator, "has moved, but is not ready", "colloid moved rm shop")
	d.expectChanges(stopsShop...)

	// This is how a power cut between the two releases leaves the project.
	web := d.Held("spread.shop-web")
	held, err := workload.Encode(plan.Move{ID: web.RestoreID, Run: 1}.Hold(web, workload.RestoreDone))
	if err != nil {
		t.Fatal(err)
	}
	d.Drop("spread.shop-web")
	d.HoldValue("spread.shop-web", held)
	delete(d.States, "spread.shop-web")

	d.RunWith("", d.variables, "moved", "abandon", "shop").ExpectError(t, exit.Failed, "already started")
	d.run("up").ExpectError(t, exit.OK, "shop has moved from Docker")
	d.expectChanges(replacesShop...)
	if d.Held("spread.shop-web").IsBeingRestored() {
		t.Error("web is still held")
	}
}

// An admin who abandons a move deletes the volumes of the held workloads, which a deploy key may not do.
func TestDeployKeyCannotMakeUpAMove(t *testing.T) {
	_, value := clitest.New(t).Encode("spread ci-web { image web:1 }")
	held, err := workload.Encode(plan.Move{ID: 1}.Hold(clitest.DecodeOnce(value), workload.RestoreReplacing))
	if err != nil {
		t.Fatal(err)
	}

	key := trust.Operator{Name: "ci", Role: trust.RoleDeploy, Prefixes: []string{"ci-"}}
	if key.MayDeploy("spread.ci-web", value) != nil || key.MayDeploy("spread.ci-web", held) == nil {
		t.Error("the key must be able to deploy the workload, but not its hold")
	}
}

func TestRequiredActionComesLast(t *testing.T) {
	d := clitest.New(t)
	d.Status, d.HasNoEdge = nil, true

	for _, flag := range []string{"--dry-run", "--verbose"} {
		var said clitest.SharedBuffer
		file := strings.NewReader("spread web { image web:1; ingress web.test port=80 }")
		d.Main(client.Environment{Input: file, Output: &said, Errors: &said}, nil, "apply", "-f", "-", flag)
		if !strings.HasSuffix(said.String(), "'listen https :443'\n") {
			t.Errorf("with %s, the command is not last:\n%s", flag, &said)
		}
	}
}
