package e2e

import (
	"fmt"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/differential"
)

// startWithBox returns an operator beside a Compose file, in which %q stands for an image with BusyBox.
func startWithBox(t *testing.T, project string) remoteFixture {
	n := startNetworked(t, cluster.Options{Cells: 1}, nil)
	n.reportOnFailure("shop")
	n.registry.Push(t, "box:1", differential.Images(t)["box"])

	f := remoteFixture{n.signedOperator(""), n}
	f.write("compose.yaml", fmt.Sprintf(project, n.in("box:1")))
	return f
}

const configuredProject = `name: shop
x-box: &box {image: %q, user: "1000", stop_signal: SIGKILL, restart: always, deploy: {update_config: {monitor: 1s}}}
services:
  db: {<<: *box, command: sh -c "grep seed /seed/file && exec httpd -f", expose: [80], volumes: ["data:/seed"]}
  metrics: {<<: *box, user: "65534", volumes: ["./conf:/conf"]}
  hardened: {<<: *box, cap_drop: [ALL], volumes: ["./conf:/conf", "./single:/etc/single"]}
volumes: {data: {}}
x-colloid: {replicate: [./single]}
`

func TestCopyRepairsAServiceInAnyState(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startWithBox(t, configuredProject)
	f.shell("mkdir conf; echo original | tee conf/file single; echo typo >bad; echo seed >good; chmod 600 bad good; colloid up --wait")

	f.shell("colloid cp good metrics:/conf/file; colloid exec -u 0 metrics cat /conf/file", "seed")
	f.shell("colloid cp bad hardened:/conf/file; colloid exec -u 0 metrics cat /conf/file", "typo")
	f.shell(`colloid cp good hardened:/etc/single; test "$(colloid exec hardened cat /etc/single)" = seed`)

	// The release is as good as it was, so no advice may lead to a rollback.
	f.shell("colloid cp bad db:/seed/file; ! colloid restart --wait db")
	f.until("colloid status || true", "colloid cp")
	f.shell("! colloid status | grep rollback")
	f.shell("colloid cp db:/seed/file seen; cat seen", "typo")
	f.shell("colloid cp good db:/seed/file; colloid restart --wait db; colloid exec db stat -c owner=%u /seed/file", "owner=1000")

	f.shell("colloid down; colloid cp db:/seed/file seen; cat seen", "seed")
	f.expect(1, "colloid cp good db:/tmp/file", "not on one of its volumes")
	f.until("colloid ps -A | grep -c run- || true", "0")
	f.shell("grep -rah 'copy from' "+f.n.Cells[0].Directory+"/runnerd/audit* | tail -n 1", "stateful.shop-db")

	// Permission for one-off jobs is not permission for the service's files.
	f.check(f.n.WritePolicy(0, f.n.basicPolicy(f.n.Cluster)+"exec job.*\n"))
	f.expect(1, "colloid cp bad db:/seed/file", "disabled for stateful.shop-db")
}

const chainedProject = `name: shop
x-box: &box {image: %q, stop_signal: SIGKILL}
services:
  db: {<<: *box, volumes: ["./data:/data"]}
  app: {<<: *box, depends_on: [db], volumes: ["./data:/data"]}
`

func TestRollbackUndoesTheMigrationOfARun(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	f := startWithBox(t, chainedProject)
	f.shell("mkdir data; seq 1000 >data/rows; colloid up --wait", "data is stale from now on", "Rename the directory")
	f.shell("mv data data.old; colloid exec db sh -c 'echo 1001 >>/data/rows'")

	f.shell("colloid down; colloid up -d; ! colloid releases | grep '^2 '")

	f.n.registry.Push(t, "box:1", differential.Images(t)["volume"])
	const migrate, count = "colloid run --rm app sh -c 'seq 10 >/data/rows' 2>said; ", "colloid exec db wc -l /data/rows"
	f.shell("colloid pull; "+migrate+"$(grep -o 'colloid restore[^`]*' said) --yes; "+count, "1001 ")
	f.shell(migrate+migrate+"colloid up -d; "+count, "10 ")
	f.shell("colloid rollback --with-data --yes --wait; "+count, "just before a one-off job", "1001 ")
}
