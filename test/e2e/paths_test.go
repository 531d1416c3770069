package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// mediaInit behaves like the images of linuxserver.io: it starts as root, gives /config to PUID, and runs as that user.
// Each instance keeps appending its own number to a file on the share.
const mediaInit = `set -e
/bin/busybox --install -s /bin
echo "abc:x:$PUID:$PUID::/config:/bin/sh" >/etc/passwd
chown "$PUID:$PUID" /config
exec su abc -c 'set -e; umask 0
	echo >>/config/starts; sync -f /config
	run=$(wc -l </config/starts)
	echo "$(cat /config/settings /library.db /tv/film) run=$run" | xargs >/config/index.html
	httpd -p 80 -h /config
	while :; do echo $run >>/tv/writers; sleep 0.1; done'
`

const mediaProject = `name: media
services:
  tv:
    build: app
    environment: [PUID=1000]
    cap_add: [SYS_ADMIN]
    ports: ["81:80"]
    volumes:
      - /opt/appdata/tv:/config
      - /opt/appdata/library.db:/library.db
      - /mnt/nas/tv:/tv
      - /mnt/nas/films:/films:ro
      - /etc/timezone:/etc/timezone:ro
  scanner:
    build: app
    command: [/bin/busybox, sh, -c, "/bin/busybox chown 1000 /scans /out && exec /bin/busybox sleep 9999"]
    volumes: ["/srv/scans/in:/scans", "/srv/scans/out:/out"]
`

