package e2e

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/test/chaos"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// inboxProject reads its settings at each start, logs the files that appear in its inbox, and writes to SQLite all the time.
const inboxProject = `services:
  app:
    image: localhost/notes:1
    stop_signal: SIGKILL
    restart: unless-stopped
    volumes: ["./data:/data", "./motd:/motd:ro"]
    deploy: {update_config: {monitor: 1s}}
    command:
      - sh
      - -c
      - |
        echo "started with $$(cat /data/settings) and $$(cat /motd)"
        inotifywait -qm -e close_write /data/inbox &
        while sqlite3 -cmd '.timeout 5000' /data/db 'create table if not exists t (n); insert into t values (1)'; do sleep 0.1; done
`

const notesFiles = `mkdir -p data/inbox; echo first >data/settings; echo hello >motd; chown 999:999 data/settings; chmod 600 data/settings
	ln -s /etc/shadow data/link`

func notesImage(t *testing.T) v1.Image {
	return debimage.Image(t, v1.Config{}, debimage.Layer(t, "/usr/bin/sqlite3", "/usr/bin/inotifywait"))
}

// refusesRoot succeeds if the directory data is guarded.
const refusesRoot = "ls data 2>&1 | grep 'Permission denied'"

// keepMount starts a process that keeps the present mount of the directory data, as a backup container does.
const keepMount = `systemd-run -q --unit=keeper --service-type=notify -p NotifyAccess=all unshare --mount sh -c 'systemd-notify --ready; sleep 1000'
	nsenter --mount --target $(systemctl show -P MainPID keeper) ls -l $PWD/data`

// keptMountFails succeeds if that process cannot list the directory. An incremental backup opens no file that looks unchanged.
const keptMountFails = `nsenter --mount --target $(systemctl show -P MainPID keeper) ls $PWD/data 2>&1 | grep 'Input/output error'
	systemctl stop keeper`

