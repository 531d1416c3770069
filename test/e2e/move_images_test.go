package e2e

import (
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
)

// imagesProject has a private image, a pinned digest, an image that Compose builds, and one that was built by hand.
const imagesProject = `x-service: &service {init: true, restart: always, command: sleep 1d, deploy: {update_config: {monitor: 1s}}}
volumes: {data: {}}
services:
  web: {<<: *service, image: "%[1]s/team/web:stable", volumes: ["data:/data"]}
  db: {<<: *service, image: "%[1]s/team/db:1@%[2]s"}
  app: {<<: *service, build: .}
  tool: {<<: *service, image: "%[1]s/team/tool"}
`

// nightlyUpdate is root's, although the user admin moves the project.
var nightlyUpdate = byCron("cd ~admin/shop && docker compose pull && docker compose up -d")

// privateShop is a Docker host whose root has logged in to a registry.
type privateShop struct {
	dockerHost
	registry *imagetest.Registry
	allow    string // the command that lets runnerd reach the registry
}

// preparePrivateShop publishes the first images, and writes the Compose file.
func preparePrivateShop(docker dockerHost, project string) privateShop {
	h := privateShop{dockerHost: docker}
	h.registry, h.allow = h.startRegistry()
	h.publish("team/web:stable", "web1")
	h.writeFile("shop/compose.yaml", fmt.Sprintf(project, h.registry.Host, h.publish("team/db:1", "db1")))
	h.asRoot("echo secret | docker login --username anna --password-stdin " + h.registry.Host)
	return h
}

// publish pushes an image whose file /version has a text, and returns its digest.
func (h privateShop) publish(repository, version string) string {
	h.registry.Wrap(nil)
	defer h.registry.Wrap(passwords("anna", "secret"))

	image := imagetest.Busybox(h.t, runtime.GOARCH, v1.Config{}, imagetest.File{Name: "version", Content: version + "\n"})
	return h.registry.Push(h.t, repository, image).String()
}

// expectVersions waits until web, db, app and tool run some versions.
func (h privateShop) expectVersions(want string) {
	h.t.Helper()
	h.awaitText("cd ~admin/shop; for s in web db app tool; do docker compose exec -T $s cat /version </dev/null; done | xargs", want)
}

func TestMoveKeepsTheCodeAndItsUpdates(t *testing.T) {
	testenv.Full(t)
	onBothStores(t, func(t *testing.T, docker dockerHost) {
		h := preparePrivateShop(docker, imagesProject)
		base := h.registry.Host + "/team/web:stable"

		// The working tree is built once more, but not started. Debian's Buildx is too old for Compose's default way to build.
		h.writeFile("shop/Dockerfile", "FROM "+base+"\nCOPY version ballast /\n")
		h.asRoot(`cd ~admin/shop; export COMPOSE_BAKE=false; docker pull -q ` + base + `
			: >ballast; echo tool1 >version; docker build -q -t ` + h.registry.Host + `/team/tool .
			head -c 12M /dev/urandom >ballast; echo app1 >version; docker compose up -d --quiet-pull
			echo app2 >version; docker compose build -q`)
		h.publish("team/web:stable", "web2")
		h.publish("team/db:1", "db2")
		h.initCluster()
		h.asRoot("mount -t tmpfs -o size=8m tmpfs /tmp") // smaller than the built image

		const move = "cd shop; colloid up --from-docker=shop --link-docker --accept no-backup"
		others := " db1 app1 tool1"
		h.step("the refusals and their advice", func() {
			said := h.expectAs("admin", 2, move, "private true", "--accept no-updates")
			if strings.Contains(said, "team/tool") {
				t.Errorf("an image that was built here is refused:\n%s", said)
			}

			h.expectVersions("web1" + others)
			if h.store.name == containerdStore.name {
				h.asAdmin("cd shop; " + advisedCommand(t, said, "sudo /usr/bin/docker compose up"))
				others = " db1 app2 tool1"
			}

			h.asAdmin(advisedCommand(t, said, "colloid cluster policy add"))
			said = h.expectAs("admin", 2, move, "team/web:stable", "team/db:1", "read-only token")
			t.Log(said)
			h.asAdmin("echo secret | " + strings.Replace(advisedCommand(t, said, "colloid images login"), "NAME", "anna", 1))
		})

		h.step("the move and the nightly update", func() {
			t.Log(h.asAdmin(move, "shop has moved from Docker"))
			h.expectVersions("web1" + others)
			h.asRoot("cd ~admin/shop; docker compose up -d", "shop-web unchanged", "shop-db unchanged", "shop-app unchanged", "shop-tool unchanged")

			t.Log(h.asRoot(nightlyUpdate, "shop-web updated", "shop-db unchanged"))
			h.expectVersions("web2" + others)
		})

		h.step("the login expires", func() {
			h.registry.Wrap(passwords("anna", "new secret"))
			t.Log(h.expectAs("root", 1, nightlyUpdate, "colloid images login "+h.registry.Host))
		})
	})
}

