package e2e

import (
	"fmt"
	"os"
	"regexp"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/differential"
	"colloid.net/test/dockerd"
	"colloid.net/test/e2e/debimage"
)

const migratedProject = `name: shop
services:
  db:
    image: shop-redis
    volumes: ["db:/data"]
  web:
    image: shop-web
    init: true
    command: httpd -f -h /www
    ports: ["8080:80"]
    depends_on: [db]
    volumes: ["uploads:/www", "plugins:/seed"]
volumes: {db: {}, uploads: {}, plugins: {}}
`

// TestMigrationGuide runs the commands of the guide on a cell on which dockerd was started, and keeps running.
func TestMigrationGuide(t *testing.T) {
	testenv.Suite(t, "test-docker")
	dockerd.Needs(t)
	n := startNetworked(t, cluster.Options{Cells: 1}, nil)
	f := remoteFixture{n.signedOperator(""), n}
	n.reportOnFailure("shop")

	engine := dockerd.StartIn(t, n.Cells[0].Do)
	engine.Load(t, "shop-redis", debimage.Redis(t))
	engine.Load(t, "shop-web", differential.Images(t)["box"])
	engine.Run(t, "run", "--detach", "--publish", "8081:80", "shop-web", "httpd", "-f", "-h", "/www")
	n.shell(n.Cells[0].Do, "/usr/sbin/iptables -S FORWARD | grep -e '-P FORWARD DROP'")

	f.write("bin/docker", "#!/bin/sh\nexec "+engine.Bin+"/docker \"$@\"\n")
	f.write("compose.yaml", migratedProject)
	f.shell("docker compose up --detach; docker compose exec -T web sh -c 'echo uploaded >/www/photo; chown 33 /www/photo'")
	f.until("docker compose exec -T db redis-cli set order paid", "OK")

	guide, err := os.ReadFile("../../docs/guides/from-docker.md")
	n.check(err)
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllSubmatch(guide, -1) {
		f.shell(string(block[1]))
	}

	f.until(fmt.Sprintf("curl -sm 5 %s:8080/photo", n.Cells[0].Address), "uploaded")
	f.until(fmt.Sprintf("curl -sm 5 %s:8081", n.Cells[0].Address), "ok")
	f.shell("colloid exec web -- sh -c 'stat -c owner=%u /www/photo; cat /seed/link; echo get order | nc db 6379'",
		"owner=33", "seed", "paid")

	// iptables can still read the chain, which has each of Colloid's rules once.
	n.shell(n.Cells[0].Do, "test $(/usr/sbin/iptables -S FORWARD | grep -c colloid+) = 2")
}