func TestLiveDirectoryWorksAsUnderDocker(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startDockerHost(t)
	h.loadImage("localhost/notes:1", notesImage(t))
	h.check(os.WriteFile(h.laptop.path("tools.tar"), debimage.Layer(t, "/usr/bin/sqlite3", "/usr/bin/rsync"), 0o644))
	h.shell("ssh root@host1 tar -C / --skip-old-files --keep-directory-symlink -xf - <tools.tar")

	h.writeFile("notes/compose.yaml", inboxProject)
	in := func(script string, texts ...string) string {
		t.Helper()
		return h.asRoot("cd ~admin/notes; "+script, texts...)
	}
	await := func(script, text string) {
		t.Helper()
		h.awaitText("cd ~admin/notes; "+script, text)
	}

	h.step("the move attaches the directory", func() {
		in(notesFiles + "; docker compose up -d")
		h.initCluster()
		h.asAdmin("cd notes; colloid up --from-docker=notes --link-docker --accept no-backup", "mount the volume on /home/admin/notes/data", "./data is live")
		in("cat before-colloid/data/settings before-colloid/.gitignore; stat -c %u:%a data/settings", "first\n*\n999:600")
		in("! cat data/link; readlink data/link", "Too many levels", "/etc/shadow")

		if said := in("docker compose up -d; docker compose stop; docker compose start"); strings.Contains(said, "warning") {
			t.Errorf("the commands warn of a live directory:\n%s", said)
		}
	})

	h.step("habits", func() {
		in("sed -i s/first/second/ data/settings; docker compose restart")
		await("docker compose logs", "started with second")
		await("echo scan >data/inbox/scan.pdf; docker compose logs", "CLOSE_WRITE,CLOSE scan.pdf")
		in(`sqlite3 -cmd '.timeout 5000' data/db '.backup /root/copy.db'; sqlite3 /root/copy.db 'pragma integrity_check; select count(*) > 0 from t'`, "ok\n1")

		in(`docker compose stop; tar -cf /root/data.tar data; rsync -a --delete data/ /root/mirror
			export RESTIC_PASSWORD=secret RESTIC_REPOSITORY=/root/restic; restic -q init; restic -q backup data; restic dump latest data/inbox/scan.pdf
			diff -r --no-dereference data /root/mirror; docker compose start`, "scan")

		in(`echo third >data/settings; docker compose down; rm -r data/*; tar -xf /root/data.tar; docker compose up -d
			docker compose exec -T app stat -c %u:%a /data/settings`, "999:600")
		await("docker compose logs", "started with second")
	})

	h.step("a changed copy", func() {
		h.asAdmin("cd notes; echo goodbye | sudo tee motd; colloid restart")
		await("docker compose logs", "and goodbye")
		h.asAdmin("cd notes; colloid up -d", "release 2")
	})

	h.step("a shell is inside during a rollback", func() {
		in(`echo later >data/later; systemd-run -q --working-directory=$PWD/data sleep 1000
			systemd-run -q --working-directory=/var/lib/colloid/mountd/groups/notes-data-0/live sleep 1000`)
		in(keepMount)
		h.asAdmin("cd notes; colloid rollback --with-data --yes", "notes restored")
		await("cat data/settings; test ! -e data/later", "second")
		in(keptMountFails)
	})

	h.step("no other daemon sees a directory", func() {
		in(`for top in /opt /srv /home/admin /mnt /data; do install -D -m 644 /dev/null $top/project/data/secret; done
			for unit in /usr/lib/systemd/system/colloid-*.service; do
				case $unit in *-runnerd.* | *-mountd.* | *-guard.* | *-edits.* | *-cron-wait.* | *-update.*) continue ;; esac
				grep -E '^(RootDirectory|MountAPIVFS|Bind|ProtectHome|TemporaryFileSystem)' $unit >/run/settings
				printf '[Service]\nType=oneshot\nBindReadOnlyPaths=/usr/bin /usr/lib -/usr/lib64 -/lib -/lib64\n%s\n%s\n' "$(cat /run/settings)" \
					'ExecStart=/usr/bin/sh -c "! ls /*/project/data /home/*/project/data /home/*/notes/data 2>&1 | grep -v cannot"' >/run/systemd/system/probe.service
				systemctl daemon-reload; systemctl start probe || { echo $unit; journalctl -n 5 -u probe; exit 1; }
			done
			test ! -e /proc/$(systemctl show -P MainPID colloid-meshd)/root/srv/project`)
	})

	h.step("meshd follows resolv.conf to a directory that is new", func() {
		in(`mkdir /run/resolver; echo nameserver 192.0.2.1 >/run/resolver/resolv.conf
			cd /proc/$(systemctl show -P MainPID colloid-meshd)/root; cat run/resolver/resolv.conf var/run/resolver/resolv.conf`)
	})

	h.step("refusals", func() {
		h.expectAs("admin", 2, "cd notes; colloid -p other up -d", "is the live directory of volume notes-data", "--data-from")
		h.asAdmin("cd notes; colloid -p other up -d --data-from notes; colloid delete -p other --volumes")
		h.expectAs("admin", 1, "cd notes; colloid volumes detach", "colloid stop")
		h.expectAs("admin", 1, "colloid moved rm notes", "colloid volumes detach")
		h.expectAs("root", 1, "dpkg --remove colloid", "/home/admin/notes/data", "colloid volumes detach")
		h.expectAs("admin", 2, "cd notes; sed 's|^    stop_signal.*|    env_file: data/settings.env|' compose.yaml >needy.yaml\n"+
			"sudo touch data/settings.env; colloid -f needy.yaml up -d", "needs that directory")
	})

	h.step("the mounts are removed, and the project is renamed", func() {
		in("umount -l data; umount -l data")
		await("cat data/settings", "second")

		h.asAdmin("mv notes moved")
		h.awaitText("colloid status || true", "may look empty")
		h.expectAs("admin", 2, "cd moved; colloid -p notes up -d", "colloid volumes attach")
		h.asAdmin("cd moved; colloid -p notes volumes attach; cd; mv moved notes; cd notes; colloid volumes attach", "./data is live")
	})

	h.step("a new checkout takes the project's place", func() {
		h.awaitText("! colloid status | grep 'may look empty'", "")
		h.asAdmin("mv notes old; mkdir -p notes/data; cp old/compose.yaml old/motd notes")
		h.expectAs("admin", 2, "cd notes; colloid up -d", "has been moved or replaced", "colloid volumes attach")
		h.awaitText("colloid status || true", "may look empty")

		const leave = "colloid volumes detach --no-data /home/admin/old/data"
		h.expectAs("admin", 1, "cd notes; colloid volumes attach", leave)
		h.asAdmin(leave+"; cd notes; colloid volumes attach; sudo rm -r ../old; sudo cat data/settings", "./data is live", "second")
	})

	h.step("down --volumes takes a snapshot", func() {
		// The number of snapshots proves nothing, because a new one can make an older one expire.
		h.asAdmin(`cd notes; sudo touch data/new; colloid down --volumes
			newest=$(colloid volumes history notes-data-0 | awk '/host1/ { print $1; exit }')
			colloid volumes export notes-data-0 - --snapshot $newest | tar -t notes-data/new; colloid up -d --wait`)
	})

	h.step("the first service of a boot is refused", func() {
		in(`printf '[Service]\nExecStart=sh -c "ls /home/admin/notes/data >/run/early 2>&1"\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/early.service
			systemctl enable early; systemctl mask --no-reload colloid-mountd.service`)
		h.check(h.Reboot(t.Context()))
		await("cat /run/early", "Permission denied")
		in("systemctl unmask colloid-mountd.service; systemctl start colloid-mountd")
		await("cat data/settings", "second")
	})

	h.step("a holder is killed", func() {
		in("kill -KILL $(pgrep -f '^mountd hold /')")
		await("echo last >data/settings && sync data/settings && docker compose exec -T app cat /data/settings", "last")
	})

	h.step("Docker gets the current data", func() {
		in("docker compose exec -T -u 0 app sh -c 'echo >/data/shell; chmod 6755 /data/shell; chmod 2755 /data/inbox'")
		h.asAdmin("cd notes; colloid stop; colloid volumes detach; colloid delete -p notes; colloid moved rm notes", "ordinary directory", `["shell"]`)
		in("stat -c %u:%a data/shell data/inbox; test ! -e .data.colloid-copy", "0:755\n0:2755")
		in(`! mountpoint -q data; test ! -e /etc/colloid-directories.json; stat -c %u:%a data/settings
			docker compose up -d`, "999:600")
		await("docker.distrib compose logs", "started with last")
		in("dpkg --remove colloid")
	})
}

