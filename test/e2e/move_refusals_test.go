package e2e

import (
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

// boxService serves /www until it is stopped.
const boxService = `image: "box:1", stop_signal: SIGKILL, command: httpd -f -h /www`

func startDockerBoxes(t *testing.T) dockerHost {
	t.Helper()
	h := startDockerHost(t)
	h.loadImage("box:1", debimage.Image(t, v1.Config{WorkingDir: "/www"}))
	return h
}

func TestHostileFileCannotTouchAnotherDockerProject(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Security)
	needDockerHost(t)
	t.Parallel()
	h := startDockerBoxes(t)
	h.initCluster()

	// One victim runs, and the other has only its volume.
	for _, victim := range []string{"bank", "vault"} {
		h.writeFile(victim+"/compose.yaml", "services: {db: {"+boxService+", volumes: [data:/www]}}\nvolumes: {data: {}}")
		h.asAdmin("cd " + victim + "; sudo docker compose up -d; sudo docker compose exec -T db sh -c 'echo secret >/www/key'")
	}
	h.asAdmin("cd vault; sudo docker compose down")
	const state = "docker ps -a --format '{{.ID}} {{.Names}} {{.State}}'; docker volume ls; cat /etc/colloid/runnerd.policy"
	before := h.asRoot(state)

	// The attacker's own project is in Docker too, so that each of its files leads to a move.
	h.writeFile("evil/compose.yaml", "services: {app: {"+boxService+"}}")
	h.asAdmin("cd evil; sudo docker compose up -d; ln -s " + dockerDataRoot + "/volumes/vault_data/_data link")

	const data = dockerDataRoot + "/volumes/vault_data/_data"
	mounting := func(source, rest string) string {
		return "services: {app: {" + boxService + ", volumes: [\"" + source + ":/loot\"]}}\n" + rest
	}
	for _, attack := range [][2]string{
		{"name: bank\nservices: {db: {" + boxService + ", volumes: [data:/www]}}\nvolumes: {data: {}}", "this project is bank"},
		{mounting("loot", "volumes: {loot: {name: vault_data, external: true}}"), "--allow-path " + data},
		{mounting("loot", "volumes: {loot: {name: bank_data}}"), "nothing shows that Docker's volume bank_data belongs"},
		{mounting(data, "x-colloid: {replicate: ["+data+"]}"), "--allow-path " + data},
		{mounting("../../.."+data, "x-colloid: {replicate: [../../.."+data+"]}"), "--allow-path " + data},
		{mounting("./link", "x-colloid: {replicate: [./link]}"), "link"},
		{mounting(data, "x-colloid: {host: {host1: ["+data+"]}}"), "host policy"},
		{"services: {app: {" + boxService + "}, twin: {" + boxService + ", container_name: bank-db-1}}", "belongs to a container outside"},
	} {
		h.writeFile("evil/compose.yaml", attack[0])
		h.expectAs("admin", 2, "cd evil; colloid up --from-docker=evil --force --yes", attack[1])
	}

	// Even the victim's name on the command line is not enough.
	h.writeFile("evil/compose.yaml", "name: bank\nservices: {db: {"+boxService+", volumes: [data:/www]}}\nvolumes: {data: {}}")
	h.expectAs("admin", 2, "cd evil; colloid up --from-docker=bank --force", "was started in /home/admin/bank")

	h.asRoot("docker rm -f evil-app-1")
	h.same("Docker and host policy", h.asRoot(state), before)
	h.asAdmin("! colloid volumes | grep -e evil -e bank -e vault; ! colloid moved | grep -e evil -e bank")
}

const blogProject = `services:
  web:
    ` + "<<: {" + boxService + "}" + `
    networks: [default, proxy]
    volumes:
      - pages:/www
    x-colloid: {ingress: blog.test port=80 tls=local}
networks: {proxy: {external: true}}
volumes: {pages: {}}
`

