package e2e

import (
	"context"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

const (
	moveGuide = "../../docs/guides/from-docker.md"

	execInDocker  = "sudo docker compose exec -T"
	execInColloid = "colloid exec -T"
)

// A user with sudo moves a shop while it takes orders, and later follows the guide back to Docker.
func TestMoveFromDockerAndBack(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	onBothStores(t, moveFromDockerAndBack)
}

func moveFromDockerAndBack(t *testing.T, h dockerHost) {
	customer := startCustomer(h.runShop())

	// The tag moves, but Docker still runs the old image.
	h.asRoot("docker tag shop-db:15 old-db; docker tag shop-proxy:1 shop-db:15")
	h.asRoot("docker run -d --restart always -p 8081:80 -u root --name neighbour old-db httpd -f -h /etc")
	h.initCluster()
	h.expectAs("admin", 1, "cd shop; colloid up -d --yes"+shopAccepts, "copied from Docker's volume shop_db", "/outside", "--from-docker=shop")
	h.expectAs("admin", 2, "cd shop; colloid apply", "Docker has the project shop")
	h.expectAs("admin", 2, "cd shop; colloid run db true", "Docker has the project shop")
	h.asAdmin("cd shop; colloid up --dry-run"+shopAccepts+"; test -z \"$(colloid ps -aq)\"", "port_min 80", "free space")

	t.Log(h.asAdmin("cd shop; colloid up --from-docker=shop --link-docker"+shopAccepts, "shop has moved from Docker"))
	customer.checkOrders(execInColloid)
	_, gap := customer.orders()
	t.Logf("the shop was down for %.1f s", gap.Seconds())

	if again := h.asAdmin("cd shop; colloid up -d", "shop-db unchanged", "shop-web unchanged"); strings.Contains(again, "warning") {
		t.Errorf("a later deploy warns:\n%s", again)
	}

	h.asRoot("docker.distrib tag old-db shop-db:15")
	h.asAdmin("cd shop; sudo docker compose up -d", "shop-db unchanged")
	h.expectAs("admin", 1, "cd shop; sudo docker.distrib compose up -d", "is already in use")
	h.expectAs("root", 1, "docker.distrib start shop_db")
	h.asRoot(`test -z "$(docker.distrib ps -q --filter name=shop)$(docker.distrib ps -aq --filter label=com.docker.compose.project)"`)
	h.asRoot("docker run --rm --user root $(docker images -q colloid-saved/shop-web-1) cat /outside", "note")

	h.check(h.Reboot(t.Context()))
	customer.checkOrders(execInColloid)

	// Docker's other containers stay reachable, and iptables can still read the chain, which has each of Colloid's rules once.
	h.shell("curl -sm 5 --retry 9 --retry-all-errors "+h.Address.String()+":8081/passwd", "root")
	h.asRoot("iptables -S FORWARD | grep -e '-P FORWARD DROP'; test $(iptables -S FORWARD | grep -c colloid+) = 2")

	h.returnWithExport("shop")
	customer.checkOrders(execInDocker)

	// Colloid's volumes are out of date now.
	h.expectAs("admin", 2, "cd shop; colloid up --from-docker=shop", "Colloid already has the volume shop-db-0")
}

// trappedDocker runs Docker, and then waits for as long as /run/trap has the name of the command, or its name after "before-".
const trappedDocker = `#!/bin/sh
pause() { while grep -qsx "$1" /run/trap; do touch /run/trapped; sleep 0.1; done; }
pause "before-$3"
/usr/bin/docker "$@" || exit
pause "$3"
`

// moveUntil begins a move in the background, and returns once it has paused at a step of trappedDocker.
func (h dockerHost) moveUntil(step string) {
	h.t.Helper()
	h.asRoot("rm -f /run/trapped /home/admin/status; echo " + step + " >/run/trap")
	h.asAdmin(`cd shop; PATH=~/trap:$PATH; (set +e; sh -c 'echo $$ >~/pid; exec env --default-signal colloid up --link-docker=false --from-docker=shop` + shopAccepts + `'
		echo $? >~/status) >~/said 2>&1 &`)
	h.awaitMove("test -e /run/trapped -o -e /home/admin/status")
	h.asRoot("test -e /run/trapped || { cat /home/admin/said; false; }")
}

// awaitMove is like awaitOn for a condition that a move must reach first.
func (h dockerHost) awaitMove(script string) {
	h.t.Helper()
	err := cluster.WaitFor(h.t.Context(), 4*waitTimeout, "the move", func(ctx context.Context) error {
		_, err := h.Run(ctx, "timeout 20 sh -c 'until "+script+"; do sleep 0.2; done'")
		return err
	})
	if err != nil {
		h.t.Fatalf("%v\n%s", err, h.asRoot("cat /home/admin/said || true"))
	}
}

// resumeMove runs a script as root, lets the paused move go on, and checks the move's output.
func (h dockerHost) resumeMove(script string, texts ...string) {
	h.t.Helper()
	h.asRoot(script + "; rm /run/trap")
	h.awaitOn(h.Host, "test -e /home/admin/status")
	h.asRoot("cat /home/admin/said", texts...)
}

func (h dockerHost) cutPower() {
	h.t.Helper()
	h.check(h.PowerOff())
	h.check(h.PowerOn(h.t.Context()))
}

// No confirmed order is lost, whichever step of the move fails.
func TestMoveSurvivesAFaultAtEachStep(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startDockerShop(t)
	customer := startCustomer(h)
	h.initCluster()
	h.writeFile("trap/docker", trappedDocker)
	h.asAdmin("chmod +x trap/docker; sync")

	const (
		pid      = "$(cat /home/admin/pid)"
		policies = "docker inspect -f '{{.HostConfig.RestartPolicy}}' shop_db shop-web-1 shop-proxy-1 | xargs"
	)
	isBackInDocker := func() {
		t.Helper()
		customer.checkOrders(execInDocker)
		h.asRoot(policies+"; ! colloid moved ls | grep shop", "{always 0} {unless-stopped 0} {on-failure 7}")
	}

	for step, signal := range map[string]string{"before-stop": "INT", "update": "TERM", "events": "TERM"} {
		h.step(signal+" at "+step, func() {
			h.moveUntil(step)
			h.resumeMove("kill -"+signal+" "+pid, "Docker has it as before")
			isBackInDocker()
		})
	}

	h.step("other commands during the hold", func() {
		h.expectAs("admin", 1, "cd shop; colloid up -d --start-empty", "being moved from Docker")
		h.expectAs("admin", 1, "cd shop; colloid start", "being moved from Docker")
		h.expectAs("admin", 1, "colloid restore shop --finish --yes", "colloid moved abandon shop")
	})

	h.step("a cron job starts the database after the copy", func() {
		h.moveUntil("before-update")
		h.expectAs("admin", 124, "cd shop; timeout 10 colloid up --from-docker=shop", "waiting for another command")
		h.resumeMove("docker start shop_db; docker stop shop_db", "something has started Docker's container shop_db")
		isBackInDocker()
	})

	h.step("a program of the host writes after the last pass", func() {
		h.moveUntil("events")
		h.resumeMove("touch "+dockerDataRoot+"/volumes/shop_db/_data/late", "has changed since it was copied", "Docker has it as before")
		isBackInDocker()
	})

	h.step("abandon after a kill", func() {
		h.moveUntil("events")
		h.resumeMove("kill -KILL " + pid)
		h.asAdmin("colloid moved abandon shop; test -z \"$(colloid -p shop ps -aq)\"; ! colloid volumes | grep shop", "left to Docker")
		isBackInDocker()
	})

	// Until its restart policy has changed, Docker starts the database at each boot. The copy must then include its writes.
	for _, step := range []string{"before-stop", "before-update", "update", "events"} {
		h.step("power cut at "+step, func() {
			h.moveUntil(step)
			h.cutPower()
			h.asRoot("docker start shop_db shop-web-1 shop-proxy-1")
			customer.awaitOrders()
		})
	}

	// From here on, only Colloid has the new orders.
	for _, step := range []string{"before-commit", "rm", "create"} {
		h.step("power cut at "+step, func() {
			h.moveUntil(step)
			customer.awaitOrders()
			h.cutPower()
			customer.checkOrders(execInColloid)
			h.asRoot(`test -z "$(docker ps -q)"`)
			h.expectAs("admin", 1, "colloid moved abandon shop", "already started")
		})
	}

	h.asAdmin("cd shop; colloid up", "shop has moved from Docker")
	customer.checkOrders(execInColloid)
	h.asRoot("docker run --rm --user root $(docker images -q colloid-saved/shop-web-1 | head -1) cat /outside", "note")
	h.asRoot("docker ps -a --format '{{.Names}} {{.Image}}' | sort | xargs",
		"shop-proxy-1 colloid-placeholder shop-web-1 colloid-placeholder shop_db colloid-placeholder")
}
