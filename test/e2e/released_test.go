package e2e

import (
	"fmt"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/compat"
)

const (
	// formatWithMove is the first format whose release can move a project from Docker.
	formatWithMove = 2
	// formatWithSets is the first whose release moves several projects together, gives the link a key, and sends edits.
	formatWithSets = 3
)

func TestUpgradeFromTheNewestRelease(t *testing.T) {
	testenv.Gate(t)
	testUpgrade(t, compat.Newest())
}

func TestUpgradeFromEarlierReleases(t *testing.T) {
	testenv.Full(t)
	releases := compat.Released()
	for _, release := range releases[:len(releases)-1] {
		t.Run(release.String(), func(t *testing.T) { testUpgrade(t, release) })
	}
}

// testUpgrade follows one host from a release to today's version. Every step must keep the data of all projects.
func testUpgrade(t *testing.T, release compat.Release) {
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	old := needRelease(t, release)
	t.Parallel()
	u := startWithRelease(t, release, old, cluster.HostsOptions{Hosts: 1, Packages: dockerPackages})

	for _, step := range []struct {
		name string
		run  func()
	}{
		{"deploy with the release", u.deployAll},
		{"upgrade", u.upgrade},
		{"cron, with nothing new", u.runCron},
		{"cron, with updates that can be refused", u.runCronWithObstacles},
		{"a new tag", u.deployNewTag},
		{"restart", u.restartAll},
		{"roll back with data", u.rollBack},
		{"reboot", func() { u.check(u.Reboot(t.Context())) }},
	} {
		u.step(step.name, func() {
			step.run()
			u.checkAll(onTheSameHost)
		})
	}

	u.step("restore on an empty host", func() {
		u.restoreOnEmptyHost()
		u.checkAll(fromABackup)
	})
}

func (u *upgraded) hasShop() bool { return u.release.Format >= formatWithMove }
func (u *upgraded) hasGate() bool { return u.release.Format >= formatWithSets }

// copyOnly returns the flag with which the release copies a directory without attaching it.
func (u *upgraded) copyOnly() string {
	if u.release.Format < formatWithSets {
		return ""
	}
	return " --attach=false"
}

// services returns those of keptServices that the release can deploy.
func (u *upgraded) services() (services []keptService) {
	for _, s := range keptServices {
		if s.since <= u.release.Format {
			services = append(services, s)
		}
	}
	return services
}

// eachService runs one of the scripts of all services.
func (u *upgraded) eachService(script func(keptService) string) {
	u.t.Helper()
	var lines []string
	for _, s := range u.services() {
		lines = append(lines, script(s))
	}
	u.in("site", "true\n"+strings.Join(lines, "\n"))
}

// Values for the argument of checkAll.
const (
	onTheSameHost = false
	fromABackup   = true
)

// checkAll waits until all projects serve their data.
func (u *upgraded) checkAll(isRestored bool) {
	u.t.Helper()
	var checks, wants []string
	add := func(name, check, want string) {
		checks = append(checks, fmt.Sprintf("echo; echo %s:; %s", name, check))
		wants = append(wants, name+": "+want)
	}

	for _, s := range u.services() {
		if !isRestored || !s.isOnHost {
			add(s.name, s.check, s.want)
		}
	}

	add("blog", "curl -sSm 5 127.0.0.1:8081/post", "post")
	if u.hasShop() {
		add("shop", "curl -sSm 5 127.0.0.1:8082/price; colloid -p shop exec -T web cat /orders/a", "price order")
	}
	if u.hasShop() && !isRestored {
		add("live", "echo $$ >/srv/shop/data/now; curl -sSm 5 127.0.0.1:8082/now | grep -cx $$", "1")
	}
	if u.hasGate() {
		add("gate", "curl -sSm 5 127.0.0.1:8083/certificate; colloid -p gate exec -T front wget -qO- shop/price", "renewed price")
	}

	u.awaitWords("site", strings.Join(checks, "\n"), strings.Join(wants, " "))
	if u.hasGate() && !isRestored {
		u.editWithTheLinksKey()
	}
}

