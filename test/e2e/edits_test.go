package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

// certbotProject has certbot's layout twice: in the project, and where Debian's certbot keeps it.
const certbotProject = `services:
  proxy:
    image: localhost/nginx:1
    container_name: proxy
    ports: ["80:80", "443:443"]
    stop_grace_period: 2s
    deploy: {update_config: {monitor: 1s}}
    volumes:
      - ./conf:/etc/nginx/conf.d:ro
      - ./html:/html:ro
      - ./certbot/conf:/certbot:ro
      - ./certbot/www:/challenges:ro
      - /etc/letsencrypt:/etc/letsencrypt:ro
`

const certbotSites = `client_header_timeout 10m;
server { listen 80; location /.well-known/acme-challenge/ { root /challenges; } location / { root /html; } }
server {
	listen 443 ssl; server_name project.test; root /html;
	ssl_certificate /certbot/live/project.test/fullchain.pem; ssl_certificate_key /certbot/live/project.test/privkey.pem;
}
server {
	listen 443 ssl; server_name system.test; root /html;
	ssl_certificate /etc/letsencrypt/live/system.test/fullchain.pem; ssl_certificate_key /etc/letsencrypt/live/system.test/privkey.pem;
}
`

// startPebbleOnHost is a script that runs the CA beside certbot. The CA finds the sites in /etc/hosts.
const startPebbleOnHost = `cd /opt/pebble
	echo '%s project.test system.test' >>/etc/hosts
	openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=localhost -addext subjectAltName=DNS:localhost 2>/dev/null
	echo '{"pebble": {"listenAddress": "127.0.0.1:14000", "certificate": "cert", "privateKey": "key", "httpPort": 80, "keyAlgorithm": "ecdsa",
		"profiles": {"default": {"validityPeriod": 7776000}}}}' >pebble.json
	systemd-run -q --same-dir -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 -E PEBBLE_AUTHZREUSE=0 ./pebble -config pebble.json`

// certbotSite is a name, and the directory of the certbot that has its certificate.
type certbotSite struct{ name, directory string }

// order returns the command that obtains a new certificate, as root's cron does.
func (s certbotSite) order(flags string) string {
	return byCron(fmt.Sprintf("cd /home/admin/site; REQUESTS_CA_BUNDLE=/opt/pebble/cert certbot certonly -n --force-renewal --agree-tos "+
		"--register-unsafely-without-email --server https://localhost:14000/dir --config-dir %s -d %s %s", s.directory, s.name, flags))
}

func (s certbotSite) readSerial() string {
	return "openssl x509 -noout -serial -in " + s.directory + "/live/" + s.name + "/cert.pem"
}

// visit returns a script that prints the serial number that a visitor gets at an address.
func (s certbotSite) visit(address fmt.Stringer) string {
	return fmt.Sprintf("timeout 10 openssl s_client -connect %s:443 -servername %s </dev/null 2>/dev/null | openssl x509 -noout -serial", address, s.name)
}

