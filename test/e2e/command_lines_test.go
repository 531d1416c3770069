package e2e

import (
	"fmt"
	"strings"
)

// timedShop is the small project. Its services start and stop at once, so that all of the measured time is the orchestrator's.
// The verbs are the project's name and its published port.
const timedShop = `name: %[1]s
x-box: &box {image: localhost/box:1, command: sh -c "trap exit TERM; httpd -f -h /tmp & wait", expose: [80], restart: always}
services:
  db: {<<: *box, container_name: %[1]s_db, volumes: ["data:/data"], environment: {VERSION: "${DB:-0}"}}
  app: {<<: *box, container_name: %[1]s_app, depends_on: [db], environment: {VERSION: "${APP:-0}"}}
  proxy: {<<: *box, depends_on: [app], ports: ["%[2]d:80"], environment: {VERSION: "${PROXY:-0}"}}
  chatty: {<<: *box, command: sh -c "trap exit TERM; trap true HUP; seq 10000; httpd -f & until wait; do true; done"}
volumes: {data: {}}
`

// timedFleet returns the large project.
func timedFleet(name string) string {
	var file strings.Builder
	fmt.Fprintf(&file, "name: %s\nservices:\n", name)
	for number := range 30 {
		fmt.Fprintf(&file, "  s%d: {image: localhost/box:1, command: sh -c \"trap exit TERM; httpd -f & wait\", restart: always}\n", number)
	}
	return file.String()
}

// timedInputs creates the inputs in the working directory. Their content is random, so that no compression helps.
const timedInputs = `head -c 300M /dev/urandom >large; head -c 50M large >medium; head -c 1K large >small
for number in $(seq 110); do mkdir -p tree/$number/files; head -c 400K large | split -b 4K - tree/$number/files/; done`

// timedRoute is a set of the ways in which an operator reaches a host.
type timedRoute uint8

const (
	onHost timedRoute = 1 << iota
	byLink
	overSSH

	everyRoute = onHost | byLink | overSSH
)

// timedLine is one line of the benchmark. Its scripts run in the project's directory. $c is the command for a project, $d the one
// for a container, $db the name of the database's container, and $port the published port. $i has the inputs.
type timedLine struct {
	name   string
	routes timedRoute

	before, run, after string // only run is timed; after checks its result

	isFleet  bool // it uses the large project
	isSlow   bool // it runs only once
	isExempt bool // Colloid does more than Docker here, so the targets leave it out
}

// evictVolumes drops the data of both sides' volumes from the page cache.
const evictVolumes = `sync; find ` + dockerDataRoot + `/volumes /var/lib/colloid -type f -size +1M -exec dd if={} iflag=nocache count=0 \; || true`

