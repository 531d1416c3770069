package e2e

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/compat"
)

// refuses runs a script as root on the first host, and reports an error unless it fails and prints each text.
func (f hostsFixture) refuses(script string, texts ...string) {
	f.t.Helper()
	output, err := f.run(f.host(1), script)
	if err == nil {
		f.t.Errorf("%s succeeds:\n%s", script, output)
		return
	}

	for _, text := range texts {
		if !strings.Contains(output, text) {
			f.t.Errorf("%s: want %q in:\n%s", script, text, output)
		}
	}
}

const pageProject = `services:
  web: {image: REGISTRY/box:1, stop_signal: SIGKILL, volumes: ["./data:/www"], deploy: {update_config: {monitor: 1s}}}
`

func TestVersionsRefuseWhatTheyCannotDo(t *testing.T) {
	testenv.Full(t)
	first := compat.Released()[0]
	old, newest := needRelease(t, first), needRelease(t, compat.Newest())
	t.Parallel()
	u := startWithRelease(t, first, old, cluster.HostsOptions{Hosts: 1})

	u.check(os.Symlink(newest, u.laptop.path("newest")))
	u.shell(makeCertificate)
	u.upload("newest", "tls")
	u.registry.Push(t, "box:1", boxImage(t, "1", nil))
	u.writeProject("notes", pageProject)
	u.in("notes", "mkdir data; echo note >data/a; colloid up --wait")

	u.step("a certificate in /opt", func() {
		u.asRoot(`chmod 644 /opt/tls/*; ln -s /opt/tls /etc/tls; colloid cluster policy add edged 'certificate /etc/tls/own.crt /etc/tls/own.key'`)
		u.withoutRestart(func() {
			u.refuses(upgradeCommand, "/opt/tls/own.key", "below /etc")
			u.same("the installed version", u.on(u.Host, "colloid --version"), "colloid "+cluster.VersionOfCommit(first.Commit))
			u.asRoot("rm /etc/tls; cp -r /opt/tls /etc; " + upgradeCommand)
		})
	})

	u.step("old processes", func() {
		for _, command := range []string{"colloid cells", upgradeCommand} {
			const find = " 2>&1 | grep -c -e 'host1: .*shims .*notes-web' -e 'host1: .*holders .*notes-data-0' || true"
			u.same("old processes in "+command, u.on(u.Host, command+find), "2")
		}
	})

	u.step("the remedy, with the host's name in that note", func() {
		u.asRoot("colloid cells reboot host1 --dry-run", "drain, reboot")
	})

	u.step("an old holder", func() {
		u.refuses("cd /srv/notes; colloid volumes attach", "earlier version", "colloid stop")
		u.in("notes", "colloid stop; colloid volumes attach; colloid start")
		u.awaitWords("notes", "echo live >data/b; colloid exec -T web cat /www/a /www/b", "note live")
		u.awaitOn(u.Host, "! colloid cells 2>&1 | grep -e shims -e holders")
	})

	u.step("downgrades", func() {
		const downgrade = "colloid cells upgrade --force --allow-downgrade --packages "
		u.asRoot(downgrade + "/opt/newest --dry-run")
		u.refuses("colloid cells upgrade --dry-run --packages /opt/newest", "is older", "--allow-downgrade")
		u.refuses(downgrade+"/opt/newest/colloid_*.deb --dry-run", "Pass the directory of its release")

		// This package is today's, but claims to have the first format.
		u.asRoot(`dpkg-deb -R /opt/new/colloid_*.deb first; sed -i s/^release_format=.*/release_format=1/ first/DEBIAN/preinst || true
			dpkg-deb -Znone -b first first.deb`)
		u.refuses("dpkg -i first.deb", "cannot guard the live directories")
		u.refuses(downgrade+"/opt/old", "cannot guard the live directories", "no host was changed")
	})
}

