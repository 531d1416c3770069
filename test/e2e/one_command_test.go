package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

// ordinaryStore is Docker's classic store, on a host that also has ufw.
var ordinaryStore = imageStore{name: "classic", packages: slices.Concat(dockerPackages, []string{"ufw"})}

const ordinaryProxy = `networks: {web: {external: true}}
services:
  nginx:
    image: nginx:1
    restart: always
    ports: ["80:80"]
    networks: [web]
    volumes: ["./nginx.conf:/etc/nginx/conf.d/sites.conf", "/var/www/certbot:/var/www/certbot:ro"]
`

const ordinarySites = `server {
	listen 80;
	location /.well-known/ { root /var/www/certbot; }
	location /shop/ { proxy_pass http://shop-web-1/; }
	location /blog/ { proxy_pass http://blog-web-1/; }
	location /chat/ { proxy_pass http://chat-web-1/; }
	location /wiki/ { proxy_pass http://wiki-web-1/; }
}
`

// ordinarySite takes an image, and the source of the site's data.
const ordinarySite = `networks: {web: {external: true}}
volumes: {pages: {}}
services:
  web:
    image: %s
    command: httpd -f -h /www
    stop_signal: SIGKILL
    restart: always
    networks: [web]
    volumes: ["%s:/www"]
`

// ordinaryHost sets up a firewall, certbot's files and a nightly job, of whose calls the link refuses only the last.
const ordinaryHost = `: >/etc/ufw/sysctl.conf; ufw allow 22/tcp; ufw --force enable
mkdir -p /var/www/certbot /etc/letsencrypt/renewal /etc/cron.d
echo welcome >/var/www/certbot/index.html
printf '[renewalparams]\nwebroot_path = /var/www/certbot,\n' >/etc/letsencrypt/renewal/shop.conf
printf '#!/bin/sh\ncd /srv/shop\ndocker compose stop\ndocker export shop-web-1 -o /root/hunter2.tar\n' >/root/nightly; chmod +x /root/nightly
echo '0 3 * * * root /root/nightly' >/etc/cron.d/nightly
docker network create web`

// A server with ufw, a private registry, its own nginx, certbot and four sites moves without an edit or a further command.
func TestOrdinaryServerMovesWithOneCommand(t *testing.T) {
	testenv.Full(t)
	needDockerHostWith(t, ordinaryStore)
	t.Parallel()

	h := startDockerHostWith(t, ordinaryStore)
	registry, _ := h.startRegistry()
	h.asRoot("rm /etc/ssl/certs/registry.pem") // only Docker has the registry's authority
	box := debimage.Image(t, v1.Config{})
	registry.Push(t, "team/shop:1", box)
	registry.Wrap(passwords("anna", "secret"))
	h.loadImage("box:1", box)
	h.loadImage("nginx:1", debimage.Nginx(t, ""))

	h.asRoot("chown admin /srv; echo secret | docker login --username anna --password-stdin " + registry.Host + "\n" + ordinaryHost)
	h.writeFile("/srv/proxy/compose.yaml", ordinaryProxy)
	h.writeFile("/srv/proxy/nginx.conf", ordinarySites)
	for name, site := range map[string][2]string{
		"shop": {registry.Host + "/team/shop:1", "./data"}, "blog": {"box:1", "./data"}, "chat": {"box:1", "pages"}, "wiki": {"box:1", "pages"},
	} {
		h.writeFile("/srv/"+name+"/compose.yaml", fmt.Sprintf(ordinarySite, site[0], site[1]))
		h.asRoot(fmt.Sprintf("cd /srv/%s; docker compose up -d; docker exec %[1]s-web-1 sh -c 'echo %[1]s >/www/name'", name))
	}
	h.asRoot("cd /srv/proxy; docker compose up -d; touch nginx.conf; docker exec wiki-web-1 touch /note")

	h.initCluster()
	visit := func(path string) string {
		return h.shell("curl -fsS --retry 20 --retry-all-errors --retry-delay 1 -m 5 http://" + h.Address.String() + path)
	}
	h.same("the site under Docker", strings.TrimSpace(visit("/shop/name")), "shop")

	h.step("a deploy from another machine is refused", func() {
		h.shell("mkdir -p .config/colloid; ssh admin@host1 cat .config/colloid/operator.key >admin.key; chmod 600 admin.key")
		h.write("chat.yaml", fmt.Sprintf(ordinarySite, registry.Host+"/team/shop:1", "pages"))
		h.expect(2, "COLLOID_OPERATOR_KEY=admin.key colloid --ssh root@host1 -p chat -f chat.yaml up -d",
			"Docker on host1 has data of chat, in the volume chat_pages", "--start-empty", "--accept docker-network=web")
	})

	h.step("the move", func() {
		said := h.shell("yes | head -20 | ssh -tt admin@host1 'cd /srv/shop; colloid up'", "/root/nightly:4 runs docker export", "wiki-web-1: /note",
			"shop has moved from Docker")
		t.Log(said)

		_, plan, _ := strings.Cut(said, "Docker has the projects")
		plan, _, _ = strings.Cut(plan, "from Docker? [y/N]")
		questions, lines := strings.Count(said, "[y/N]"), strings.Count(plan, "\n")+1
		t.Logf("the move has asked %d questions, and its plan has %d lines", questions, lines)
		if questions > 8 || lines > 30 {
			t.Error("that is more than 8 questions, or 30 lines")
		}
		if strings.Contains(plan, "NOT moved, but saved in an image: proxy") {
			t.Error("the plan takes nginx's empty directories for files")
		}
		if strings.Contains(said, "hunter2") || strings.Contains(said, "nightly:3") || strings.Contains(said, "--accept stop") {
			t.Error("the move has shown an argument, has named a call that works, or has offered to stop a project")
		}
	})

	h.step("everything still works", func() {
		for _, site := range []string{"shop", "blog", "chat", "wiki"} {
			h.same("the site", strings.TrimSpace(visit("/"+site+"/name")), site)
		}

		h.asRoot("mkdir -p /var/www/certbot/.well-known/acme-challenge; echo token >/var/www/certbot/.well-known/acme-challenge/a")
		h.asRoot("curl -fsS 127.0.0.1/.well-known/acme-challenge/a", "token")
		h.asRoot("cd /srv/shop; docker compose pull; docker compose up -d; cd ../proxy; docker compose up -d", "proxy-nginx unchanged")
		h.asAdmin("! colloid status | grep -e stale -e no-updates")
	})
}
