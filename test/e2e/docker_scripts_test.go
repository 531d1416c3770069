package e2e

import (
	"crypto/rand"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/testenv"
)

// scriptedShop has a database that needs more time to stop than its file gives it, and an image that no registry has.
const scriptedShop = `services:
  db:
    image: %[1]s/box:1
    container_name: shop_db
    command: [sh, -c, "rm -f /data/stop*; trap 'touch /data/stopping; sleep 3; touch /data/stopped; exit' TERM; while :; do sleep 0.1; done"]
    stop_grace_period: 1s
    volumes: ["data:/data", "./files:/files"]
    labels: [backup.stop=true]
  web:
    image: %[1]s/web:release
    stop_signal: SIGKILL
    depends_on: [db]
    ports: ["8080:80"]
    labels: [update=nightly]
    deploy: {update_config: {monitor: 1s}}
  app:
    image: app
    command: [sh, -c, "until rm /tmp/exit 2>/dev/null; do sleep 0.1; done; exit 7"]
    stop_signal: SIGKILL
    restart: "no"
    environment: {VERSION: 1.10}
    deploy: {update_config: {monitor: 1s}}
volumes: {data: {}}
`

// See testdata/docker-scripts/lib.
func TestScriptsForDockerGiveTheSameResultAfterAMove(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startDockerHost(t)
	registry, allow := h.startRegistry()
	registry.Push(t, "box:1", releaseImage(t, "box"))
	registry.Push(t, "web:release", releaseImage(t, "first"))

	directory, err := filepath.Abs("testdata/docker-scripts")
	h.check(err)
	h.shell(cmdline.Format("tar -C %s -cf - . | ssh root@host1 'mkdir scripts; tar -C scripts --no-same-owner -xf -'", directory))
	h.writeFile("shop.yaml", fmt.Sprintf(scriptedShop, registry.Host))
	h.writeFile("blog/compose.yaml", fmt.Sprintf("services: {web: {image: %s/box:1, stop_signal: SIGKILL}}", registry.Host))
	h.asRoot(`useradd -m -G docker ci; install -D -m 644 ~admin/shop.yaml /srv/shop/compose.yaml; mkdir /srv/shop/files
		printf 'FROM ` + registry.Host + `/box:1\nRUN true' | docker build -q -t app -
		cd ~admin/blog; docker compose up -d; cd /srv/shop; docker compose up -d`)

	// run returns the output of a script and the containers that run afterwards, and then the script's errors.
	run := func(name string) (result, errors string) {
		stamp := rand.Text()
		if strings.HasPrefix(name, "update") {
			registry.Push(t, "web:release", releaseImage(t, stamp))
		}

		line := fmt.Sprintf("REGISTRY=%s STAMP=%s; . /root/scripts/lib; . /root/scripts/%s; running", registry.Host, stamp, name)
		result, errors, _ = strings.Cut(h.asRoot(byCron(line)+" 2>/root/errors || echo exit $?; echo ERRORS; cat /root/errors"), "ERRORS")
		return result, errors
	}

	paths, _ := filepath.Glob(directory + "/*.sh")
	var replayed, named []string
	underDocker := map[string]string{}
	for _, path := range paths {
		name := filepath.Base(path)
		if strings.HasPrefix(name, "named") {
			named = append(named, "/root/scripts/"+name)
			continue
		}

		result, errors := run(name)
		if !strings.HasSuffix(result, "blog-web-1 shop-app-1 shop-web-1 shop_db\n") || strings.Contains(result, "STALE") {
			t.Errorf("%s fails under Docker:\n%s%s", name, result, errors)
		}
		replayed, underDocker[name] = append(replayed, name), result
	}

	h.asRoot(cmdline.Format(`mkdir -p /etc/cron.d; printf '0 3 * * * root cd /srv/shop && sh %%s\n' %s >/etc/cron.d/scripts
		colloid init localhost`, named))
	const move = "cd /srv/shop; colloid up --from-docker=shop --accept no-backup"
	h.asRoot(allow)
	h.expectAs("root", 2, move, named...)
	h.asRoot(move + " --accept cron")

	for _, name := range replayed {
		if result, errors := run(name); progressLine.ReplaceAllString(result, "") != progressLine.ReplaceAllString(underDocker[name], "") {
			t.Errorf("%s prints\n%s%s\nbut under Docker\n%s", name, result, errors, underDocker[name])
		}
	}

	h.step("an empty volume of Docker satisfies external", func() {
		h.writeFile("more.yaml", "services: {more: {image: app, stop_signal: SIGKILL, volumes: ['spare:/spare']}}\nvolumes: {spare: {external: true}}")
		const up = "cd /srv/shop; cp ~admin/more.yaml compose.override.yaml; docker compose up -d"
		h.expectAs("root", 2, "docker volume create spare; touch /srv/docker/volumes/spare/_data/file; "+up, "spare")
		h.asRoot("rm /srv/docker/volumes/spare/_data/file; "+up, "shop-more created")
	})
}

// progressLine matches the lines in which the CLI or Compose reports what it changes.
var progressLine = regexp.MustCompile(`(?m)^(shop-(db|web|app):? |Going to remove ).*\n`)
