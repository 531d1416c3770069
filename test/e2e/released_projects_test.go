package e2e

import (
	"archive/tar"
	"fmt"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/e2e/debimage"
)

// keptService is a service of the project site, which a released version deploys. To guard another feature against
// upgrades, add a service to keptServices. Its scripts run as root in the project's directory, and REGISTRY stands for
// the registry of keptImages.
type keptService struct {
	name    string
	since   int    // the first format that can deploy it
	compose string // its definition. *box merges a web server whose tag is $TAG
	prepare string // creates its files on the host
	fill    string // stores its data, during the first release
	check   string // must print want after each step
	want    string
	// isOnHost is set if the check needs something that no backup has.
	isOnHost bool
}

var keptServices = []keptService{{
	name: "data",
	compose: `{<<: *box, depends_on: {migrate: {condition: service_completed_successfully}},
      volumes: ["named:/named", /anonymous, "./data:/data", "./app.db:/app.db", "/srv/imported:/imported",
        {type: volume, source: parts, target: /part, volume: {subpath: part}}]}`,
	prepare: "mkdir -p data /srv/imported; echo directory >data/a; echo file >app.db; echo imported >/srv/imported/a",
	fill:    `colloid exec -T data sh -ec 'for path in /named/a /anonymous/a /data/a /app.db /imported/a /part/a; do echo $path >>$path; done; sync'`,
	check:   "colloid exec -T data cat /named/a /anonymous/a /data/a /app.db /imported/a /part/a",
	want:    "/named/a /anonymous/a directory /data/a file /app.db imported /imported/a /part/a",
}, {
	name:    "migrate",
	compose: `{<<: *box, command: sh -c "echo migrated >/named/schema; sync", volumes: ["named:/named"]}`,
	check:   "colloid exec -T data cat /named/schema",
	want:    "migrated",
}, {
	name: "copies",
	compose: `{<<: *box, tmpfs: [/scratch], secrets: [password], configs: [settings],
      volumes: ["./conf:/conf:ro", "./one.conf:/one.conf:ro", "/etc/localtime:/etc/localtime:ro"],
      x-colloid: {secret: TOKEN from file token}}`,
	prepare: `mkdir -p conf; echo directory >conf/a; echo file >one.conf; echo secret >password; echo config >settings; printf token >token`,
	check:   `colloid exec -T copies sh -c 'cat /conf/a /one.conf /run/secrets/password /settings; echo $TOKEN; stat -fc %T /scratch'`,
	want:    "directory file secret config token tmpfs",
}, {
	name:     "host-path",
	compose:  `{<<: *box, volumes: ["/srv/scans:/scans"]}`,
	prepare:  "install -d -o nobody -g nogroup /srv/scans",
	fill:     "colloid exec -T host-path sh -c 'echo scan >/scans/a'",
	check:    "colloid exec -T host-path cat /scans/a",
	want:     "scan",
	isOnHost: true,
}, {
	name:     "image-volume",
	compose:  `{<<: *box, image: "REGISTRY/declares-volume:${TAG}"}`,
	fill:     "colloid exec -T image-volume sh -c 'echo undeclared >/undeclared/a; sync'",
	check:    "colloid exec -T image-volume cat /undeclared/a",
	want:     "undeclared",
	isOnHost: true,
}, {
	name:    "web",
	compose: `{<<: *box, x-colloid: {ingress: [own.test port=80 tls=custom, local.test port=80 tls=local]}}`,
	check:   "curl -sSm 5 --cacert /etc/colloid/own.crt --connect-to ::127.0.0.1: https://own.test",
	want:    "welcome",
}, {
	name:     "local-ca",
	fill:     "colloid network ingress ca >ca.crt",
	check:    "curl -sSm 5 --cacert ca.crt --connect-to ::127.0.0.1: https://local.test",
	want:     "welcome",
	isOnHost: true,
}, {
	name:    "proxy",
	compose: `{<<: *box, image: "REGISTRY/proxy:${TAG}", ports: ["80:80"], x-colloid: {proxy_protocol: true}}`,
	check:   `curl -sSm 5 --interface 127.0.0.7 -H 'Host: other.test' http://127.0.0.1`,
	want:    "client 127.0.0.7",
}}

// keptHeader is the Compose file of the project site, without its services. The short probation only saves time.
const keptHeader = `x-box: &box {image: "REGISTRY/box:${TAG}", stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}}
x-colloid: {replicate: [./app.db, /srv/imported], host: {host1: [/srv/scans]}}
volumes: {named: {}, parts: {}}
secrets: {password: {file: password}}
configs: {settings: {file: settings}}
services:
`

// keptPolicy is the host policy that the project site needs.
const keptPolicy = `colloid cluster policy add runnerd 'port_min 80' 'path /srv/scans project=site'
	colloid cluster policy add edged 'certificate /etc/colloid/own.crt /etc/colloid/own.key'`

// keptTags are the values of $TAG: two releases of the old version, and one of today's.
var keptTags = []string{"1", "2", "3"}

// keptImages returns the images of the project site for a tag.
func keptImages(t *testing.T, tag string) map[string]v1.Image {
	proxy := `server { listen 80 proxy_protocol; add_header X-Tag ` + tag + `; return 200 "client $proxy_protocol_addr"; }`
	return map[string]v1.Image{
		"box":             boxImage(t, tag, nil),
		"declares-volume": boxImage(t, tag, map[string]struct{}{"/undeclared": {}}),
		"proxy":           debimage.Nginx(t, proxy),
	}
}

// boxImage returns a web server that has its tag in /libs/tag.
func boxImage(t *testing.T, tag string, volumes map[string]struct{}) v1.Image {
	files := imagetest.TarWith(t, map[string]string{"www/index.html": "welcome\n", "libs/tag": fmt.Sprintln(tag)},
		tar.Header{Name: "www/index.html"}, tar.Header{Name: "libs/tag"})
	return debimage.Image(t, v1.Config{Cmd: []string{"httpd", "-f", "-h", "/www"}, Volumes: volumes}, files)
}

// keptBlog is the project that meets the rules which can refuse an update. Its image has files at an anonymous volume's
// path, and host policy can make its snapshots fail.
const keptBlog = `services:
  web:
    image: REGISTRY/blog:latest
    stop_signal: SIGKILL
    ports: ["8081:80"]
    volumes: ["posts:/www", /libs]
    deploy: {update_config: {monitor: 1s}}
    x-colloid: {replication: snapshot}
volumes: {posts: {}}
`

// keptShop is the project that moves from Docker. Only Docker has a login for its registry.
const keptShop = `services:
  web:
    image: PRIVATE/shop:latest
    stop_signal: SIGKILL
    restart: always
    ports: ["8082:80"]
    volumes: ["./data:/www", "orders:/orders"]
    networks: {default: {aliases: [shop]}}
    deploy: {update_config: {monitor: 1s}}
volumes: {orders: {}}
`

// keptGate shares the shop's network, so that both move as a set. Its pages are a copy, which takes edits.
const keptGate = `services:
  front:
    image: PRIVATE/shop:latest
    stop_signal: SIGKILL
    restart: always
    ports: ["8083:80"]
    volumes: ["./pages:/www:ro"]
    deploy: {update_config: {monitor: 1s}}
networks: {default: {name: shop_default, external: true}}
`
