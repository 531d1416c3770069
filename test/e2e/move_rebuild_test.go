package e2e

import (
	"regexp"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
)

const (
	frontProject = `services:
  web:
    image: localhost/box:1
    container_name: front
    command: httpd -f -h /certs
    stop_signal: SIGKILL
    ports: ["8081:80"]
    volumes: ["./certs:/certs:ro"]
`
	rowsProject = `services:
  app:
    image: localhost/box:1
    command: sleep 9999
    stop_signal: SIGKILL
    volumes: ["./data:/data", "db:/db"]
volumes: {db: {}}
`
)

// The operator's copies are from the day of the move, and the backup is newer.
func TestMovedServerIsRebuiltOnAnEmptyHost(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()

	h := startDockerHost(t)
	image := imagetest.Busybox(t, runtime.GOARCH, v1.Config{})
	in := func(project, script string, texts ...string) string {
		t.Helper()
		return h.asRoot("cd ~admin/"+project+"; "+script, texts...)
	}
	const visit = "curl -fsm 5 localhost:8081/cert"

	h.step("the move, and later changes", func() {
		h.loadImage("localhost/box:1", image)
		h.writeFile("front/compose.yaml", frontProject)
		h.writeFile("front/certs/cert", "expired\n")
		for _, project := range []string{"notes", "wiki"} {
			h.writeFile(project+"/compose.yaml", rowsProject)
			h.writeFile(project+"/data/rows", "old\n")
		}
		h.asRoot(`colloid init localhost --yes; install -d -o colloid-backup /var/backups/colloid; systemctl restart colloid-backup
			colloid cluster policy add backup 'destination /var/backups/colloid' 'password hunter2' 'every 24h' --yes`)
		for _, project := range []string{"front", "notes", "wiki"} {
			in(project, "docker compose up -d; colloid up --wait --from-docker="+project)
		}
		h.shell("ssh root@host1 tar -C / -cf - root/colloid.cluster root/.config/colloid home/admin/front home/admin/notes home/admin/wiki >copies.tar")

		in("front", "echo renewed >certs/cert; docker exec front cat /certs/cert", "renewed")
		for _, project := range []string{"notes", "wiki"} {
			in(project, "docker compose exec -T app sh -c 'echo new >>/data/rows; echo named >/db/rows; sync'")
		}
		h.awaitText("colloid backups now", "saved")
		h.shell("ssh root@host1 tar -C /var/backups -cf - colloid >backup.tar")
	})

	h.step("the rebuild opens no port unasked", func() {
		h.check(h.Replace(t.Context()))
		h = setUpDockerHost(h.hostsFixture, classicStore)
		h.shell("ssh root@host1 tar -C / -xf - <copies.tar; ssh root@host1 tar -C /var/backups -xf - <backup.tar")

		const rebuild = "colloid cluster rebuild localhost --yes"
		h.expectAs("root", 2, rebuild, "port 8081:80 of front-web", "--accept open-ports")
		h.expectAs("root", 2, "colloid restore --all --yes", "port 8081:80 of front-web")
		h.asRoot("! " + visit)
		h.asRoot(rebuild+" --accept open-ports", "the cluster is rebuilt")
		h.awaitText(visit, "renewed")
	})

	h.step("the old copies replace no edit", func() {
		h.awaitText("colloid status || true", "front-web has been restored")
		h.asRoot("colloid moved link")
		h.expectAs("root", 2, "cd ~admin/front; colloid up -d", "/certs/cert", "colloid cp", "--accept discard-edits")
		h.asRoot(visit, "renewed")
	})

	h.step("the runbook brings back the docker command, the edits and the live directories", func() {
		in("front", "colloid cp web:/certs .; colloid up --wait; docker exec front cat /certs/cert", "renewed")
		in("front", "echo newest >certs/cert; docker exec front cat /certs/cert", "newest")
		h.awaitOn(h.Host, "! colloid status | grep 'has been restored'")
		in("wiki", "colloid up --wait; colloid volumes attach --force; docker compose exec -T app sh -c 'echo live >>/data/rows'")
		in("wiki", "xargs <data/rows", "old new live")
	})

	h.step("a project that is not on the list goes back to Docker", func() {
		h.loadImage("localhost/box:1", image)
		h.expectAs("root", 1, "colloid moved rm notes", "LACKS its current data")
		in("notes", `colloid stop; colloid volumes export notes-data-0 notes.tar; colloid delete -p notes
			mkdir export; tar -C export --numeric-owner --xattrs --xattrs-include='*' -xf notes.tar
			mv data data.old; mv export/notes-data data
			docker volume create notes_db; mv -T export/notes-db "$(docker volume inspect -f '{{.Mountpoint}}' notes_db)"
			docker compose up -d; docker compose exec -T app cat /data/rows /db/rows | xargs`, "old new named")
	})
}

