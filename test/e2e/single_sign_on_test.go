package e2e

import (
	"archive/tar"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// The test deploys the project of the guide, with one more route that needs no sign-in.
func TestSingleSignOnInBrowser(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	directory := t.TempDir()
	build := exec.Command("go", "-C", "../sso", "build", "-trimpath", "-o", directory, "./provider", "github.com/oauth2-proxy/oauth2-proxy/v7")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	n := startNetworked(t, cluster.Options{Cells: 2, Helpers: []string{"edged"}, HelperPolicies: map[string]string{"edged": edgePolicy}}, nil)
	cell, issuer := n.Cells[0], net.JoinHostPort(n.Operator().String(), "9000")
	provider := exec.CommandContext(t.Context(), filepath.Join(directory, "provider"), issuer)
	n.check(n.Outside(provider.Start))
	t.Cleanup(func() { provider.Wait() })

	binary, err := os.ReadFile(filepath.Join(directory, "oauth2-proxy"))
	n.check(err)
	layer := imagetest.TarWith(t, map[string]string{"oauth2-proxy": string(binary)}, tar.Header{Name: "oauth2-proxy", Mode: 0o755})
	n.registry.Push(t, "sso:1", debimage.Image(t, v1.Config{Entrypoint: []string{"/oauth2-proxy"}}, layer))
	n.registry.Push(t, "wiki:1", debimage.Nginx(t, `underscores_in_headers on; default_type text/plain;
		server { listen 80; return 200 "$request_uri for <$http_x_auth_request_email>"; }`))

	guide, err := os.ReadFile("../../docs/guides/single-sign-on.md")
	n.check(err)
	project := strings.NewReplacer("yaml\n", "name: team\n", "nginx:1.27", n.in("wiki:1"), "quay.io/oauth2-proxy/oauth2-proxy", n.in("sso:1"),
		"ingress: wiki.example.com port=80", "ingress:\n      - wiki.example.com/public port=80 tls=local\n      - wiki.example.com port=80 tls=local",
		"port=4180", "port=4180 tls=local").Replace(strings.Split(string(guide), "```")[1])
	cell.ClientEnvironment = append(cell.ClientEnvironment, "OAUTH2_PROXY_OIDC_ISSUER_URL=http://"+issuer+"/oidc",
		"OAUTH2_PROXY_CLIENT_ID=client", "OAUTH2_PROXY_CLIENT_SECRET=secret", "OAUTH2_PROXY_COOKIE_SECRET="+strings.Repeat("s", 32))

	file := filepath.Join(t.TempDir(), "compose.yaml")
	for _, mistake := range []string{"sos:4180", "sso:4181"} {
		n.check(os.WriteFile(file, []byte(strings.Replace(project, "sso:4180", mistake, 1)), 0o600))
		if _, err := cell.Command(t.Context(), "up", "-d", "-f", file); !strings.Contains(fmt.Sprint(err), "forward_auth names") {
			t.Errorf("%s: got %v", mistake, err)
		}
	}

	n.check(os.WriteFile(file, []byte(project), 0o600))
	n.run(cell, 0, "up", "--wait", "-f", file)

	// Connections alternate between the edges, of which one is on another host than the services.
	edges := n.relayTo(n.Addresses("443")...)
	b := startBrowser(t, chromedp.Flag("ignore-certificate-errors", true), chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("host-resolver-rules", fmt.Sprintf("MAP wiki.example.com %s, MAP %s %s", edges, n.Operator(), n.relayTo(issuer))))
	forge := func(path, cookies, want string) {
		t.Helper()
		b.until(`window.answer = '', fetch(%q, {redirect: 'manual', credentials: %q,
			headers: {'X-Auth-Request-Email': 'boss', X_Auth_Request_Email: 'boss'}})
			.then(async r => answer = r.type + ' ' + r.status + ' ' + await r.text()), true`, path, cookies)
		b.until(`document.body.innerText = answer, answer.includes(%q)`, want)
	}

	b.do(chromedp.Navigate("https://wiki.example.com/notes?page=2"))
	b.shows("body", "/notes?page=2 for <jane.doe@example.com>")
	forge("/notes", "include", "for <jane.doe@example.com>")
	forge("/notes", "omit", "opaqueredirect")
	forge("/public", "include", "for <>")

	n.run(cell, 0, "stop", "team-sso", "--wait")
	forge("/notes", "include", "503")
}

// relayTo returns a loopback address whose connections lead to each of some addresses in the cells' network in turn.
func (n networked) relayTo(addresses ...string) net.Addr {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	n.check(err)
	n.t.Cleanup(func() { listener.Close() })

	pass := func(to, from net.Conn) {
		io.Copy(to, from)
		to.Close()
	}
	go func() {
		for i := 0; ; i++ {
			client, err := listener.Accept()
			if err != nil {
				return
			}

			server, err := n.Dial(n.t.Context(), "tcp", addresses[i%len(addresses)])
			if err != nil {
				client.Close()
				continue
			}
			go pass(client, server)
			go pass(server, client)
		}
	}()

	return listener.Addr()
}