// timedLines has the changes last, so that no other line meets a probation.
var timedLines = []timedLine{
	{name: "`ps`", routes: everyRoute, run: "$c ps"},
	{name: "`ps`, 30 services", routes: onHost | overSSH, run: "$c ps", isFleet: true},
	{name: "`docker ps`", routes: byLink, run: "$d ps"},
	{name: "`config`", routes: onHost, run: "$c config"},
	{name: "`logs --tail 10`", routes: everyRoute, run: "$c logs --tail 10 chatty"},
	{name: "`logs`, 10,000 lines", routes: onHost | overSSH, run: "$c logs --tail 10000 chatty >log", after: "test $(wc -l <log) = 10000"},
	{name: "`exec true`", routes: everyRoute, run: "$c exec -T db true"},
	{name: "`docker exec true`", routes: byLink, run: "$d exec $db true"},
	{name: "`kill -s HUP`", routes: onHost, run: "$c kill -s HUP chatty"},
	{name: "`run --rm true`", routes: onHost | overSSH, run: "$c run --rm --no-deps -T app true"},

	{name: "300 MiB into `exec`", routes: onHost, run: "$c exec -T db dd of=/dev/null bs=64k <$i/large"},
	{name: "300 MiB into `docker exec`", routes: byLink, run: "$d exec -i $db dd of=/dev/null bs=64k <$i/large"},
	{name: "50 MiB into `exec`", routes: overSSH, run: "$c exec -T db dd of=/dev/null bs=64k <$i/medium"},
	{name: "300 MiB out of `exec`", routes: onHost, run: "$c exec -T db dd if=/dev/zero bs=64k count=4800 | wc -c >size", after: "grep 314572800 size"},
	{name: "50 MiB out of `exec`", routes: overSSH, run: "$c exec -T db dd if=/dev/zero bs=64k count=800 | wc -c >size", after: "grep 52428800 size"},

	{name: "`cp` of 1 KiB in", routes: everyRoute, run: "$c cp $i/small proxy:/tmp/small"},
	{name: "`cp` of 300 MiB in", routes: onHost, before: "$c exec -T proxy rm -f /tmp/large", run: "$c cp $i/large proxy:/tmp/large"},
	{name: "`cp` of 300 MiB out", routes: onHost, before: ensureCopied("proxy", "/tmp/large"), run: "$c cp proxy:/tmp/large out", after: "cmp out $i/large; rm out"},
	{name: "`cp` of 11,000 files in", routes: onHost | overSSH, run: "$c cp $i/tree app:/tmp/tree$RANDOM"},
	{
		name: "`cp` of 11,000 files out", routes: onHost, before: ensureCopied("app", "/tmp/tree"), run: "$c cp app:/tmp/tree out$round",
		after: "diff -r out$round $i/tree",
	},
	{name: "`cp` of 300 MiB into a volume", routes: onHost, before: "$c exec -T db rm -f /data/large", run: "$c cp $i/large db:/data/large", isExempt: true},
	{name: "A cold read of 300 MiB in a volume", routes: onHost, before: ensureCopied("db", "/data/large") + "; " + evictVolumes, run: "$c exec -T db dd if=/data/large of=/dev/null bs=64k"},
	{
		name: "200 synced writes to a volume", routes: onHost, isExempt: true,
		run: "$c exec -T db sh -c 'for n in $(seq 200); do dd if=/dev/zero of=/data/log bs=4k count=1 seek=$n conv=fsync; done'",
	},
	{name: "300 MiB from a published port", routes: onHost, before: ensureCopied("proxy", "/tmp/large"), run: "curl -fsS -o /dev/null $address:$port/large"},
	{name: "200 connections to a published port", routes: onHost, before: ensureCopied("proxy", "/tmp/small"), run: `curl -fsS "$address:$port/small?[1-200]"`},

	{name: "`up -d`, unchanged", routes: everyRoute, run: "$c up -d"},
	{name: "`up -d`, unchanged, 30 services", routes: onHost | overSSH, run: "$c up -d", isFleet: true},
	{name: "`restart` of one service", routes: everyRoute, run: "$c restart app"},
	{name: "`restart`", routes: onHost, run: "$c restart"},
	{name: "`stop`", routes: onHost, run: "$c stop", after: "$c start"},
	{name: "`start`", routes: onHost, before: "$c stop", run: "$c start"},
	{name: "`down`, and `up -d`", routes: everyRoute, run: "$c down; $c up -d"},
	{name: "`down`, and `up -d`, 30 services", routes: onHost, run: "$c down; $c up -d", isFleet: true, isSlow: true},

	{name: "`up -d` with a change", routes: everyRoute, before: "echo APP=$RANDOM >>.env", run: "$c up -d"},
	{name: "`up -d` with a changed database and client", routes: onHost, before: `printf 'DB=%s\nAPP=%s\n' $RANDOM $RANDOM >>.env`, run: "$c up -d"},
	{name: "`up -d` with a change, old and new side by side", routes: onHost, before: "$c up --wait; echo PROXY=$RANDOM >>.env", run: "$c up -d"},
	{name: "`up --wait` with a change", routes: onHost, before: "echo APP=$RANDOM >>.env", run: "$c up --wait", isSlow: true, isExempt: true},
}

// ensureCopied returns a script that copies an input to the path of the same name in a service, unless it is there.
func ensureCopied(service, path string) string {
	return fmt.Sprintf("$c exec -T %[1]s test -e %[2]s || $c cp $i/$(basename %[2]s) %[1]s:%[2]s", service, path)
}
