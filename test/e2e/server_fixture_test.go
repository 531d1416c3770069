package e2e

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"colloid.net/test/e2e/debimage"
)

// serverStore is Docker's classic store, on a host that also has cron and logrotate.
var serverStore = imageStore{name: "classic", packages: slices.Concat(dockerPackages, []string{"cron", "logrotate"})}

// serverSite is the web server of a project behind the proxy. All three have the same name on the shared network.
const serverSite = `
  web:
    image: %s
    user: root
    init: true
    stop_signal: SIGTERM
    restart: unless-stopped
    command: httpd -f -h /www
    depends_on: {db: {condition: service_healthy}}
    networks: [default, web]
    volumes: ["./order:/www/cgi-bin/order:ro"%s]
`

const serverHead = "networks: {web: {external: true}}\nvolumes: {db: {}}\nservices:"

const serverPostgreSQL = serverHead + `
  db:
    image: postgres:15
    restart: always
    volumes: ["db:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, start_period: 2m}`

const serverRedis = serverHead + `
  db:
    image: redis:7
    restart: always
    command: redis-server --protected-mode no --appendonly yes --appendfsync always
    volumes: ["db:/data"]
    healthcheck: {test: "redis-cli ping | grep PONG", interval: 2s, start_period: 2m}`

// serverOrder returns a CGI script that confirms an order once some commands have stored $order.
func serverOrder(commands string) string {
	return "#!/bin/sh -e\norder=$HTTP_HOST:$QUERY_STRING\n" + commands + "\nprintf 'Content-Type: text/plain\\r\\n\\r\\nconfirmed'\n"
}

const insertOrder = `psql -qh db -c "INSERT INTO orders VALUES ('$order')"`

// serverFiles are the files of the projects, by their paths in /srv. The last digit of an order chooses its site.
var serverFiles = map[string]string{
	"proxy/compose.yaml": `networks: {web: {external: true}}
services:
  nginx:
    image: nginx:1
    restart: always
    ports: ["80:80"]
    networks: [web]
    volumes: ["./sites.conf:/etc/nginx/conf.d/sites.conf:ro", "./logs:/var/log/nginx"]
`,
	"proxy/sites.conf": `upstream shop { server shop-web-1; }
upstream blog { server blog-web-1; }
upstream chat { server chat-web-1; }
map $args $site { default shop; ~[147]$ blog; ~[258]$ chat; }
server {
	listen 80;
	access_log /var/log/nginx/access.log;
	location / { proxy_pass http://$site; proxy_set_header Host $host; }
}
`,
	"shop/compose.yaml": serverPostgreSQL + fmt.Sprintf(serverSite, "postgres:15", `, "./files:/files"`),
	"shop/order": serverOrder(`[ "$QUERY_STRING" != runs ] || { printf 'Content-Type: text/plain\r\n\r\n'; exec psql -Ath db -c 'SELECT count(*) FROM runs'; }
` + insertOrder + "\necho $order >>/files/orders\nsync /files/orders"),
	"blog/compose.yaml": serverPostgreSQL + fmt.Sprintf(serverSite, "postgres:15", ""),
	"blog/order":        serverOrder(insertOrder),
	"chat/compose.yaml": serverRedis + fmt.Sprintf(serverSite, "redis:7", ""),
	"chat/order":        serverOrder(`redis-cli -h db rpush orders $order | grep -qx '[0-9][0-9]*'`),
	"notes/compose.yaml": `services:
  web: {image: "redis:7", user: root, init: true, restart: always, command: httpd -f -h /etc, ports: ["8081:80"], volumes: ["/var/run/docker.sock:/socket"]}
`,
}

// serverStores has the commands that list a site's orders. They work before and after the move, because docker gets linked.
var serverStores = map[string][]string{
	"shop": {"docker exec shop-db-1 psql -Atc 'TABLE orders'", "docker exec shop-web-1 cat /files/orders"},
	"blog": {"docker exec blog-db-1 psql -Atc 'TABLE orders'"},
	"chat": {"docker exec chat-db-1 redis-cli lrange orders 0 -1"},
}

func siteOf(order int) string { return []string{"shop", "blog", "chat"}[order%10%3] }

// serverHost sets up what a server has besides Docker. Its unit is the usual one for a Compose project.
const serverHost = `for project in proxy shop; do
cat >/etc/systemd/system/$project.service <<END
[Unit]
Requires=docker.service
After=docker.service
[Service]
Type=oneshot
RemainAfterExit=yes
WorkingDirectory=/srv/$project
ExecStart=/usr/bin/docker compose up -d
ExecStop=/usr/bin/docker compose down
[Install]
WantedBy=multi-user.target
END
done
cat >/etc/logrotate.d/proxy <<END
/srv/proxy/logs/access.log {
	su root root
	daily
	rotate 3
	missingok
	postrotate
		docker kill -s USR1 proxy-nginx-1
	endscript
}
END
crontab - <<END
* * * * * docker exec shop-db-1 pg_dumpall | gzip >/var/backups/shop.sql.gz
* * * * * tar -C /srv/shop -czf /var/backups/files.tar.gz files
* * * * * cd /srv/shop && docker compose exec -T db psql -U postgres -c 'CALL nightly()'
END
systemctl enable --now shop proxy
sync`