// editWithTheLinksKey sends an edit as root's cron job does on a host that has no admin's key.
func (u *upgraded) editWithTheLinksKey() {
	u.t.Helper()
	u.asRoot("mv /root/.config/colloid /root/colloid-config; date +%s.%N >/srv/gate/pages/news")
	u.awaitWords("gate", "docker compose exec -T front cat /www/news | cmp - pages/news && echo arrived", "arrived")
	u.asRoot("rm -rf /root/.config/colloid; mv /root/colloid-config /root/.config/colloid")
}

// together runs a script in each of some projects' directories at once, and fails if any fails.
func (u *upgraded) together(scripts map[string]string) {
	u.t.Helper()
	var script strings.Builder
	for project, text := range scripts {
		fmt.Fprintf(&script, "(cd /srv/%s; %s\n) & jobs=\"$jobs $!\"\n", project, text)
	}
	u.t.Log(u.asRoot(script.String() + "for job in $jobs; do wait $job; done"))
}

// prepareSite gives a host what the project site needs besides its backup, and sets up the backups.
func (u *upgraded) prepareSite() {
	compose := keptHeader
	for _, s := range u.services() {
		if s.compose != "" {
			compose += "  " + s.name + ":\n    " + s.compose + "\n"
		}
	}

	u.writeProject("site", compose)
	u.eachService(func(s keptService) string { return s.prepare })
	u.upload("tls")
	u.asRoot(`install -m 640 -g colloid-edged /opt/tls/* /etc/colloid; ` + keptPolicy + `
		mkdir -p /var/backups/colloid; chown -R colloid-backup /var/backups/colloid; systemctl restart colloid-backup
		colloid cluster policy add backup 'destination /var/backups/colloid' 'password "a long random phrase"'`)
}

// makeCertificate writes a certificate for own.test to the laptop's directory tls.
const makeCertificate = `mkdir tls; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 \
	-subj /CN=own.test -addext subjectAltName=DNS:own.test -keyout tls/own.key -out tls/own.crt`

// deployAll leaves the project site with two releases, and saves a backup of all projects on the laptop.
func (u *upgraded) deployAll() {
	for _, tag := range keptTags {
		for name, image := range keptImages(u.t, tag) {
			u.registry.Push(u.t, name+":"+tag, image)
		}
	}
	u.registry.Push(u.t, "blog:latest", boxImage(u.t, "1", nil))
	u.private.Push(u.t, "shop:latest", boxImage(u.t, "shop", nil))

	u.shell(makeCertificate)
	u.prepareSite()
	u.writeProject("blog", keptBlog)
	u.together(map[string]string{
		"site": "echo TAG=1 >.env; colloid up --wait --import-from host1" + u.copyOnly(),
		"blog": "colloid up --wait; colloid exec -T web sh -c 'echo post >/www/post; sync'",
	})
	u.eachService(func(s keptService) string { return s.fill })

	next := map[string]string{"site": "echo TAG=2 >.env; colloid up --wait; colloid exec -T data touch /named/after-release-1"}
	if u.hasShop() {
		next["shop"] = u.prepareMove()
	}
	u.together(next)

	if u.hasGate() {
		u.in("gate", "echo renewed >pages/certificate")
		u.awaitWords("gate", "docker compose exec -T front cat /www/certificate", "renewed")
	}

	u.asRoot("colloid backups now")
	u.shell("ssh root@host1 tar -C /var/backups -cf - colloid >backup.tar")
}

// prepareMove returns the script that starts the shop under Docker, and moves it. If the release can, it moves the gate too.
func (u *upgraded) prepareMove() string {
	const start = `mkdir data; echo price >data/price; docker compose up -d; docker compose exec -T web sh -c 'echo order >/orders/a'
		`
	u.logInDocker()
	u.writeProject("shop", keptShop)
	if !u.hasGate() {
		return start + "colloid up --from-docker=shop --link-docker"
	}

	u.writeProject("gate", keptGate)
	return start + `(cd ../gate; mkdir pages; echo first | tee pages/certificate pages/news; docker compose up -d)
		colloid up --from-docker=shop,gate --accept no-updates`
}

