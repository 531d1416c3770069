package e2e

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/compat"
)

// Hosts of the newest release and of today's version run each other's services, and replicate each other's volumes.
func TestMixedPairOfHosts(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	release := compat.Newest()
	old := needRelease(t, release)
	t.Parallel()
	u := startWithRelease(t, release, old, cluster.HostsOptions{Hosts: 2})

	for _, tag := range keptTags {
		u.registry.Push(t, "box:"+tag, boxImage(t, tag, map[string]struct{}{"/undeclared": {}}))
	}

	second := u.allowOtherHosts()[0]
	u.asRoot("colloid cells add --packages /opt/old " + second)
	u.writeProject("pair", mixedProject)
	u.in("pair", "mkdir data; echo first >data/log; echo file >app.db; echo conf >conf; echo TAG=1 >.env; colloid up --wait"+u.copyOnly())

	log := "first"
	moveTo := func(to, from, tag string) {
		t.Helper()
		u.in("pair", fmt.Sprintf("colloid cells drain %s; colloid cells uncordon %[1]s; colloid ps", from), to)
		u.awaitOn(u.Host, "cd /srv/pair; colloid exec -T web sh -c 'echo "+to+" >>/data/log; sync'")
		log += " " + to
		u.awaitWords("pair", "colloid exec -T web cat /data/log /app.db /conf /libs/tag", log+" file conf "+tag)
		for _, h := range u.hosts.All {
			u.awaitWords("pair", "curl -sSm 5 "+h.Address.String()+":8080", "welcome")
		}
	}

	u.withoutRestart(func() { u.asRoot(upgradeCommand + " --ssh " + second) })
	moveTo("host2", "host1", "1") // the old CLI and host hand over to today's

	u.asRoot("ln -s /opt/new/colloid /usr/local/bin")
	u.in("pair", "echo TAG=2 >.env; colloid up --wait")
	moveTo("host1", "host2", "2") // the old host runs the version that today's CLI has deployed
	u.asRoot(byCron("cd /srv/pair && /opt/new/colloid down && /opt/new/colloid pull && /opt/new/colloid up -d"))

	u.withoutRestart(func() { u.asRoot(upgradeCommand, "0.0.2, unchanged") })
	moveTo("host2", "host1", "2")
}

// The volume keeps each synced write through a power cut while one host has today's version, and again when all have it.
func TestUpgradeOfThreeHosts(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	release := compat.Newest()
	old := needRelease(t, release)
	t.Parallel()
	u := startWithRelease(t, release, old, cluster.HostsOptions{Hosts: 3})

	u.registry.Push(t, "box:1", boxImage(t, "1", nil))
	u.registry.Push(t, "box:2", boxImage(t, "2", nil))
	others := u.allowOtherHosts()
	u.asRoot("colloid cells add --packages /opt/old " + strings.Join(others, " "))
	u.writeProject("trio", mixedProject)
	u.in("trio", "mkdir data; echo first >data/log; echo file >app.db; echo conf >conf; echo TAG=1 >.env; colloid up --wait"+u.copyOnly())

	// The first host has the CLI, so the project leaves it before each power cut.
	log := "first"
	cutPowerOf := func(victim *cluster.Host, tag string) {
		t.Helper()
		for _, h := range u.hosts.All {
			if h != victim {
				u.asRoot("colloid cells drain " + h.Name)
			}
		}
		for _, h := range u.hosts.All {
			u.asRoot("colloid cells uncordon " + h.Name)
		}

		u.in("trio", "colloid up --wait; colloid ps", victim.Name)
		u.awaitOn(u.Host, "colloid volumes | grep -w ok")
		u.in("trio", "colloid exec -T web sh -c 'echo "+victim.Name+" >>/data/log; sync'")
		log += " " + victim.Name

		u.check(victim.PowerOff())
		u.awaitWords("trio", "colloid exec -T web cat /data/log /app.db /conf /libs/tag", log+" file conf "+tag)
		u.check(victim.PowerOn(t.Context()))
		u.awaitOn(u.Host, "colloid volumes | grep -w ok")
		for _, h := range u.hosts.All {
			u.awaitWords("trio", "curl -sSm 5 "+h.Address.String()+":8080", "welcome")
		}
	}

	u.step("old hosts take over from an upgraded one", func() {
		u.withoutRestart(func() { u.asRoot(upgradeCommand + " --ssh " + others[1]) })
		cutPowerOf(u.host(3), "1")
	})

	u.step("upgrade the rest with one command", func() {
		u.withoutRestart(func() { u.asRoot(upgradeCommand, "0.0.2, unchanged") })
		u.same("the versions", u.onAll("dpkg-query -Wf '${Version}' colloid"), "0.0.2-1\n0.0.2-1\n0.0.2-1")
		u.in("trio", "echo TAG=2 >.env; colloid up --wait")
		cutPowerOf(u.host(2), "2")
	})

	u.step("roll back to the project's first release", func() {
		u.in("trio", "colloid rollback trio 1 --with-data --yes --wait")
		u.awaitWords("trio", "colloid exec -T web cat /data/log /libs/tag", "first host3 1")
	})
}

func TestSeveralHostsSkipNoFormat(t *testing.T) {
	testenv.Full(t)
	release := compat.Released()[compat.Newest().Format-2]
	old := needRelease(t, release)
	t.Parallel()
	u := startWithRelease(t, release, old, cluster.HostsOptions{Hosts: 2})

	second := u.allowOtherHosts()[0]
	u.asRoot("colloid cells add --packages /opt/old " + second)
	remedy := fmt.Sprint("First bring all hosts to format ", compat.Newest().Format)
	u.refuses(upgradeCommand+" --force", remedy, "no host was changed")
	u.refuses(upgradeCommand+" --ssh "+second, remedy, "no host was changed")
}

const mixedProject = `x-colloid: {replicate: [./app.db]}
services:
  web:
    image: REGISTRY/box:${TAG}
    stop_signal: SIGKILL
    restart: on-failure:3
    ports: ["8080:80"]
    volumes: ["./data:/data", "./app.db:/app.db", "./conf:/conf:ro"]
    deploy: {update_config: {monitor: 1s}}
`
