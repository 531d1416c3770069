package e2e

import (
	"context"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/chaos"
)

// everyPathProject keeps data in each kind of place. The project's directory is a build context.
const everyPathProject = `x-colloid: {replicate: [/opt/app/data]}
services:
  app:
    image: box:1
    stop_signal: SIGKILL
    command: sleep 100000
    working_dir: /db
    environment: [RELEASE]
    deploy: {update_config: {monitor: 1s}}
    volumes: ["db:/db", "./data:/data", "./.cache:/cache", "/opt/app/data:/absolute"]
  tool: {build: ., profiles: [tools]}
volumes: {db: {}}
`

const (
	dockersVolume = dockerDataRoot + "/volumes/app_db/_data"
	everyPath     = "/srv/app/data /srv/app/.cache /opt/app/data " + dockersVolume
	appIgnores    = `printf 'data\n.cache\nbefore-colloid\n' >.dockerignore`
)

// everyPathHost has everyPathProject in /srv/app.
type everyPathHost struct{ dockerHost }

// startEveryPath runs the project under Docker, on a host that is a cluster.
func startEveryPath(t *testing.T) everyPathHost {
	t.Helper()
	h := everyPathHost{startDockerBoxes(t)}
	h.writeFile("app.yaml", everyPathProject)
	h.asRoot(`install -D -m 644 ~admin/app.yaml /srv/app/compose.yaml; cd /srv/app; echo FROM scratch >Dockerfile
		mkdir -p data/live .cache /opt/app/data; echo certificate >data/cert1.pem; ln -s ../cert1.pem data/live/cert.pem
		docker compose up -d; colloid init localhost`)
	h.add("-1")
	return h
}

func (h everyPathHost) in(script string, texts ...string) string {
	h.t.Helper()
	return h.asRoot("cd /srv/app; "+script, texts...)
}

// add has the service write a record to each of its volumes.
func (h everyPathHost) add(record string) {
	h.t.Helper()
	h.awaitText(`docker exec app-app-1 sh -ec 'for d in /db /data /cache /absolute; do echo " `+record+`;" >>$d/records; done; sync'`, "")
}

// expectCurrent waits until an archive of each path has a new record.
func (h everyPathHost) expectCurrent(record string) {
	h.t.Helper()
	h.add(record)
	h.awaitText("for d in "+everyPath+"; do tar -C $d -c . | tar -xO ./records | grep -q ' "+record+";' || exit; done", "")
}

