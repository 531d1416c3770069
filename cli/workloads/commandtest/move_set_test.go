package commandtest

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
	"colloid.net/cli/plan"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// fakeServer is like fakeDocker, with a file for each container. It also lists one that vanishes before it is described.
const fakeServer = `#!/bin/sh
cd "${0%/*}/containers"
case "$1 $2" in
"container ls") ls | sed 's/$/||||/'; [ -e ../vanished ] || echo 'gone|gone|running||' ;;
"container inspect") touch ../vanished; echo "[$(cat * | paste -sd,)]" ;;
"info "*) echo {} ;;
"image inspect") exit 1 ;;
"network inspect") echo [] ;;
"ps "* | "diff "*) ;;
"volume ls") rm -f ../vanished ;;
"events "*) cat ../events ;;
"stop "*) echo "$*" >>../log; shift; sed -i 's/"Running":true/"Running":false/' "$@" ;;
"start "*) echo "$*" >>../log; shift; sed -i 's/"Running":false/"Running":true/' "$@" ;;
"update "*) echo "$*" >>../log; policy=$3; shift 3; sed -i "s/\"RestartPolicy\":{[^}]*}/\"RestartPolicy\":{\"Name\":\"$policy\"}/" "$@" ;;
*) echo "$*" >>../log ;;
esac
`

type object = map[string]any

// dockerServer has a proxy, and the projects shop and blog, which share the networks front and back with it. notes shares none.
type dockerServer struct{ *dockerShop }

func newDockerServer(t *testing.T) dockerServer {
	d := dockerServer{newDockerShop(t)}
	d.write("docker", fakeServer)
	d.project("proxy", "ports: [80:80]", func(c object) {
		c["HostConfig"].(object)["PortBindings"] = object{"80/tcp": []object{{"HostPort": "80"}}}
		c["NetworkSettings"].(object)["Ports"] = object{"80/tcp": []object{{"HostIp": "0.0.0.0", "HostPort": "80"}, {"HostIp": "::", "HostPort": "80"}}}
	}, "front", "back")
	d.project("shop", "", nil, "front")
	d.project("blog", "", nil, "back")
	d.project("notes", "", nil, "other")
	return d
}

// project adds a project whose one service has some more keys. change, unless it is nil, edits the service's container.
func (d dockerServer) project(name, keys string, change func(object), networks ...string) {
	directory := filepath.Join(d.directory, name)
	for _, path := range []string{directory, filepath.Join(d.directory, "containers")} {
		if err := os.MkdirAll(path, 0o700); err != nil {
			d.t.Fatal(err)
		}
	}

	d.write(name+"/compose.yaml", fmt.Sprintf("services: {web: {image: web:1, networks: [%s], %s}}\nnetworks: {%s: {external: true}}",
		strings.Join(networks, ", "), keys, strings.Join(networks, ": {external: true}, ")))

	joined := object{}
	for _, network := range networks {
		joined[network] = object{}
	}

	const label = "com.docker.compose."
	c := object{
		"Id": name, "Name": "/" + name + "-web-1", "State": object{"Running": true, "StartedAt": "1"},
		"HostConfig": object{"RestartPolicy": object{"Name": "always"}}, "NetworkSettings": object{"Networks": joined},
		"Config": object{"Labels": object{
			label + "oneoff": "False", label + "project": name, label + "service": "web",
			label + "project.working_dir": directory, label + "project.config_files": directory + "/compose.yaml",
		}},
	}
	if change != nil {
		change(c)
	}

	text, _ := json.Marshal(c)
	d.write("containers/"+name, string(text)+"\n")
}

func labelsOf(c object) object { return c["Config"].(object)["Labels"].(object) }

func (d dockerServer) in(project string, arguments ...string) clitest.Result {
	return d.RunWith("", d.variables, append([]string{"-f", filepath.Join(d.directory, project, "compose.yaml")}, arguments...)...)
}

// holdAgain leaves a released workload as a power cut before its release would.
func (d dockerServer) holdAgain(key string) {
	spec := d.Held(key)
	held, err := workload.Encode(plan.Move{ID: spec.RestoreID, Run: 1}.Hold(spec, workload.RestoreDone))
	if err != nil {
		d.t.Fatal(err)
	}

	d.Drop(key)
	d.HoldValue(key, held)
}

