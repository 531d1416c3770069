package e2e

import (
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/compat"
)

// earlierMove has each kind of path that format 2 leaves with old data.
const earlierMove = `services:
  web:
    image: PRIVATE/shop:latest
    stop_signal: SIGKILL
    restart: always
    ports: ["8082:80"]
    volumes: ["./data:/www", "orders:/orders", "/opt/shop/media:/media", "./html:/html:ro"]
    deploy: {update_config: {monitor: 1s}}
  proxy:
    image: PRIVATE/shop:latest
    stop_signal: SIGKILL
    volumes: ["/etc/shop/certs:/certs:ro"]
    deploy: {update_config: {monitor: 1s}}
volumes: {orders: {}}
x-colloid: {replicate: [/opt/shop/media, /etc/shop/certs]}
`

func TestOneCommandUpdatesAHostThatAReleaseHasMoved(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	release := compat.Released()[formatWithMove-1]
	old := needRelease(t, release)
	t.Parallel()
	u := startWithRelease(t, release, old, cluster.HostsOptions{Hosts: 1, Packages: dockerPackages})

	u.private.Push(t, "shop:latest", boxImage(t, "shop", nil))
	u.logInDocker()
	u.writeProject("shop", earlierMove)
	u.in("shop", `mkdir -p data html /opt/shop/media /etc/shop/certs; echo price >data/price; echo first | tee html/page /etc/shop/certs/cert
		docker compose up -d; docker compose exec -T web sh -c 'echo order >/orders/a; echo photo >/media/a'
		colloid up --from-docker=shop --link-docker; colloid exec -T web sh -c 'for d in www orders media; do echo later >/$d/new; done'`)
	u.asRoot(upgradeCommand + "; echo renewed >/etc/shop/certs/cert")

	const update = "colloid moved update"
	const isUnchanged = "test ! -e /usr/bin/docker.distrib -a ! -e /etc/colloid/link -a ! -e /etc/colloid-directories-2.json; colloid status"
	u.step("status names the command, which refuses before any change", func() {
		u.asRoot("colloid moved unlink; echo stray >/opt/shop/media/stray")
		t.Log(u.expectAs("root", 2, update+" --yes", "--accept no-backup", "/opt/shop/media cannot be live", "nothing was changed"))
		t.Log(u.expectAs("root", 2, update+" --force --accept no-backup", "/opt/shop/media", "deploy and restart shop-proxy", "stop and start shop-web", "--yes"))
		u.asRoot(isUnchanged, update)
	})

	u.step("the update", func() {
		t.Log(u.asRoot(update+" --force --accept no-backup --yes", "up to date"))
		u.in("shop", "cat data/new /opt/shop/media/new /var/lib/docker/volumes/shop_orders/_data/new /opt/shop/media.before-colloid/stray", "later\nlater\nlater\nstray")

		u.withoutRestart(func() { u.asRoot(update, "up to date") })
		if status := u.asRoot("colloid status"); strings.Contains(status, update) || strings.Contains(status, "stale") {
			t.Errorf("status still has work:\n%s", status)
		}
	})

	u.step("cron's jobs have the link's key, and edits arrive", func() {
		u.awaitWords("shop", "docker compose exec -T proxy cat /certs/cert", "renewed")
		u.in("shop", `mv /root/.config/colloid /root/colloid-config; echo second | tee html/page /etc/shop/certs/cert
			docker compose exec -T proxy cat /certs/cert | grep second; docker compose restart web
			docker compose exec -T web cat /html/page | grep second; systemctl is-active colloid-edits.timer`)
	})

	// init has turned the edge on, because ports 80 and 443 were free.
	u.step("a stopped direct proxy takes the edge off its ports", func() {
		u.asRoot("rm -rf /root/.config/colloid; mv /root/colloid-config /root/.config/colloid; colloid cluster policy add runnerd 'port_min 80' --yes")
		u.registry.Push(t, "front:latest", boxImage(t, "front", nil))
		u.writeProject("front", `services: {web: {image: "REGISTRY/front:latest", stop_signal: SIGKILL, ports: ["80:80", "443:80"]}}`)

		const visit = "curl -sSfm 5 --retry 5 --retry-all-errors 127.0.0.1:443"
		u.in("front", "colloid up -d; ss -ltnp | grep edged; colloid stop; "+listenOn("80")+"; "+listenOn("443")+"; colloid start; "+visit, "welcome")
		u.awaitText("ss -ltnp 'sport = :443'", "edged")
	})
}