// Each refusal comes last in the output, and leaves the site running. Once all are resolved, the edge takes the proxy's place.
// The anonymous volume moves, although the file does not declare it.
func TestMoveRefusesWhatWouldBreak(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	t.Parallel()
	h := startDockerBoxes(t)
	h.writeFile("blog/compose.yaml", blogProject)
	h.writeFile("blog/extra.yaml", "services: {web: {volumes: [/cache]}, tool: {"+boxService+"}}")
	h.asAdmin(`cd blog; sudo docker network create proxy; sudo docker compose -f compose.yaml -f extra.yaml up -d
		sudo docker exec blog-web-1 sh -c 'echo post >/www/index.html; echo kept >/cache/file'
		sudo docker run -d --name proxy --network proxy -p 80:80 box:1 httpd -f
		sudo docker create --name backup -v blog_pages:/pages box:1 true`)

	h.shell("colloid init --dry-run admin@host1", "has Docker's data", "from-docker.md")
	h.initCluster()

	const move = "cd blog; colloid up --link-docker=false --from-docker=blog --accept stale-directory"
	refuses := func(texts ...string) {
		t.Helper()
		said := h.expectAs("admin", 2, move, texts...)
		if !strings.HasSuffix(said, "cannot move blog from Docker, so nothing was changed\n") {
			t.Errorf("the refusal is not last:\n%s", said)
		}
		h.asRoot("docker exec blog-web-1 true")
	}

	refuses("the service tool, which the Compose files lack", "the container backup also uses",
		"the container proxy shares the network proxy", "docker network disconnect proxy proxy", "--accept stop=proxy")
	h.asRoot("docker rm -f blog-tool-1 backup; docker network disconnect proxy proxy")
	refuses("need port 80")

	h.asRoot("docker rm -f proxy; systemctl stop docker.socket docker")
	h.expectAs("admin", 1, "cd blog; colloid up -d", dockerDataRoot+" may have data of blog", "--start-empty")
	h.asRoot("systemctl start docker")

	h.asAdmin(move, "turn on the edge", "https://blog.test")
	h.asAdmin("curl -sk --resolve blog.test:443:127.0.0.1 https://blog.test; cd blog; colloid exec -T web cat /cache/file", "post", "kept")

	// After `docker compose down`, only a volume is left.
	h.writeFile("wiki/compose.yaml", "services: {web: {"+boxService+", volumes: [pages:/www]}}\nvolumes: {pages: {}}")
	h.asAdmin("cd wiki; sudo docker compose up -d; sudo docker exec wiki-web-1 sh -c 'echo article >/www/page'; sudo docker compose down")
	h.expectAs("admin", 1, "cd wiki; colloid up -d --accept no-backup", "copied from Docker's volume wiki_pages", "--start-empty")
	h.shell(`echo y | ssh -tt admin@host1 'cd wiki; colloid up --link-docker=false --accept stale-directory'`, "Move wiki from Docker?", "scripts that call docker")
	h.asAdmin("cd wiki; colloid exec -T web cat /www/page", "article")
	h.expectAs("admin", 1, "cd wiki; sudo docker compose up -d", "is already in use")

	// Docker's old volume no longer counts.
	h.asAdmin("cd wiki; colloid delete -p wiki --volumes; colloid up -d; ! colloid exec -T web cat /www/page")
}

// The file alone does not show what a container does, or who calls it.
func TestMoveKeepsWhatOnlyTheHostShows(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startDockerBoxes(t)

	// This person is in the group docker, and would have to type a password for sudo.
	h.asRoot("useradd -m -s /bin/sh -G docker ben; useradd -G docker carla")
	const sudo = "SUDO_USER=ben colloid "
	h.asRoot(sudo + "init localhost")

	project := func(name, service, setup string) {
		h.writeFile(name+".yaml", "services: {app: {image: \"box:1\", init: true, "+service+"}}")
		h.asRoot("install -D -m 644 ~admin/" + name + ".yaml /srv/" + name + "/compose.yaml; cd /srv/" + name + "; " + setup)
	}
	move := func(name string) string {
		return "cd /srv/" + name + "; " + sudo + "up --link-docker --accept no-backup --from-docker=" + name
	}

	h.step("a file that is written at the stop", func() {
		project("queue", `command: [sh, -c, "trap 'echo jobs >/data/dump; exit' TERM; sleep 9999 & wait"]`,
			`echo 'services: {app: {volumes: [/data]}}' >image.yaml; docker compose -f compose.yaml -f image.yaml up -d`)
		h.asRoot(move("queue"), "queue has moved from Docker")
		h.asRoot("colloid exec queue-app-1 cat /data/dump", "jobs")
	})

	h.step("a low port in the host's network", func() {
		project("dns", `network_mode: host, command: httpd -f -p 81 -h /etc`, "docker compose up -d")
		h.awaitText("curl -s 127.0.0.1:81/passwd", "root")
		h.expectAs("root", 2, move("dns"), "listens on port 81")
	})

	h.step("a variable from the shell, and a server of the host", func() {
		connect := "nc " + h.Address.String() + " 22"
		project("mail", `environment: [MODE], command: [sh, -c, "sleep 9999 | `+connect+`"]`, "MODE=production docker compose up -d")
		h.awaitText("docker logs mail-app-1", "SSH")
		h.expectAs("root", 2, move("mail"), "other settings than it has under Docker: MODE")

		h.asRoot("export MODE=production; "+move("mail"), "allow_host_port 22", "give ben a key for mail", "for carla of the group docker")
		h.awaitText("docker logs mail-app-1", "SSH")
	})

	h.step("only a directory is left", func() {
		project("notes", `command: sleep 9999, volumes: ["./data:/data"]`, "mkdir data; echo old >data/note; docker compose up -d; docker compose down")
		h.asRoot(move("notes"), "notes has moved from Docker")
		h.asRoot("docker exec notes-app-1 sh -c 'echo new >>/data/note'")
		h.asRoot(`su - ben -c 'cd /srv/notes; docker ps; docker compose restart; docker exec notes-app-1 cat /data/note'`, "mail-app-1", "old\nnew")
	})
}