// The first copy of a directory is an exchange that has changed with the second and the third format.
func TestCLIAndHostOfOtherVersionsFailAtOnce(t *testing.T) {
	testenv.Full(t)
	for _, release := range compat.Released()[:formatWithSets-1] {
		t.Run(release.String(), func(t *testing.T) {
			old := needRelease(t, release)
			t.Parallel()
			u := startWithRelease(t, release, old, cluster.HostsOptions{Hosts: 1})
			u.registry.Push(t, "box:1", boxImage(t, "1", nil))
			u.writeProject("notes", pageProject)
			u.in("notes", "mkdir data; echo note >data/a; head -c 20000000 /dev/urandom >data/large")

			// The CLI of a release does not send its version, so only today's can name both.
			u.refuses("cd /srv/notes; /opt/new/colloid up -d --attach=false",
				"is version 0.0.2", "runs "+cluster.VersionOfCommit(release.Commit))
			u.asRoot(upgradeCommand + " --force")
			u.refuses("cd /srv/notes; /opt/old/colloid up -d")

			u.in("notes", "colloid up --wait --attach=false")
			u.awaitWords("notes", "colloid exec -T web cat /www/a", "note")
		})
	}
}

// growAlone runs a project on the first host, which has no release's directory, and then adds the second host.
func growAlone(f hostsFixture, beforeAdding func(add string)) {
	f.t.Helper()
	server := f.host(1)
	f.check(tarball.WriteToFile(f.path("box.tar"), name.MustParseReference("localhost/box:1"), boxImage(f.t, "1", nil)))
	f.write("compose.yaml", `services: {web: {image: localhost/box:1, stop_signal: SIGKILL, volumes: ["www:/www"]}}`+"\nvolumes: {www: {}}")
	f.shell("tar -cf - box.tar compose.yaml | ssh root@host1 tar -xf -")
	f.on(server, "echo '# private' >>/etc/colloid/notifyd.policy; colloid images load box.tar; colloid up -d")

	add := "colloid cells add " + f.allowOtherHosts()[0]
	beforeAdding(add)
	f.on(server, add+"; test $(colloid cells | grep -c alive) = 2; ! ls -d /var/tmp/colloid*")

	const installed = "dpkg-query -W colloid; colloid --version; dpkg --verify colloid | grep -v -e ' c /etc' -e /usr/share || true"
	f.same("the second host's package", f.on(f.host(2), installed), f.on(server, installed))
	f.on(f.host(2), "! grep -rx '# private' /etc/colloid")
}

func TestPackageAloneGrowsACluster(t *testing.T) {
	testenv.Full(t)
	old := needRelease(t, compat.Newest())
	t.Parallel()
	f := startHosts(t, 3)

	f.shell("cp v2/colloid_*.deb " + old + "/colloid_*.deb .; tar -cf - *.deb | ssh root@host1 tar -xf -")
	f.on(f.host(1), "dpkg -i colloid_0.0.2_*.deb; colloid init localhost")
	growAlone(f, func(add string) {
		f.refuses(add+" --packages colloid_0.0.0*.deb", "the cluster runs 0.0.2", "no host was changed")
	})

	third := f.host(3)
	f.on(third, "echo '"+f.on(f.host(1), "cat .ssh/id_ed25519.pub")+"' >>.ssh/authorized_keys")
	f.on(f.host(1), "colloid cells add --packages colloid_0.0.2_*.deb root@"+third.Address.String())
}

// The clone has the last commit, and is built on this machine, because the hosts have no Go.
func TestCloneThatIsDeletedGrowsACluster(t *testing.T) {
	testenv.Full(t)
	compat.Newest().Need(t)
	needHosts(t)

	clone := t.TempDir()
	build := exec.CommandContext(t.Context(), "sh", "-ec", `git clone -q "file://$(git rev-parse --show-toplevel)" "$0"; cd "$0"
		FORMATS=deb DEB_COMPRESSION=none make build packages ARCHES=`+runtime.GOARCH, clone)
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	t.Parallel()
	f := startHosts(t, 2)
	f.shell("tar -C " + clone + " -cf - bin/colloid dist | ssh root@host1 'mkdir clone; tar -C clone -xf -'")
	f.on(f.host(1), `PATH=$PWD/clone/bin:$PATH colloid init localhost
		test "$(clone/bin/colloid --version)" = "$(colloid --version)"; rm -r clone`)
	growAlone(f, func(string) {})
}
