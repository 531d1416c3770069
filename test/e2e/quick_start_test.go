package e2e

import (
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

const quickStartProject = `services:
  web: {image: "box:1", stop_signal: SIGKILL, ports: ["8080:80"], volumes: ["./data:/www", "orders:/orders"]}
volumes: {orders: {}}
`

// The package stands in for the README's first step, because the hosts have no Go.
func TestReadmeQuickStartMovesAProject(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()
	h := startDockerHost(t)

	h.loadImage("box:1", boxImage(t, "1", nil))
	h.writeFile("shop/compose.yaml", quickStartProject)
	h.asRoot(`cd ~admin/shop; mkdir data; docker compose up -d; docker exec shop-web-1 sh -c 'echo 3 >/www/price; echo cake >/orders/a'`)

	// A directory stands in for the bucket. On a terminal, root agrees to the cluster, the destination and the move.
	local := strings.NewReplacer(
		"colloid init localhost\n", "colloid init localhost\ninstall -d -o colloid-backup /var/backups/colloid; systemctl restart colloid-backup\n",
		"s3:https://s3.example.com/bucket/colloid", "/var/backups/colloid", "'s3_key ACCESS_KEY_ID SECRET_ACCESS_KEY' ", "")
	h.writeFile("quick-start", local.Replace(documentedBlock(t, readme, "colloid init localhost")))
	t.Log(h.shell(`printf 'y\ny\ny\n' | ssh -tt root@host1 'cd ~admin/shop && sh -e ../quick-start'`))

	// Docker's copy has the same files, so colloid must see what the host and cron write from now on.
	h.asRoot("echo 4 >>~admin/shop/data/price; " + byCron("docker exec shop-web-1 sh -c 'echo pie >>/orders/a; echo 5 >>/www/price'"))
	h.same("the volumes", h.on(h.Host, "cd ~admin/shop; colloid exec -T web cat /www/price /orders/a"), "3\n4\n5\ncake\npie")
	h.same("the live directory", h.on(h.Host, "cat ~admin/shop/data/price"), "3\n4\n5")
	h.same("the site", h.on(h.Host, "curl -sSm 5 127.0.0.1:8080/price"), "3\n4\n5")
	h.asRoot("colloid backups ls", "shop")
}