func TestEveryPathOfAMoveIsCurrent(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startEveryPath(t)
	const move = "colloid up --from-docker=app"

	h.step("the refusals", func() {
		t.Log(h.expectAs("root", 2, "cd /srv/app; "+move+" --force --yes",
			"/srv/app/.dockerignore", "  data\n", "  before-colloid\n", "--accept stale-directory", "--accept no-backup"))
		h.expectAs("root", 2, "cd /srv/app; "+appIgnores+"; "+move+" --link-docker=false", "app_db/_data cannot be live", "not linked")
		h.in(`test -z "$(colloid ps -aq)"; test ! -e before-colloid; docker exec app-app-1 true`)
	})

	h.step("the move waits for the lock, while containers come and go", func() {
		h.in(`install -d -o colloid-backup /var/backups/colloid; systemctl restart colloid-backup
			colloid cluster policy add backup 'destination /var/backups/colloid' 'password "a long random phrase"'`)
		h.awaitText("colloid backups ls", "")
		h.in(`systemd-run -q --unit=churn sh -c 'while sleep 0.5; do docker rm $(docker create box:1 true); done'
			systemd-run -q --unit=locker sh -c 'while sleep 0.2; do flock /run/colloid-directories.lock sleep 0.5; done'`)
		t.Log(h.in(move+"; systemctl stop churn locker", "app has moved from Docker", "./.cache is live", "loses that path", "`host` or `share`",
			`"live/cert.pem"`, "--follow-symlinks", "renaming or removing", "--one-file-system", "sudo rm -r "+dockersVolume+".before-colloid"))

		h.expectCurrent("1")
		h.in("docker run --rm -v app_db:/d box:1 tar -C /d -c records | tar -xO; docker volume inspect app_db", " 1;", dockersVolume)
		h.in("cat /opt/app/data.before-colloid/records; stat -c %a /opt/app/data.before-colloid", " -1;\n700")
		h.in("! grep -e _data -e .cache /etc/colloid-directories.json; grep -c '\"path' /etc/colloid-directories-2.json", "2")
		if said := h.in("docker compose up -d; docker compose restart; colloid volumes attach"); strings.Contains(said, "warning") {
			t.Errorf("the commands warn of a live directory:\n%s", said)
		}
	})

	h.step("the recipes of the plan", func() {
		h.in("colloid volumes attach --follow-symlinks /srv/app/data; cat data/live/cert.pem", "certificate")
		h.in("colloid volumes attach; cat data/live/cert.pem", "certificate")
		h.in("mkdir data.old && find data -mindepth 1 -maxdepth 1 -exec mv -t data.old {} +; mv data.old/* data")
	})

	h.step("Docker cannot change its volume", func() {
		h.in(`systemd-run -q --unit=writer sh -c 'while sleep 0.02; do if true >` + dockersVolume + `/written; then touch /run/written; fi; done'`)
		for _, command := range []string{"run -d -v app_db:/d box:1 sleep 100", "create -v app_db:/d box:1 true", "volume rm app_db"} {
			h.expectAs("root", 2, "docker "+command, "has moved to Colloid")
		}

		h.in(`! docker run --rm -v app_db:/d box:1 rm /d/records || exit; ! docker.distrib volume rm app_db || exit
			for program in docker docker.distrib; do $program system prune --volumes --force; done`, "Read-only file system")
		h.in("systemctl restart docker")
		h.expectCurrent("2")

		for _, unmount := range []string{"umount -l $d", "umount -l $d; umount -l $d"} {
			h.in("d=" + dockersVolume + "; " + unmount)
			h.awaitText("grep ' 2;' "+dockersVolume+"/records", "")
		}

		h.in("colloid volumes attach --follow-symlinks " + dockersVolume + "; findmnt -no OPTIONS " + dockersVolume + " | tail -1 | grep ^ro,")
		h.in("systemctl stop writer; test ! -e /run/written; cat "+dockersVolume+"/records "+dockersVolume+".before-colloid/records", " -1;\n 1;\n 2;\n -1;")
	})

	h.step("a first up", func() {
		h.writeFile("wiki.yaml", `services: {web: {image: "box:1", stop_signal: SIGKILL, command: sleep 100000, volumes: ["./pages:/www"]}}`+"\n")
		h.in(`for name in wiki blog copy; do mkdir -p /srv/$name/pages; cp ~admin/wiki.yaml /srv/$name/compose.yaml; done
			docker save box:1 >/root/box.tar; colloid images load /root/box.tar`)
		h.asRoot("cd /srv/wiki; colloid up -d; colloid exec -T web touch /www/new; ls pages", "./pages is live", "new")
		h.shell(`echo n | ssh -tt root@host1 'cd /srv/blog; colloid up -d'`, "Has the project run under Docker", "deletes the data", "./pages is live")
		h.expectAs("root", 2, "cd /srv/copy; colloid -p wiki up -d", "is live at /srv/wiki/pages")

		h.asRoot(`cd /srv/copy; sed -i 's|./pages|/opt/app/data|' compose.yaml; echo 'x-colloid: {replicate: [/opt/app/data]}' >>compose.yaml`)
		h.expectAs("root", 2, "cd /srv/copy; colloid up -d --start-empty", "is the live directory of volume", "`host`")
	})

	h.step("a path in /var/lib needs its name", func() {
		h.asRoot(`mkdir /srv/store /var/lib/store; cd /srv/store; sed 's|/opt/app/data|/var/lib/store|' ../copy/compose.yaml >compose.yaml
			docker compose up -d; docker compose exec -T web touch /www/old`)
		const move = "cd /srv/store; colloid up --from-docker=store --allow-path /var/lib/store"
		h.expectAs("root", 2, move, "colloid volumes attach /var/lib/store", "--accept stale-directory")
		h.asRoot(move+" --accept stale-directory; colloid status || true", "/var/lib/store on this host is stale")
		h.asRoot(`cd /srv/store; colloid volumes attach /var/lib/store; colloid exec -T web touch /www/new; ls /var/lib/store
			! colloid status | grep stale`, "new\nold")
	})

	h.step("a renamed project is guarded after a boot", func() {
		h.asRoot("mv /srv/wiki /srv/renamed; sync")
		h.check(h.Reboot(t.Context()))
		h.expectCurrent("3")
		h.asRoot("! ls /srv/renamed/pages || journalctl -bu colloid-guard", "Permission denied")
		h.asRoot("cd /srv/renamed; colloid -p wiki volumes attach; ls pages", "new")
	})

	h.step("Docker gets its old files back", func() {
		h.in("colloid volumes detach --no-data " + dockersVolume)
		h.same("Docker's files", h.on(h.Host, "docker.distrib run --rm -v app_db:/d box:1 cat /d/records"), "-1;")
	})
}