func TestCertbotRenewsTheCertificatesOfAMovedProxy(t *testing.T) {
	testenv.Full(t)
	store := imageStore{name: "classic", packages: append([]string{"certbot"}, dockerPackages...)}
	needDockerHostWith(t, store)
	t.Parallel()

	h := startDockerHostAmong(t, store, 3)
	h.loadImage("localhost/nginx:1", debimage.Nginx(t, ""))
	h.check(testenv.Build(h.home, "github.com/letsencrypt/pebble/v2/cmd/pebble"))
	h.shell("ssh root@host1 install -D /dev/stdin /opt/pebble/pebble <pebble")
	h.writeFile("site/compose.yaml", certbotProject)
	h.writeFile("site/conf/sites.conf", certbotSites)
	h.writeFile("site/html/index.html", "first\n")

	project := certbotSite{"project.test", "/home/admin/site/certbot/conf"}
	system := certbotSite{"system.test", "/etc/letsencrypt"}
	in := func(script string, texts ...string) string {
		t.Helper()
		return h.asRoot("cd ~admin/site; "+script, texts...)
	}

	serials := map[certbotSite]string{}
	renew := func(s certbotSite, flags string) {
		t.Helper()
		h.asRoot(s.order(flags), "Successfully received certificate")
		serial := strings.TrimSpace(h.asRoot(s.readSerial()))
		if serial == serials[s] {
			t.Fatalf("%s still has %s", s.name, serial)
		}
		serials[s] = serial
	}
	awaitCertificates := func(at fmt.Stringer) {
		t.Helper()
		for s, serial := range serials {
			h.awaitOn(h.host(3), `test "$(`+s.visit(at)+`)" = `+serial)
		}
	}

	h.step("the move", func() {
		h.asRoot(fmt.Sprintf(startPebbleOnHost, h.Address))
		h.awaitText("curl -sk https://localhost:14000/dir", "newOrder")
		renew(project, "--standalone")
		renew(system, "--standalone")

		h.shell("colloid init --no-ingress --packages v1 root@host1")
		key := strings.Fields(h.asRoot("colloid trust operator keygen 2>/dev/null"))
		h.shell("colloid trust add mover " + key[len(key)-1] + " --role admin")
		h.shell("colloid cluster policy add --yes runnerd 'port_min 80'")

		// Only the laptop can grant the link's key its rights.
		const move = "colloid up --from-docker=site --accept no-backup"
		refusal := h.expectAs("root", 1, "cd ~admin/site; mkdir certbot/www; docker compose up -d; "+move, "cannot manage the project yet")
		for _, remedy := range regexp.MustCompile("where you ran init, run `(.*)`").FindAllStringSubmatch(refusal, -1) {
			h.shell(remedy[1])
		}
		in(move, "site has moved from Docker")
		awaitCertificates(h.Address)
	})

	const webroot = "--webroot -w /home/admin/site/certbot/www --deploy-hook "
	for _, hook := range []string{"docker compose restart proxy", "docker kill -s HUP proxy", "docker exec proxy nginx -s reload"} {
		h.step("a webroot challenge, and "+hook, func() {
			for _, s := range []certbotSite{project, system} {
				renew(s, webroot+"'"+hook+"'")
				awaitCertificates(h.Address)
			}
		})
	}

	h.step("a standalone challenge", func() {
		for _, s := range []certbotSite{project, system} {
			renew(s, "--standalone --pre-hook 'docker compose stop proxy' --post-hook 'docker compose start proxy'")
			awaitCertificates(h.Address)
		}
	})

	h.step("an open connection survives the reload", func() {
		h.asRoot(`systemd-run -q -u visitor sh -c '{ printf "GET / HTTP/1.0\r\n"; until [ -e /run/finish ]; do sleep 0.1; done; printf "\r\n"; } |
			openssl s_client -quiet -connect system.test:443 >/run/answer 2>&1'`)
		h.awaitText("cat /run/answer", "verify")
		renew(system, webroot+"'docker exec proxy nginx -s reload'")
		awaitCertificates(h.Address)
		h.awaitText("touch /run/finish; cat /run/answer", "200 OK")
	})

	h.step("the timer sends a page without a command", func() {
		h.asAdmin("echo second >site/html/index.html")
		h.awaitText("curl -sm 5 system.test", "second")
		h.asRoot("journalctl -q -u colloid-edits", "site-proxy has the new /home/admin/site/html")
	})

	h.step("a rollback of a bad configuration survives a watchdog", func() {
		in(`sed -i 's|location / { root /html; }|location / { return 500; }|' conf/sites.conf; docker exec proxy nginx -s reload`)
		h.awaitText("curl -sm 5 system.test", "500 Internal")
		in("colloid rollback site 1 --yes --wait")
		in("docker restart proxy; systemctl start colloid-edits")
		h.awaitText("curl -sm 5 system.test", "first")
		awaitCertificates(h.Address)
	})

	h.step("a failover", func() {
		h.shell("colloid cells add --yes --packages v1 root@host2 root@host3")
		renew(system, webroot+"'docker kill -s HUP proxy'")
		awaitCertificates(h.Address)
		h.awaitOn(h.host(2), "colloid status | grep 'Three copies, automatic failover'")
		h.check(h.PowerOff())
		awaitCertificates(h.host(2).Address)
	})
}