// upgrade also checks that today's CLI finds nothing to change in what the release has deployed.
func (u *upgraded) upgrade() {
	u.withoutRestart(func() {
		u.t.Log(u.asRoot(upgradeCommand, cluster.VersionOfCommit(u.release.Commit)+" -> 0.0.2"))

		unchanged := map[string]string{"site": "colloid up -d", "blog": "colloid up -d"}
		if u.hasShop() {
			unchanged["shop"] = "docker compose up -d"
		}
		u.together(unchanged)
	})
}

// cronLine is the usual nightly update, with the given program.
func cronLine(project, program string) string {
	return byCron(fmt.Sprintf("cd /srv/%s && %s down && %[2]s pull && %[2]s up -d", project, program))
}

func (u *upgraded) runCron() {
	lines := map[string]string{"site": cronLine("site", "colloid"), "blog": cronLine("blog", "colloid")}
	if u.hasShop() {
		lines["shop"] = cronLine("shop", "docker compose")
	}
	u.together(lines)

	if u.hasGate() {
		u.asRoot(cronLine("gate", "docker compose"))
	}
}

// runCronWithObstacles ignores the exit status, because a refused update must only leave the site up.
func (u *upgraded) runCronWithObstacles() {
	update := func(image v1.Image) {
		u.t.Helper()
		u.registry.Push(u.t, "blog:latest", image)
		u.t.Log(u.asRoot("(" + cronLine("blog", "colloid") + ") || echo exit status $?"))
		u.awaitWords("blog", "curl -sSm 5 127.0.0.1:8081/post", "post")
	}

	update(boxImage(u.t, "2", nil)) // it has other files at the anonymous volume's path

	u.in("blog", `echo 'reserve 1000gb' >>/etc/colloid/volumed.policy`)
	u.awaitOn(u.Host, "cd /srv/blog; colloid exec -T web sh -c 'date +%s.$$ >/www/draft'; ! colloid volumes snapshot blog-web")
	update(boxImage(u.t, "1", map[string]struct{}{"/libs": {}})) // it has the first image's files
	u.asRoot(`sed -i '$d' /etc/colloid/volumed.policy`)
}

func (u *upgraded) deployNewTag() {
	u.in("site", "echo TAG=3 >.env; colloid up --wait")
	u.awaitWords("site", "colloid exec -T data cat /libs/tag; colloid exec -T image-volume cat /libs/tag", "3 3")
}

// restartAll waits for new processes, so that the following check cannot see the old ones.
func (u *upgraded) restartAll() {
	before := strings.Fields(u.asRoot(serverProcesses))
	restarts := map[string]string{"site": "colloid restart", "blog": "colloid restart"}
	if u.hasShop() {
		restarts["shop"] = "docker compose restart"
	}
	if u.hasGate() {
		restarts["gate"] = "docker compose restart"
	}

	u.together(restarts)
	u.awaitOn(u.Host, "! ps -p "+strings.Join(before, ","))
}

// rollBack returns to a release and a snapshot that the old version has made.
func (u *upgraded) rollBack() {
	u.in("site", "colloid exec -T data test -e /named/after-release-1; colloid rollback site 1 --with-data --yes --wait")
	u.awaitWords("site", "colloid exec -T data sh -c 'cat /libs/tag; ls /named'", "1 a schema")
}

func (u *upgraded) restoreOnEmptyHost() {
	u.check(u.Replace(u.t.Context()))
	u.upload("new")
	u.setUp("new")
	u.shell("ssh root@host1 tar -C /var/backups -xf - <backup.tar")
	u.prepareSite()

	u.asRoot("colloid restore --all --yes --accept open-ports")
	u.awaitWords("site", "colloid exec -T data cat /libs/tag /named/after-release-1", "2")
}