func TestEveryCommandThatFillsAServicesVolumeAttaches(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	t.Parallel()
	h := startDockerBoxes(t)
	h.writeFile("wiki.yaml", `services:
  web: {image: "box:1", stop_signal: SIGKILL, command: sleep 100000, volumes: ["./pages:/www"]}
  tool: {image: "box:1", profiles: [tools], depends_on: [web]}
  report: {image: "box:1", profiles: [tools], volumes: ["./reports:/www", "./pages:/pages"]}
  dump: {image: "box:1", profiles: [tools], volumes: ["./dumps:/www"]}
`)
	h.asRoot(`for name in run waited copied; do install -D ~admin/wiki.yaml /srv/$name/compose.yaml; install -D /etc/hostname /srv/$name/pages/old; done
		colloid init localhost; colloid moved link; docker save box:1 >/root/box.tar; colloid images load /root/box.tar`)
	const isLive = "colloid exec -T web touch /www/new; test -e pages/new"

	h.step("run creates the service", func() {
		h.expectAs("root", 2, "cd /srv/run; colloid run --rm tool true", "--accept no-backup")
		h.asRoot(`cd /srv/run; test -z "$(colloid ps -aq)"`)
		h.shell(`echo y | ssh -tt root@host1 'cd /srv/run; colloid run -T --rm tool true'`, "as with --accept no-backup?", "./pages is live")
		h.asRoot("cd /srv/run; " + isLive)
	})

	h.step("run creates a volume for its job", func() {
		h.asRoot("cd /srv/run; mkdir dumps; echo old >dumps/old")
		h.asRoot(`cd /srv/run; test "$(docker compose run --rm dump sh -c 'echo first >/www/new; cat /www/old')" = old`)
		h.awaitText("cat /srv/run/dumps/new", "first")
		h.asRoot("cd /srv/run; echo edited >dumps/old; colloid run --rm dump cat /www/old", "edited")

		// Only the run that creates the volume attaches it.
		h.asRoot("cd /srv/run; mkdir reports; colloid run --rm --attach=false report true; colloid run --rm report true")
	})

	h.step("up is killed while it waits", func() {
		h.asRoot(`cd /srv/waited; sed -i 's/  web: {/&healthcheck: {test: "false", start_period: 1h}, /' compose.yaml
			systemd-run --same-dir --unit=up --setenv=HOME=/root colloid up --wait --attach --timeout 0`)
		h.awaitText("journalctl -u up", "./pages is live")
		h.asRoot("systemctl kill -s KILL up")
		h.awaitText("cd /srv/waited; "+isLive, "")

		// No directory puts this project on the list.
		h.asRoot(`mkdir /srv/plain; cd /srv/plain; sed 's/, volumes: .*]//' ../waited/compose.yaml >compose.yaml
			systemd-run --same-dir --unit=plain --setenv=HOME=/root colloid up --wait --timeout 0`)
		h.awaitText("journalctl -u plain", "docker commands for plain on this host now go to Colloid")
		h.asRoot("systemctl kill -s KILL plain; colloid moved ls", "plain")
	})

	// The service then waits for its data, as it does after an interrupted copy.
	h.step("up has copied nothing", func() {
		h.asRoot("cd /srv/copied; colloid up -d --no-start --attach=false; timeout 5 colloid start || true")
		h.awaitText(`colloid volumes -o json | tr -d ' \n' | grep -Po '"name":"copied.*?"serving":\K\w+'`, "true")
		h.asRoot("cd /srv/copied; colloid up -d; test -e pages/old; " + isLive)
	})
}

func TestArchivesOfAMovedProjectAreCurrentOrFail(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startEveryPath(t)
	h.in(appIgnores + "; colloid up --from-docker=app --accept no-backup")

	absolute, err := chaos.StartArchives(t.Context(), h.Host, "/opt/app/data")
	h.check(err)
	t.Cleanup(absolute.Stop)
	docker, err := chaos.StartDockerArchives(t.Context(), h.Host, "app-app-1", "app_db", "box:1")
	h.check(err)
	t.Cleanup(docker.Stop)

	byVolume := map[string]*chaos.Archives{"app-opt-app-data": absolute, "app-db": docker}
	event := func(name string, run func()) {
		t.Helper()
		h.step(name, func() {
			run()
			since := time.Now()
			for volume, jobs := range byVolume {
				h.wait("the jobs of "+volume, func(context.Context) error { return jobs.WorkedSince(since) })
			}
		})
	}
	records := func(volume, flags string) string {
		return h.on(h.Host, "colloid volumes export app--cache-0 - "+flags+" 2>/dev/null | tar -xO "+volume+"/records")
	}

	event("move", func() {})
	released := time.Now()
	event("update", func() { h.in("RELEASE=2 colloid up --wait") })
	event("rollback", func() {
		began := time.Now()
		h.in("colloid rollback --with-data --yes")
		for volume, jobs := range byVolume {
			jobs.Restored(released, began, records(volume, `--snapshot $(colloid volumes history app--cache-0 | awk '/before restore/ { print $1; exit }')`))
		}
	})

	event("Colloid is stopped", func() {
		h.asRoot("systemctl stop colloid.target 'colloid-*'")
		h.asRoot("! docker run --rm -v app_db:/d box:1 tar -c /d >/dev/null || exit; ! tar -c /opt/app/data >/dev/null || exit; systemctl start colloid.target")
	})
	event("Docker restarts", func() { h.asRoot("systemctl restart docker") })
	event("power cut", h.cutPower)

	for volume, jobs := range byVolume {
		jobs.Stop()
		t.Logf("the jobs of %s have made %v", volume, jobs)
		h.check(jobs.Check(records(volume, "")))
	}
}