// The share is a ramfs, which cannot be ID-mapped. A partition does not cut it off, so only the lease can stop a second writer.
func TestHomeLabFileByThePrintedAdvice(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needProvisioning(t)
	t.Parallel()

	nas := t.TempDir()
	if err := unix.Mount("nas", nas, "ramfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Unmount(nas, unix.MNT_DETACH) })

	f := startHosts(t, 3)
	for _, h := range f.hosts.All {
		f.mountShare(h, nas)
	}
	f.on(f.host(3), `mkdir -m 777 /mnt/nas/tv /mnt/nas/films; echo film >/mnt/nas/tv/film
		mkdir -p /opt/appdata/tv; cd /opt/appdata; echo settings >tv/settings; echo library >library.db
		head -c 20000000 /dev/urandom >tv/cache; chown -R 1000:1000 .; chmod 600 tv/settings library.db; sync -f .`)
	f.on(f.host(2), "mkdir -p /srv/scans/in") // as Docker leaves it
	f.shell("colloid init root@host1 --packages v1")
	f.shell("colloid cells add root@host2 admin@host3 --accept open-ports")

	f.write("app/Dockerfile", "FROM scratch\nCOPY busybox init /bin/\nSTOPSIGNAL SIGKILL\nCMD [\"/bin/busybox\", \"sh\", \"/bin/init\"]\n")
	f.write("app/init", mediaInit)
	f.write("compose.yaml", mediaProject)
	f.shell(`cp "$(command -v busybox)" app`)

	f.expect(2, "colloid up --build --wait", "x-colloid: {replicate: [/mnt/nas, /opt/appdata, /srv/scans]}", "SYS_ADMIN is dropped")
	f.write("compose.yaml", mediaProject+"x-colloid: {replicate: [/opt/appdata], share: [/mnt/nas], host: {host2: [/srv/scans]}}\n")

	advice := f.expect(2, "colloid up --build --wait", "--import-from HOST", "map all users to one", "keep databases off", "chown on the host")
	commands := regexp.MustCompile(`(?m)^ +colloid cluster policy add .*`).FindAllString(advice, -1)
	if len(commands) != 1 {
		t.Fatalf("want one command, got:\n%s", advice)
	}
	f.shell(commands[0]+" --yes", "On every host, project media may read everything in /mnt/nas/films", "On host2, project media may read and change")
	f.on(f.host(1), "! grep scans /etc/colloid/runnerd.policy")
	f.on(f.host(2), "test $(stat -c %u /srv/scans/in) = 0; chown -hR --from=0 65534 /srv/scans/in; chown -hR --from=:0 :65534 /srv/scans/in")

	f.expect(2, "colloid up -d --build --import-from host2", "/opt/appdata/tv does not exist on host2")

	f.on(f.host(2), "mkdir -p /opt/appdata/tv; mount --bind /var/lib/colloid/meshd /opt/appdata/tv; mount --bind /etc/colloid /srv/scans/in")
	f.expect(2, "colloid up -d --build --import-from host2", "/opt/appdata/tv would expose Colloid's", "/srv/scans/in would expose Colloid's")
	f.on(f.host(2), "umount /opt/appdata/tv /srv/scans/in")

	before := provisioning{f}.sentBytes()
	t.Log(advice, f.shell("colloid up --build --import-from host3 --wait", "is synchronous", "imported /opt/appdata/tv"))
	if sent := (provisioning{f}).sentBytes() - before; sent > 10_000_000 {
		t.Errorf("the laptop has sent %d bytes", sent)
	}
	f.shell("colloid up -d", "media-tv unchanged")
	f.same("the source", f.on(f.host(3), "ls /opt/appdata/tv | xargs"), "cache settings")
	f.on(f.host(2), "test $(stat -c %u /srv/scans/in) = 1000")

	first := f.awaitMediaServer(f.hosts.All)
	f.check(first.PowerOff())
	second := f.awaitMediaServer(f.hosts.Except(first))

	f.check(first.PowerOn(t.Context()))
	f.awaitOn(first, "colloid status | grep 'the share /mnt/nas is not mounted'")
	f.mountShare(first, nas)
	f.awaitOn(second, "colloid volumes | grep -w ok")

	f.check(second.Disconnect())
	f.awaitMediaServer(f.hosts.Except(second))
	f.awaitOn(first, "test $(grep -cvx '[12]' /mnt/nas/tv/writers) -gt 30")
	f.on(first, "sort -nc /mnt/nas/tv/writers")

	f.check(second.Resume())
	f.awaitOn(first, "colloid volumes | grep -w ok")
	f.check(f.host(2).Replace(t.Context()))
	f.awaitOn(f.host(1), "colloid cells | grep -w dead")
	f.shell("colloid cells replace host2 root@host2 --yes")
	f.awaitOn(f.host(2), "colloid status | grep 'has been reinstalled'")
	f.expect(1, "colloid up -d --timeout 5s", "media-scanner unchanged", "the service waits")
	f.on(f.host(2), "test ! -e /srv/scans && install -d -o 65534 -g 65534 /srv/scans/in /srv/scans/out")
	f.awaitOn(f.host(2), "test $(stat -c %u /srv/scans/in) = 1000")
}

// awaitMediaServer returns the one of the hosts that runs the service, once that serves its imported data.
func (f hostsFixture) awaitMediaServer(hosts []*cluster.Host) (server *cluster.Host) {
	f.t.Helper()
	f.wait("the media server", func(ctx context.Context) error {
		for _, h := range hosts {
			if _, err := h.Run(ctx, "grep -qsx httpd /proc/[0-9]*/comm"); err != nil {
				continue
			}

			server = h
			page, err := f.hosts.Get(ctx, fmt.Sprintf("http://%s:81", h.Address))
			if !strings.HasPrefix(page, "settings library film") {
				return fmt.Errorf("got %q: %w", page, err)
			}
			return nil
		}
		return errors.New("no host runs it")
	})
	return server
}

// mountShare mounts a directory of this machine at /mnt/nas on a host.
func (f hostsFixture) mountShare(h *cluster.Host, directory string) {
	f.t.Helper()
	f.on(h, "mkdir -p /mnt/nas")
	name, err := h.Path("/proc/1/ns/mnt")
	f.check(err)

	namespace, err := os.Open(name)
	f.check(err)
	defer namespace.Close()

	mount, err := unix.OpenTree(unix.AT_FDCWD, directory, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	f.check(err)
	defer unix.Close(mount)

	result := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread is discarded
		err := unix.Unshare(unix.CLONE_FS)
		if err == nil {
			err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNS)
		}
		if err == nil {
			err = unix.MoveMount(mount, "", unix.AT_FDCWD, "/mnt/nas", unix.MOVE_MOUNT_F_EMPTY_PATH)
		}
		result <- err
	}()
	f.check(<-result)
}
