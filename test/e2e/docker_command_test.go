package e2e

import (
	"archive/tar"
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/differential"
	"colloid.net/test/e2e/debimage"
)

// startRegistry starts a registry that the host's Docker and CLI trust. It returns the command that lets the cluster use it.
func (h dockerHost) startRegistry() (registry *imagetest.Registry, allow string) {
	listener, err := h.cluster.Listen()
	h.check(err)
	registry = imagetest.NewRegistryOn(h.t, listener, h.cluster.Dial)

	const authority = "/etc/ssl/certs/registry.pem"
	h.writeFile("registry.pem", string(registry.CA))
	h.asRoot(fmt.Sprintf(`install -D -m 644 ~admin/registry.pem %s; install -D %[1]s /etc/docker/certs.d/%s/ca.crt
		ln -s /usr/libexec/docker/cli-plugins/docker-compose /usr/bin`, authority, registry.Host))
	return registry, fmt.Sprintf("colloid cluster policy add runnerd 'registry %s { private true; ca %s }'", registry.Host, authority)
}

func TestProceduresAfterAMove(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	// Not parallel: its subtests are, and would wait behind other tests while its host runs.
	h := startDockerHost(t)
	registry, allow := h.startRegistry()
	for name, image := range differential.StoreImages(t) {
		registry.Push(t, name, image)
	}
	h.initCluster()
	h.asAdmin("colloid moved link; " + allow)
	h.admitManyLogins()

	// A user moves each project, and root runs its procedures with the key that it gets from that. Each move edits the cluster file.
	const move = "flock /run/move sudo -H --preserve-env=IMAGE,IMAGES -u admin colloid up --from-docker=$project --accept no-backup"
	moved := differential.Side{
		Environment: []string{"COMPOSE=docker-compose", "IMAGES=" + registry.Host + "/", "MOVE=" + move},
		InNetwork:   h.hosts.AtOperator,
		Login: func(ctx context.Context, line string) *exec.Cmd {
			return h.command(ctx, cmdline.Format("ssh root@host1 %s", line))
		},
	}

	for _, project := range differential.MovedProjects(t) {
		t.Run(project, func(t *testing.T) {
			t.Parallel()
			moved.Compare(t, project)
		})
	}
}

const albumProject = `services:
  db:
    image: %[1]s/db:15
    container_name: album_db
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
  web:
    image: %[1]s/web:release
    stop_signal: SIGKILL
    env_file: ../album.env
    depends_on: {db: {condition: service_healthy}}
    ports: ["${PORT:-8080}:80"]
    deploy: {update_config: {monitor: 1s}}
volumes: {db: {}}
`

// rootsCrontab has the lines of root's crontab from before the move, without their times.
var rootsCrontab = struct{ dump, upgrade, pullAndUpgrade, neighbour string }{
	dump:           "docker exec album_db pg_dumpall >/root/dump.sql",
	upgrade:        "cd ~admin/album && docker compose pull -q && docker compose up -d && docker system prune -af",
	pullAndUpgrade: "cd ~admin/album && docker pull -q $(docker-compose config --images | grep web) && docker-compose down && docker-compose up -d",
	neighbour:      "cd ~admin/blog && docker compose restart && docker exec $(docker ps -qf name=blog) cat /www/index.html",
}

// byCron returns a script that runs a line as cron does.
func byCron(line string) string {
	return cmdline.Format("cd; env -i HOME=/root LOGNAME=root PATH=/usr/bin:/bin sh -c %s", line)
}

// releaseImage returns an image that serves a text.
func releaseImage(t *testing.T, text string) v1.Image {
	page := imagetest.TarWith(t, map[string]string{"www/index.html": text + "\n"}, tar.Header{Name: "www/index.html"})
	image, err := mutate.Config(debimage.Image(t, v1.Config{}, page), v1.Config{Cmd: []string{"/bin/httpd", "-f", "-h", "/www"}})
	if err != nil {
		t.Fatal(err)
	}
	return image
}