func TestImagesThatTheRegistryDoesNotSupply(t *testing.T) {
	testenv.Full(t)
	needDockerHostWith(t, containerdStore)
	t.Parallel()
	project, _, _ := strings.Cut(imagesProject, "  app:")
	h := preparePrivateShop(startDockerHostWith(t, containerdStore), project)
	h.asRoot("cd ~admin/shop; docker compose up -d --quiet-pull; docker compose exec -T web sh -c 'echo orders >/data/table'")
	h.initCluster()

	const versions = "; for s in web db; do docker compose exec -T $s cat /version; done"
	script := byCron("cd ~admin/shop && docker compose down && docker compose pull && docker compose up -d" + versions)
	second := h.publish("team/web:stable", "web2")

	h.step("a move without updates", func() {
		h.asAdmin(h.allow + "; cd shop; colloid up --from-docker=shop --link-docker --accept no-updates --accept no-backup")
		t.Log(h.asRoot(script, "shop-web keeps its image", "web1", "db1"))
		t.Log(h.asAdmin("colloid status || true", "shop-web gets no updates"))

		h.asAdmin("echo secret | colloid images login --username anna " + h.registry.Host)
		h.asRoot(script, "web2", "db1")
		h.asAdmin("! colloid status | grep 'gets no updates'")
	})

	h.step("a restore after the registry has dropped a digest", func() {
		h.asAdmin(`sudo install -d -o colloid-backup /var/backups/colloid; sudo systemctl restart colloid-backup; cd shop; colloid up --wait
			colloid cluster policy add backup 'destination /var/backups/colloid' 'password "a long random phrase"'`)
		h.awaitText("su admin -c 'colloid backups now'", "saved to")
		h.asAdmin("colloid delete -p shop --volumes --yes")
		h.awaitOn(h.Host, "colloid images prune; ! colloid images ls | grep "+second[:19])

		third := h.publish("team/web:stable", "web3")
		h.registry.Wrap(onPath(second, http.NotFound))

		said := h.asAdmin("! colloid restore shop --yes", "the registry no longer has "+second[:19], third)
		t.Log(said, h.asAdmin("colloid status || true", "--pull always", third))
		h.asAdmin("cd shop; " + advisedCommand(t, said, "colloid up"))
		h.awaitText("cd ~admin/shop; docker compose exec -T web cat /version /data/table | xargs", "web3 orders")
	})
}

// advisedCommand returns the first command between backquotes that begins with a text.
func advisedCommand(t *testing.T, said, beginning string) string {
	t.Helper()
	_, rest, found := strings.Cut(said, "`"+beginning)
	command, _, isClosed := strings.Cut(rest, "`")
	if !found || !isClosed {
		t.Fatalf("no advice to run %s in:\n%s", beginning, said)
	}
	return beginning + command
}