// The runbook "Set up a moved server again", for an operator who is not root.
func TestMovedServerIsSetUpAgainWhereverTheKeysAre(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	t.Parallel()

	h := startDockerHost(t)
	h.loadImage("localhost/box:1", imagetest.Busybox(t, runtime.GOARCH, v1.Config{}))
	h.writeFile("shop/compose.yaml", strings.Replace(rowsProject, `"./data:/data"`, `"./data:/data", "./certs:/certs:ro"`, 1))
	h.writeFile("shop/data/rows", "old\n")
	h.writeFile("shop/certs/cert", "expired\n")
	h.asAdmin(`colloid init localhost --yes; sudo install -d -o colloid-backup /var/backups/colloid; sudo systemctl restart colloid-backup
		colloid cluster policy add backup 'destination /var/backups/colloid' 'password hunter2' 'every 24h' --yes`)
	h.asAdmin("cd shop; sudo docker compose up -d; colloid up --wait --from-docker=shop")
	h.shell("ssh root@host1 tar -C /home/admin -cf - colloid.cluster .config/colloid >keys.tar; ssh root@host1 tar -C /home/admin -cf - shop >shop.tar")

	h.asRoot("cd ~admin/shop; echo renewed >certs/cert; docker compose exec -T app sh -c 'echo new >>/data/rows; sync; cat /certs/cert'", "renewed")
	h.awaitText("su - admin -c 'colloid backups now'", "saved")
	h.shell("ssh root@host1 tar -C /var/backups -cf - colloid >backup.tar")

	newHost := func(h dockerHost) dockerHost {
		h.check(h.Replace(h.t.Context()))
		h = setUpDockerHost(h.hostsFixture, classicStore)
		h.shell("ssh admin@host1 tar -xf - <shop.tar; ssh root@host1 tar -C /var/backups -xf - <backup.tar")
		return h
	}

	const runbook = "cd ~admin/shop; colloid cp app:/certs .; colloid up --wait; colloid volumes attach --force"
	expectRootsJobs := func(h dockerHost) {
		h.asRoot(byCron(`cd ~admin/shop; echo newest >certs/cert && docker compose restart && docker compose up -d &&
			docker exec shop-app-1 sh -c 'echo live >>/data/rows; cat /certs/cert' && xargs <data/rows`), "newest", "old new live")
	}

	h.each("on the host", func(h dockerHost) {
		h = newHost(h)
		h.shell("ssh admin@host1 tar -xf - <keys.tar")
		h.asAdmin("colloid cluster rebuild localhost --yes", "the cluster is rebuilt")
		h.t.Log(h.asAdmin("sudo colloid moved link; " + runbook))
		expectRootsJobs(h)
	})

	h.each("on a laptop", func(h dockerHost) {
		h = newHost(h)
		h.shell("tar -xf keys.tar; colloid cluster rebuild root@host1 --packages v1 --yes", "the cluster is rebuilt")
		key := strings.Fields(h.asRoot("colloid moved link; colloid trust operator keygen 2>/dev/null"))
		h.shell("colloid trust add mover " + key[len(key)-1] + " --role admin")

		said := h.asRoot(runbook)
		h.t.Log(said)
		expectRootsJobs(h)

		for _, remedy := range regexp.MustCompile("where you ran init, run `(.*?)`").FindAllStringSubmatch(said, -1) {
			h.shell(remedy[1])
		}
		h.shell("colloid trust rm mover")
		h.asRoot("rm .config/colloid/operator.key")
		expectRootsJobs(h)
	})
}