func TestRootsCrontabOutlivesAMove(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startDockerHost(t)
	registry, allow := h.startRegistry()
	registry.Push(t, "db:15", debimage.PostgreSQL(t))
	registry.Push(t, "web:release", releaseImage(t, "first"))
	registry.Push(t, "blog:1", releaseImage(t, "neighbour"))

	h.writeFile("album/compose.yaml", fmt.Sprintf(albumProject, registry.Host))
	h.writeFile("album.env", "A=1\n")
	h.writeFile("blog/compose.yaml", fmt.Sprintf("services: {web: {image: %s/blog:1, stop_signal: SIGKILL}}", registry.Host))
	h.asRoot(`cd ~admin/blog; docker compose up -d; cd ../album; docker compose up -d --wait
		docker exec album_db psql -c "CREATE TABLE photos AS SELECT 'taken before' AS name"`)

	h.initCluster()
	h.asAdmin(allow+"; cd album; colloid up --from-docker=album --link-docker --allow-path ~/album.env --accept no-backup", "give root on this host a key for album")
	h.asAdmin(`cd; colloid exec album_db psql -c "INSERT INTO photos VALUES ('taken after')"`)

	dumpsCurrentData := func() {
		t.Helper()
		if dump := h.asRoot(byCron(rootsCrontab.dump)+"; cat /root/dump.sql", "taken before", "taken after"); strings.Contains(dump, "preview") {
			t.Error("the dump is that of the preview")
		}
	}
	upgradesTo := func(line, release string) {
		t.Helper()
		registry.Push(t, "web:release", releaseImage(t, release))
		h.asRoot(byCron(line))
		h.awaitText("curl -sm 5 "+h.Address.String()+":8080", release)
	}

	h.step("Docker's own program fails on the name", func() {
		h.expectAs("root", 1, "cd ~admin/album; docker.distrib compose up -d", "already in use")
		h.asRoot(`docker ps --format '{{.Names}} {{.Label "com.docker.compose.service"}}'`, "album_db db", "blog-web-1 web")
		h.asRoot(`test "$(docker ps -q -f label=com.docker.compose.service=db)" = album_db`)
		h.expectAs("root", 1, "docker ps --format '{{.Names}} {{.Mounts}}'", "blog-web-1", "the list lacks")
		h.asRoot("cd ~admin/album; docker compose up -d; docker ps -a | grep -c album", "album-db unchanged", "\n2")
		h.expectAs("root", 2, "cd ~admin/album; docker compose down -v", "sudo rm -r "+dockerDataRoot+"/volumes/album_db/_data.before-colloid")
		dumpsCurrentData()
	})

	h.step("upgrades, with a prune", func() {
		upgradesTo(rootsCrontab.upgrade, "second")
		h.asRoot("test -z \"$(docker.distrib ps -aqf name=album)\"")
		dumpsCurrentData()
		upgradesTo(rootsCrontab.pullAndUpgrade, "third")
		upgradesTo(rootsCrontab.upgrade, "fourth")
		h.asRoot("cd ~admin/album; docker pull -q "+registry.Host+"/web:release; docker compose up -d", "album-web unchanged")
		h.asRoot("cd ~admin/album; colloid logs --since 1h db >/dev/null", "containers that were replaced")
	})

	h.step("beside a preview, and another context", func() {
		h.asAdmin(`cd album; PORT=8081 colloid -p preview up -d --wait --allow-path ~/album.env
			colloid -p preview exec album_db psql -c "CREATE TABLE preview ()"`)
		h.asRoot(`mkdir -p .config/colloid
			echo '{"current": "far", "contexts": {"far": {"cells": ["root@far.invalid"]}}}' >.config/colloid/contexts.json`)
		dumpsCurrentData()
		upgradesTo(rootsCrontab.upgrade, "fifth")

		h.asRoot("env -i /usr/bin/docker exec album_db true")
		h.expectAs("root", 1, "colloid --context local -p preview stop", "not authorized")
	})

	h.step("Colloid is stopped", func() {
		h.asRoot("systemctl stop colloid.target 'colloid-*'")
		for _, line := range []string{rootsCrontab.dump, rootsCrontab.upgrade, rootsCrontab.pullAndUpgrade, "docker ps", "docker start album_db"} {
			h.expectAs("root", 4, byCron(line), "not running")
		}
		h.asRoot(byCron(rootsCrontab.neighbour), "neighbour")
		h.asRoot(`test -z "$(docker.distrib ps -qf name=album)"; systemctl start colloid.target`)
		h.awaitText(byCron(rootsCrontab.dump)+"; cat /root/dump.sql", "taken after")
	})

	t.Log(h.asRoot(`cd ~admin/blog; TIMEFORMAT=%R; for command in "exec blog-web-1 true" "compose ps" ps; do
		for program in docker.distrib docker; do echo -n "10 x $program $command: "; time for i in $(seq 10); do $program $command >/dev/null; done; done
	done`))

	h.step("Docker is upgraded, and Colloid is removed", func() {
		h.asRoot(`mkdir -p new/DEBIAN new/usr/bin; cp /usr/bin/docker.distrib new/usr/bin/docker; echo >>new/usr/bin/docker
			printf 'Package: docker.io\nVersion: 99\nArchitecture: all\nMaintainer: a\nDescription: a\n' >new/DEBIAN/control
			dpkg-deb -Znone -b new new.deb`)
		h.asRoot("dpkg --unpack new.deb; cmp new/usr/bin/docker /usr/bin/docker.distrib; readlink /usr/bin/docker", "/usr/bin/colloid")
		h.asRoot("colloid volumes detach --no-data " + dockerDataRoot + "/volumes/album_db/_data")
		h.asRoot(`dpkg --remove colloid; cmp new/usr/bin/docker /usr/bin/docker; docker-compose version; ! dpkg-divert --list | grep docker`)
	})
}