const (
	serverFlags = " --from-docker=proxy,shop,blog,chat --accept no-backup"
	// serverContainers lists the proxy last, because nginx needs the names of its upstreams.
	serverContainers = "shop-db-1 blog-db-1 chat-db-1 shop-web-1 blog-web-1 chat-web-1 proxy-nginx-1"
)

// server is a Docker host with a proxy, three projects behind it, and one unrelated project.
type server struct {
	dockerHost
	customers []*customer
}

// startServer boots some hosts. The first runs the projects under Docker, takes orders, and is a cluster.
func startServer(t *testing.T, hosts int) *server {
	t.Helper()
	h := startDockerHostAmong(t, serverStore, hosts)
	for _, other := range h.hosts.Except(h.Host) {
		h.on(other, "systemctl disable --now docker.socket docker containerd cron")
	}

	h.loadImage("postgres:15", debimage.PostgreSQL(t))
	h.loadImage("redis:7", debimage.Redis(t))
	h.loadImage("nginx:1", debimage.Nginx(t, ""))
	h.asRoot("chown admin /srv")
	for path, content := range serverFiles {
		h.writeFile("/srv/"+path, content)
	}

	h.asRoot(`cd /srv; chmod +x */order; install -d -o admin shop/files proxy/logs; touch shop/files/orders
		docker network create web
		for project in shop blog chat notes; do docker compose --project-directory $project up -d --wait & done; wait
		for project in shop blog; do docker exec $project-db-1 psql -c 'CREATE TABLE orders (name text)'; done
		docker exec shop-db-1 psql -c 'CREATE TABLE runs (at timestamp)' -c 'CREATE PROCEDURE nightly() LANGUAGE sql AS $$INSERT INTO runs VALUES (now())$$'`)
	h.asRoot(serverHost)
	h.initCluster()
	h.trapDocker()
	return &server{dockerHost: h, customers: []*customer{startCustomer(h)}}
}

// trapDocker lets /run/trap pause the Docker commands of admin's moves, as trappedDocker does, also once docker is linked.
func (h dockerHost) trapDocker() {
	h.t.Helper()
	h.writeFile("trap", `#!/bin/sh
pause() { while grep -qsx "$1" /run/trap; do touch /run/trapped; sleep 0.1; done; }
[ "$1" = --host ] || exec /usr/lib/real/docker "$@"
pause "before-$3"
/usr/lib/real/docker "$@" || exit
pause "$3"
`)
	h.asRoot("mkdir /usr/lib/real; mv /usr/bin/docker /usr/lib/real; install ~admin/trap /usr/bin/docker; sync")
}

// pauseMove begins the move in a project's directory, and returns once it has paused at a step.
func (s *server) pauseMove(project, step string) {
	s.t.Helper()
	s.asRoot("rm -f /run/trapped /home/admin/status; echo " + step + " >/run/trap")
	s.asAdmin("cd /srv/" + project + `; (set +e; sh -c 'echo $$ >~/pid; exec env --default-signal colloid up` + serverFlags + `'
		echo $? >~/status) >~/said 2>&1 &`)
	s.awaitMove("test -e /run/trapped -o -e /home/admin/status")
	s.asRoot("test -e /run/trapped || { cat /home/admin/said; false; }")
}

// awaitSites waits until each site has confirmed another order of a customer.
func (c *customer) awaitSites() {
	c.host.t.Helper()
	before, _ := c.orders()
	c.host.wait("each site to confirm an order", func(context.Context) error {
		now, _ := c.orders()
		for site := range serverStores {
			if !slices.ContainsFunc(now[len(before):], func(order int) bool { return siteOf(order) == site }) {
				return fmt.Errorf("%s has confirmed none", site)
			}
		}
		return nil
	})
}

// checkSites fails unless all sites serve on the first host, and have each order that they have confirmed.
func (s *server) checkSites() {
	s.t.Helper()
	s.customers[0].awaitSites()

	wanted := map[string][]string{}
	for _, c := range s.customers {
		confirmed, _ := c.orders()
		for _, order := range confirmed {
			wanted[siteOf(order)] = append(wanted[siteOf(order)], c.host.Address.String()+":"+strconv.Itoa(order))
		}
	}

	for site, reads := range serverStores {
		for _, read := range reads {
			stored := strings.Fields(s.asRoot(read))
			if lost := slices.DeleteFunc(slices.Clone(wanted[site]), func(order string) bool { return slices.Contains(stored, order) }); len(lost) > 0 {
				s.t.Fatalf("%s lacks the confirmed orders %v", read, lost)
			}
		}
	}
}

// checkMoved fails unless Docker runs only the unrelated project, and the shop's directory is live.
func (s *server) checkMoved() {
	s.t.Helper()
	s.same("Docker's containers", strings.TrimSpace(s.asRoot("docker.distrib ps --format '{{.Names}}'")), "notes-web-1")
	s.asRoot("curl -s --retry 9 --retry-all-errors 127.0.0.1:8081/passwd", "root")
	s.asRoot("test ! -e /etc/colloid/move.json; docker exec shop-web-1 sh -c 'echo live >/files/probe'; cat /srv/shop/files/probe", "live")
}