const wholeServer = "--from-docker=shop,blog,proxy"

var stopsServer = []string{"stop proxy", "stop shop blog", "update --restart no shop proxy blog"}

func replaces(projects ...string) (commands []string) {
	for _, name := range projects {
		commands = append(commands, "commit "+name, "import", "rm "+name, "create --name="+name+"-web-1")
	}
	return commands
}

func TestProjectsThatShareNetworksMoveTogether(t *testing.T) {
	d := newDockerServer(t)
	d.project("old", "", func(c object) { c["State"], c["HostConfig"] = object{}, object{} }, "front")
	d.project("watch", "", func(c object) { c["Mounts"] = []object{{"Type": "bind", "Source": d.directory + "/socket"}} }, "other")

	d.in("shop", "up", "-d", "--yes").ExpectError(t, exit.Failed, "--from-docker=shop,proxy,blog", "blog/compose.yaml", "watch-web-1 has Docker's socket")
	d.in("shop", "up", "--from-docker=shop", "--force").ExpectError(t, exit.Usage, "--from-docker=shop,proxy,blog")
	d.in("shop", "up", wholeServer+",notes").ExpectError(t, exit.Usage, "but the move has shop, proxy and blog")
	d.expectChanges()

	d.in("shop", "up", wholeServer).ExpectError(t, exit.OK, "shop has moved", "blog has moved", "proxy has moved")
	d.expectChanges(slices.Concat(stopsServer, replaces("blog", "proxy", "shop"))...)
	if shop, proxy := d.Held("spread.shop-web"), d.Held("spread.proxy-web"); shop.RestoreID != proxy.RestoreID || !proxy.Direct {
		t.Errorf("the IDs are %d and %d, and the proxy is direct: %t", shop.RestoreID, proxy.RestoreID, proxy.Direct)
	}

	d.in("shop", "up", wholeServer).Expect(t, exit.OK, "shop-web unchanged\n")
	d.expectChanges()
}

func TestProxyGoesBehindTheEdgeOfAnotherMember(t *testing.T) {
	d := newDockerServer(t)
	d.project("blog", "x-colloid: {ingress: blog.test port=80}", nil, "back")
	d.in("proxy", "up", wholeServer).ExpectError(t, exit.OK)
	if d.Held("spread.proxy-web").Direct {
		t.Error("the proxy is direct")
	}
}

// The edge and the keys need the cluster file and the root key, which this machine lacks.
func TestMoveIsUnfinishedUntilItsLastChangeToTheHost(t *testing.T) {
	d := newDockerServer(t)
	d.States["spread.notes-web"] = api.WorkloadFailed
	d.in("notes", "up", "--from-docker=notes").ExpectError(t, exit.NeedsOperator, "is not ready")
	d.expectChanges("stop notes", "update --restart no notes")
	delete(d.States, "spread.notes-web")

	// A plan that turns the edge on would need the ports 80 and 443 of this machine.
	path := filepath.Join(d.directory, "move.json")
	var entries map[string]map[string]json.RawMessage
	text, _ := os.ReadFile(path)
	if err := json.Unmarshal(text, &entries); err != nil {
		t.Fatal(err)
	}
	entries["notes"]["needs_edge"] = []byte("true")
	text, _ = json.Marshal(entries)
	d.write("move.json", string(text))

	d.Locked(func() { d.HasNoEdge = true })
	d.in("notes", "up", "-d").ExpectError(t, exit.Failed, "the edge did not start", "policy add edged", "repeat the command")
	d.expectChanges(replaces("notes")...)

	d.Locked(func() { d.HasNoEdge = false })
	d.in("notes", "up", "-d").ExpectError(t, exit.OK, "notes has moved from Docker")
	if _, err := os.Stat(path); err == nil {
		t.Error("the journal is left")
	}
}