const archivedProject = `services:
  app: {image: "localhost/box:1", stop_signal: SIGKILL, command: sleep 100000, volumes: ["./data:/data"], environment: [RELEASE]}
`

// archiveFixture has a project whose live directory on the first host is used by two jobs of root.
type archiveFixture struct {
	hostsFixture
	home *cluster.Host
	jobs *chaos.Archives
}

// awaitJobs waits until both jobs work.
func (f archiveFixture) awaitJobs() {
	f.t.Helper()
	since := time.Now()
	f.wait("the jobs to work", func(context.Context) error { return f.jobs.WorkedSince(since) })
}

// event runs a step, after which the jobs must work again.
func (f archiveFixture) event(name string, run func()) {
	f.t.Helper()
	f.step(name, func() {
		run()
		f.awaitJobs()
	})
}

// restore runs a command that returns to data no older than since.
func (f archiveFixture) restore(since time.Time, command string) {
	f.t.Helper()
	f.awaitJobs()
	began := time.Now()
	f.shell(command)
	f.jobs.Restored(since, began, f.shell(chaos.UndoRecordsScript("notes-data")))
}

// awaitLocked waits until the project runs elsewhere, and the cluster says what that means for its directory.
func (f archiveFixture) awaitLocked() {
	f.t.Helper()
	f.awaitOn(f.home, "cd /srv/notes; "+refusesRoot+"; colloid status 2>&1 | grep 'is locked, because the volume is on host[23]'")
}

// bringBack follows the alarm's advice. A host takes no work just after it has returned.
func (f archiveFixture) bringBack() {
	f.t.Helper()
	f.wait("the project to return", func(ctx context.Context) error {
		f.shell("colloid cluster rebalance || true")
		_, err := f.home.Run(ctx, "timeout 5 sh -c 'until ls /srv/notes/data; do sleep 0.2; done'")
		return err
	})
}

// writeElsewhere adds a record through the service, wherever that runs.
func (f archiveFixture) writeElsewhere(number int) {
	f.t.Helper()
	f.wait("the service to take a record", func(ctx context.Context) error {
		const script = `timeout 30 colloid exec -T app sh -c 'echo " %d;" >>/data/records && sync /data/records'`
		return f.hosts.AtOperator(f.command(ctx, fmt.Sprintf(script, number)).Run)
	})
	f.jobs.Confirmed(number)
}

