package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/test/e2e/debimage"
)

// dockerShop has PostgreSQL, two named volumes, two directories and its own proxy on port 80. Its two groups of
// volumes are of different kinds.
const dockerShop = `services:
  db:
    image: shop-db:15
    container_name: shop_db
    restart: always
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 2m}
  web:
    image: shop-db:15
    user: root
    init: true
    stop_signal: SIGTERM
    restart: unless-stopped
    command: httpd -f -h /www
    depends_on: {db: {condition: service_healthy}}
    volumes: ["uploads:/uploads", "./files:/files", "./private:/private", "./order:/www/cgi-bin/order:ro"]
    x-colloid: {replication: snapshot}
  proxy:
    image: shop-proxy:1
    restart: on-failure:7
    ports: ["80:80"]
    depends_on: [web]
volumes: {db: {}, uploads: {}}
`

// shopAccepts lets dockerShop move. The cluster has no backups, and the volumes of web are not synchronous.
const shopAccepts = " --accept no-backup --accept stale-directory"

// dockerShopOrder confirms an order once the database, a volume and both directories have it.
const dockerShopOrder = `#!/bin/sh -e
psql -qh db -c "INSERT INTO orders VALUES ($QUERY_STRING)"
for directory in /uploads /files /private; do
	echo "$QUERY_STRING" >>$directory/orders
	sync $directory/orders
done
printf 'Content-Type: text/plain\r\n\r\nconfirmed'
`

// startDockerShop runs dockerShop under Docker, in the directory shop of the user admin. Only root can read ./private.
func startDockerShop(t *testing.T) dockerHost {
	t.Helper()
	return startDockerHost(t).runShop()
}

// runShop is like startDockerShop on a host that runs already.
func (h dockerHost) runShop() dockerHost {
	t := h.t
	t.Helper()
	h.loadImage("shop-db:15", debimage.PostgreSQL(t))
	h.loadImage("shop-proxy:1", debimage.Nginx(t, "server { listen 80; location / { proxy_pass http://web; } }"))

	h.writeFile("shop/compose.yaml", dockerShop)
	h.writeFile("shop/order", dockerShopOrder)
	h.asAdmin(`cd shop; chmod +x order; mkdir files; sudo install -d -m 700 -o 999 private
		sudo docker compose up -d --wait
		sudo docker exec shop_db psql -c 'CREATE TABLE orders (number int)'
		sudo docker compose exec -T web sh -c 'touch /uploads/orders /files/orders /private/orders; echo note >/outside'; sync`)
	return h
}

// customer places orders at the host's port 80 until the test ends.
type customer struct {
	host dockerHost

	mutex      sync.Mutex
	confirmed  []int
	last       time.Time
	longestGap time.Duration
}

func startCustomer(h dockerHost) *customer {
	c := &customer{host: h}
	dial := func(ctx context.Context, network, address string) (conn net.Conn, err error) {
		err = h.hosts.AtOperator(func() error {
			conn, err = new(net.Dialer).DialContext(ctx, network, address)
			return err
		})
		return conn, err
	}
	client := &http.Client{Timeout: 3 * time.Second, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}

	var done sync.WaitGroup
	h.t.Cleanup(done.Wait)
	done.Go(func() {
		for number := 1; h.t.Context().Err() == nil; number++ {
			c.order(client, number)
			time.Sleep(100 * time.Millisecond)
		}
	})

	c.awaitOrders()
	return c
}

func (c *customer) order(client *http.Client, number int) {
	reply, err := client.Get(fmt.Sprintf("http://%s/cgi-bin/order?%d", c.host.Address, number))
	if err != nil {
		return
	}
	defer reply.Body.Close()

	if text, _ := io.ReadAll(reply.Body); string(text) != "confirmed" {
		return
	}

	c.mutex.Lock()
	defer c.mutex.Unlock()

	if len(c.confirmed) > 0 {
		c.longestGap = max(c.longestGap, time.Since(c.last))
	}
	c.confirmed = append(c.confirmed, number)
	c.last = time.Now()
}

// orders returns the confirmed orders, and the longest time between two of them.
func (c *customer) orders() ([]int, time.Duration) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	return slices.Clone(c.confirmed), c.longestGap
}

// awaitOrders waits until the shop has confirmed some more orders.
func (c *customer) awaitOrders() {
	c.host.t.Helper()
	before, _ := c.orders()
	c.host.wait("the shop to confirm orders", func(context.Context) error {
		if now, _ := c.orders(); len(now) < len(before)+3 {
			return fmt.Errorf("it has confirmed %d", len(now))
		}
		return nil
	})
}

// checkOrders fails unless all four stores have each confirmed order. exec begins a command that runs something in a service.
func (c *customer) checkOrders(exec string) {
	c.host.t.Helper()
	c.awaitOrders()
	confirmed, _ := c.orders()

	for _, read := range []string{"db psql -Atc 'TABLE orders'", "web cat /uploads/orders", "web cat /files/orders", "web cat /private/orders"} {
		stored := strings.Fields(c.host.asAdmin("cd shop; " + exec + " " + read))
		lost := slices.DeleteFunc(slices.Clone(confirmed), func(number int) bool { return slices.Contains(stored, strconv.Itoa(number)) })
		if len(lost) > 0 {
			c.host.t.Fatalf("%s lacks the confirmed orders %v", read, lost)
		}
	}
}