func TestOtherMembersGetNoVariablesAndNoForce(t *testing.T) {
	d := newDockerServer(t)
	t.Setenv("MODE", "live")
	d.project("blog", "environment: {MODE: $MODE}, profiles: [extra]", func(c object) { c["Config"].(object)["Env"] = []string{"MODE=live"} }, "back")
	d.in("shop", "up", wholeServer, "--force").ExpectError(t, exit.Usage, "blog: web would get other settings", "blog/.env")

	d.write("blog/.env", "MODE=live\n")
	d.in("shop", "up", wholeServer).ExpectError(t, exit.OK, "blog has moved")
}

func TestLabelsSelectNoFileOutsideTheProject(t *testing.T) {
	d := newDockerServer(t)
	secret := filepath.Join(t.TempDir(), "secret.env")
	if err := os.WriteFile(secret, []byte("KEY=value\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	d.project("blog", "", func(c object) { labelsOf(c)["com.docker.compose.project.environment_file"] = secret }, "back")
	d.in("shop", "up", wholeServer).ExpectError(t, exit.Usage, "blog cannot move", "--allow-path "+secret)
	d.in("shop", "up", wholeServer, "--dry-run", "--allow-path", secret).ExpectError(t, exit.OK, "blog/compose.yaml, "+secret)
}

func TestNeighbourThatCannotMoveStopsWithTheSet(t *testing.T) {
	d := newDockerServer(t)
	if err := os.Remove(filepath.Join(d.directory, "proxy/compose.yaml")); err != nil {
		t.Fatal(err)
	}

	const move, stop = "--from-docker=shop,blog", "--accept=stop-proxy"
	d.in("shop", "up", move, "--force", "--yes").ExpectError(t, exit.Usage, "proxy cannot move", "network disconnect front proxy-web-1", "--accept stop=proxy")

	d.project("blog", "labels: [traefik.enable=true]", nil, "back")
	d.in("shop", "up", move, stop).ExpectError(t, exit.Usage, "blog: web would have no URL")
	d.project("blog", "", nil, "back")

	d.write("events", "shop-web-run-1")
	d.in("shop", "up", move, stop).ExpectError(t, exit.Failed, "Docker has them as before")
	stops := []string{"stop proxy", "stop shop blog", "update --restart no shop proxy blog"}
	d.expectChanges(append(stops, "update --restart always shop", "update --restart always proxy", "update --restart always blog",
		"start shop blog", "start proxy")...)

	d.write("events", "")
	d.in("shop", "up", move, stop).ExpectError(t, exit.OK)
	d.expectChanges(append(stops, replaces("blog", "shop")...)...)
}

// After a kill, the containers are stopped for good, and only the journal shows that they belong together.
func TestInterruptedSetIsFoundAndAbandonedAsAWhole(t *testing.T) {
	d := newDockerServer(t)
	failing := strings.Replace(fakeServer, "case ", `case "$*" in start* | "update --restart always"*) exit 1 ;; esac; case `, 1)
	d.write("docker", failing)
	d.write("events", "shop-web-run-1")
	d.in("shop", "up", wholeServer).ExpectError(t, exit.Failed, "MAY BE DOWN")
	d.expectChanges(stopsServer...)

	d.write("docker", fakeServer)
	d.in("blog", "up", "--from-docker=blog").ExpectError(t, exit.Usage, "--from-docker=blog,proxy,shop", "is unfinished")

	d.variables["HOME"] = t.TempDir() // another account
	d.RunWith("", d.variables, "moved", "abandon", "blog").Expect(t, exit.OK, "blog is left to Docker\nproxy is left to Docker\nshop is left to Docker\n")
	d.expectChanges("update --restart always blog", "update --restart always proxy", "update --restart always shop", "start blog shop", "start proxy")
	if keys := d.WorkloadKeys(); len(keys) > 0 {
		t.Errorf("%q are left", keys)
	}
}

func TestOneReleaseIsTheTurningPointOfTheWholeSet(t *testing.T) {
	d := newDockerServer(t)
	keys := []string{"spread.shop-web", "spread.blog-web", "spread.proxy-web"}
	for _, key := range keys {
		d.States[key] = api.WorkloadFailed
	}
	d.in("shop", "up", wholeServer).ExpectError(t, exit.NeedsOperator, "shop has moved, but is not ready", "blog has moved, but is not ready")
	d.expectChanges(stopsServer...)

	d.holdAgain(keys[0])
	d.holdAgain(keys[2])
	d.RunWith("", d.variables, "moved", "abandon", "shop").ExpectError(t, exit.Failed, "already started")

	// The broken project does not keep the others from finishing.
	delete(d.States, keys[0])
	delete(d.States, keys[2])
	d.in("shop", "up", "-d").ExpectError(t, exit.NeedsOperator, "shop has moved from Docker", "proxy has moved from Docker", "blog has moved, but")
	d.expectChanges(replaces("proxy", "shop")...)
	d.in("shop", "up", "-d").ExpectError(t, exit.OK)

	delete(d.States, keys[1])
	d.in("shop", "up", wholeServer).ExpectError(t, exit.OK, "blog has moved from Docker")
	d.expectChanges(replaces("blog")...)
	if _, err := os.Stat(filepath.Join(d.directory, "move.json")); err == nil {
		t.Error("the journal is left")
	}
}

// writerFunc calls a function for each write.
type writerFunc func(text string)

func (w writerFunc) Write(p []byte) (int, error) {
	w(string(p))
	return len(p), nil
}

func TestSecondMoveWaitsAndLooksAgain(t *testing.T) {
	d := newDockerServer(t)
	first := &client.App{Variable: func(name string) string { return d.variables[name] }}
	keeper, _, err := hostsetup.LockMoves(t.Context(), first)
	if err != nil {
		t.Fatal(err)
	}

	var said strings.Builder
	waits := writerFunc(func(text string) {
		said.WriteString(text)
		if strings.Contains(text, "waiting for another command") {
			d.expectChanges()
			d.project("blog", "", nil, "other")
			keeper.Close()
		}
	})

	environment := client.Environment{Input: strings.NewReader(""), Output: writerFunc(func(string) {}), Errors: waits}
	if d.Main(environment, d.variables, "-f", filepath.Join(d.directory, "shop/compose.yaml"), "up", "--from-docker=shop,proxy") != exit.OK {
		t.Error(said.String())
	}
}

// Format 2 has kept a journal for each project among the records of the account.
func TestMoveOfAnEarlierVersionIsAbandonedOrFinished(t *testing.T) {
	for _, isReleased := range []bool{false, true} {
		d := newDockerShop(t)
		d.States["spread.shop-web"] = api.WorkloadFailed
		d.run("up", "--from-docker=shop").ExpectError(t, exit.NeedsOperator)
		d.expectChanges(stopsShop...)
		delete(d.States, "spread.shop-web")

		records, _ := filepath.Glob(filepath.Join(d.variables["HOME"], ".config/colloid/*/*/*.json"))
		if len(records) == 0 || os.Remove(filepath.Join(d.directory, "move.json")) != nil {
			t.Fatalf("the account has the records %q", records)
		}

		journal := fmt.Sprintf(`{"project":"shop","directory":%q,"id":%d,"groups":null,"released":%t,"placeholders":["shop-db-1","shop-web-1"],"containers":[
			{"id":"db","name":"shop-db-1","depth":0,"ran":true,"restart":{"Name":"always","MaximumRetryCount":0},"started_at":"1"},
			{"id":"web","name":"shop-web-1","depth":1,"ran":true,"restart":{"Name":"always","MaximumRetryCount":0},"started_at":"1"}]}`,
			d.directory, d.Held("spread.shop-web").RestoreID, isReleased)
		path := filepath.Join(filepath.Dir(records[0]), fmt.Sprintf("%x.json", sha256.Sum256([]byte("move shop"))))
		if err := os.WriteFile(path, []byte(journal), 0o600); err != nil {
			t.Fatal(err)
		}

		if isReleased {
			d.run("up").ExpectError(t, exit.OK, "shop has moved from Docker")
			d.expectChanges(replacesShop...)
		} else {
			dockerServer{d}.holdAgain("spread.shop-db")
			dockerServer{d}.holdAgain("spread.shop-web")
			d.RunWith("", d.variables, "moved", "abandon", "shop").ExpectError(t, exit.OK)
			d.expectChanges("update --restart always db", "update --restart always web", "start db", "start web")
		}

		if _, err := os.Stat(path); err == nil {
			t.Error("the earlier journal is left")
		}
	}
}