func TestArchivesOfALiveDirectoryAreCurrentOrFail(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needHosts(t)
	t.Parallel()
	f := archiveFixture{hostsFixture: startHosts(t, 3)}
	f.home = f.host(1)

	f.write("compose.yaml", archivedProject)
	f.check(tarball.WriteToFile(f.path("box.tar"), name.MustParseReference("localhost/box:1"), debimage.Image(t, v1.Config{})))
	f.shell(`mkdir data; echo ' -1;' >data/records; echo COMPOSE_PROJECT_NAME=notes >.env
		tar -cf - compose.yaml .env data | ssh root@host1 'mkdir /srv/notes; tar -C /srv/notes -xf -'
		colloid init root@host1 --packages v1; colloid images load box.tar; RELEASE=1 colloid up --wait`)

	const attach = "ssh root@host1 'cd /srv/notes; colloid volumes attach "
	f.on(f.home, "touch /srv/notes/data/new")
	f.expect(1, attach+"'", "has changed since it filled")
	f.expect(1, "ssh root@host1 'cd /srv/notes; exec 3<data/new; colloid volumes attach --force 3<&-; exit $?'", "uses \"/srv/notes/data/new\"")
	f.on(f.home, "rm /srv/notes/data/new")
	f.shell(attach+"'", "./data is live", "before-colloid/data")

	var err error
	f.jobs, err = chaos.StartArchives(t.Context(), f.home, "/srv/notes/data")
	f.check(err)
	t.Cleanup(f.jobs.Stop)
	f.awaitJobs()

	f.event("stop", func() { f.shell("colloid stop") })
	f.event("start", func() { f.shell("colloid start") })

	released := time.Now()
	f.event("update", func() { f.shell("RELEASE=2 colloid up --wait") })
	f.event("rollback", func() { f.restore(released, "colloid rollback notes --with-data --yes") })

	f.event("restore of a stopped volume", func() {
		since := time.Now()
		snapshot := strings.Fields(f.shell("colloid volumes snapshot notes-data-0 2>/dev/null; colloid down"))[0]
		f.restore(since, "colloid volumes restore notes-data-0 --yes "+snapshot)
		f.shell("RELEASE=3 colloid up --wait")
	})

	f.event("reboot", func() { f.check(f.home.Reboot(t.Context())) })
	f.event("power cut", func() {
		f.check(f.home.PowerOff())
		f.check(f.home.PowerOn(t.Context()))
	})
	f.event("full disk", func() {
		f.on(f.home, "! fallocate --length 1T /var/ballast; ! cat /dev/zero >/srv/notes/data/large; sleep 10; rm /var/ballast")
		f.awaitOn(f.home, "rm -f /srv/notes/data/large")
	})

	f.event("two hosts", func() {
		f.shell("colloid cells add --packages v1 root@host2", "locks the live directories of notes-data-0")
	})
	f.event("three hosts", func() { f.shell("colloid cells add --packages v1 root@host3") })

	f.event("drain", func() {
		f.shell("colloid cells drain host1")
		f.awaitLocked()
		f.writeElsewhere(-2)
		f.shell("colloid cells uncordon host1")
		f.bringBack()
	})

	f.event("drain of a stopped project", func() {
		f.shell("colloid stop; colloid cells drain host1")
		f.awaitLocked()
		f.shell("colloid cells uncordon host1")
		f.awaitJobs()
		f.shell("colloid start")
	})

	f.event("failover", func() {
		f.check(f.home.Disconnect())
		f.writeElsewhere(-3)
		time.Sleep(8 * time.Second) // for archives that begin long enough after that record
		f.check(f.home.Resume())
		f.awaitLocked()
		f.bringBack()
	})

	f.event("attach while the project is away", func() {
		f.shell("colloid cells drain host1")
		f.awaitLocked()
		f.shell("colloid cells uncordon host1")
		f.shell(attach+"&& test -f data/records'", "which restarts its services", "bringing notes to this host")
	})

	f.event("planned reboot", func() { f.shell("colloid cells reboot host1 --yes", "returning the projects") })

	f.jobs.Stop()
	t.Logf("the jobs have made %v", f.jobs)
	f.check(f.jobs.Check(f.shell("colloid volumes export notes-data-0 - 2>/dev/null | tar -xO notes-data/records")))

	f.shell("colloid delete -p notes --volumes", "colloid volumes detach --no-data")
	f.awaitOn(f.home, "cd /srv/notes; "+refusesRoot+"; colloid status 2>&1 | grep 'the volume does not exist'")
	f.on(f.home, "cd /srv/notes; systemctl stop colloid.target 'colloid-*'; colloid volumes detach --no-data; test ! -e data")
}
