package e2e

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

const largeShop = `services:
  db:
    image: shop-db:15
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
  web:
    image: shop-db:15
    user: root
    init: true
    stop_signal: SIGTERM
    command: httpd -f -h /www
    ports: ["80:80"]
    depends_on: {db: {condition: service_healthy}}
    volumes: ["./files:/files", "./order:/www/cgi-bin/order:ro"]
volumes: {db: {}}
`

// largeShopOrder also changes 20 rows anywhere in a table of %d.
const largeShopOrder = `#!/bin/sh -e
psql -qh db -c "INSERT INTO orders VALUES ($QUERY_STRING);
	UPDATE stock SET sold = sold + 1 WHERE id = ANY (ARRAY(SELECT (random() * %d)::int FROM generate_series(1, 20)))"
printf 'Content-Type: text/plain\r\n\r\nconfirmed'
`

// timedMove prints the move's messages with their times, and the peak memory of the largest CLI process in KiB.
const timedMove = `cd shop; began=$(date +%s)
	while sleep 0.5; do cat /proc/[0-9]*/status 2>/dev/null | awk '/^Name:/ { name = $2 } /^VmHWM:/ && name == "colloid" { print $2 }' || :
	done >~/peaks 2>&1 & sampler=$!
	colloid up --from-docker=shop --link-docker --accept no-backup 2>&1 | while read -r line; do echo "$(($(date +%s) - began)) s: $line"; done
	kill $sampler; sort -n ~/peaks | tail -1`

// TestBenchmarkMove prints the downtime of a move from Docker, and the CLI's peak memory. It is "make bench-move". At 100 in
// COLLOID_MOVE_PERCENT, the project has a busy PostgreSQL of 4 GiB, and 10 GiB in 300,000 files that do not change.
func TestBenchmarkMove(t *testing.T) {
	testenv.Suite(t, "bench-move")
	percent, err := strconv.Atoi(cmp.Or(os.Getenv("COLLOID_MOVE_PERCENT"), "1"))
	if err != nil || percent < 1 {
		t.Fatal("COLLOID_MOVE_PERCENT must be a positive number")
	}

	needDockerHost(t)
	if percent > 1 { // the smallest size only shows that the benchmark works
		testenv.Admit(t, testenv.Exclusive)
	}

	h := startDockerHost(t)
	h.growDisk(20 + percent/2)

	// Seven rows fill a page.
	rows := percent * (4 << 30) / 100 / 8192 * 7
	h.loadImage("shop-db:15", debimage.PostgreSQL(t))
	h.writeFile("shop/compose.yaml", largeShop)
	h.writeFile("shop/order", fmt.Sprintf(largeShopOrder, rows))
	h.runLong(fmt.Sprintf(`cd shop; chmod +x order
		for i in $(seq %d); do mkdir -p files/$i; head -c 35000K /dev/urandom | split -b 35K -a 3 - files/$i/; done`, 3*percent))
	h.runLong(fmt.Sprintf(`cd shop; sudo docker compose up -d --wait
		sudo docker compose exec -T db psql -c 'CREATE TABLE orders (number int)' \
			-c "CREATE TABLE stock AS SELECT id, 0 AS sold, repeat(md5(id::text), 32) AS text FROM generate_series(1, %d) id" \
			-c 'CREATE INDEX ON stock (id)' -c 'VACUUM ANALYZE' -c CHECKPOINT`, rows))

	h.initCluster()
	time.Sleep(time.Minute) // younger files are read in every pass

	customer := startCustomer(h)
	said := h.runLong(timedMove, "shop has moved from Docker")
	customer.awaitOrders()
	t.Log(said)

	confirmed, gap := customer.orders()
	h.asAdmin(fmt.Sprintf(`cd shop; test "$(colloid exec -T db psql -Atc 'SELECT count(*) FROM orders')" -ge %d`, len(confirmed)))
	h.asAdmin(fmt.Sprintf(`cd shop; test "$(colloid exec -T web find /files -type f | wc -l)" = %d`, 3000*percent))

	words := strings.Fields(said)
	peak, err := strconv.Atoi(words[len(words)-1])
	h.check(err)
	fmt.Printf("BENCH move_downtime_s %.1f\nBENCH move_cli_peak_mib %d\n", gap.Seconds(), peak>>10)
}

// runLong is like asAdmin without a time limit.
func (h dockerHost) runLong(script string, texts ...string) string {
	h.t.Helper()
	h.writeFile("long.sh", script)
	h.asAdmin("rm -f status; (set +e; sh -e long.sh; echo $? >status) >said 2>&1 &")

	_, err := h.Run(h.t.Context(), "until test -s /home/admin/status; do sleep 1; done")
	h.check(err)
	return h.asAdmin("cat said; exit $(cat status)", texts...)
}

// growDisk restarts the host with a larger disk.
func (h dockerHost) growDisk(gibibytes int) {
	h.t.Helper()
	h.asRoot("sync")
	h.check(h.PowerOff())

	const script = `truncate -s "$2"G "$1"; e2fsck -fp "$1" || test $? = 1; resize2fs "$1"`
	if output, err := exec.Command("sh", "-ec", script, "sh", h.Directory+"/disk", strconv.Itoa(gibibytes)).CombinedOutput(); err != nil {
		h.t.Fatalf("grow the disk: %v: %s", err, output)
	}
	h.check(h.PowerOn(h.t.Context()))
}
