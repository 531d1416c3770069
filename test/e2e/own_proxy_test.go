package e2e

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// The first two cells are edges, and the proxy runs on the first.
func TestOwnProxySeesOutsiders(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Security)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 3, Public: true, Helpers: []string{"edged"}, PolicyLines: "port_min 80"}, nil)
	edges := n.Cells[:2]
	for i := range edges {
		n.check(n.WriteHelperPolicy(i, "edged", edgePolicy))
	}
	n.shows(edges[0], "network ingress", " up ", 2)

	// Port 443 has no TLS here, so its connections are passed on like those without a server name.
	n.registry.Push(t, "plain:1", debimage.Nginx(t, `server { listen 80; listen 443; return 200 $remote_addr; }`))
	n.registry.Push(t, "header:1", debimage.Nginx(t, `server { listen 80 proxy_protocol; listen 443 proxy_protocol;
		set_real_ip_from 198.19.255.1; real_ip_header proxy_protocol; return 200 $remote_addr; }`))
	apply := func(image, settings string, flags ...string) {
		const format = "spread proxy { image %s; constraint number=0; port 80:80; port 443:443; %s }"
		n.run(edges[0], 0, append([]string{"apply", "--wait", "-f", n.file(fmt.Sprintf(format, n.in(image), settings))}, flags...)...)
	}
	expect := func(edge netip.Addr, want string) {
		t.Helper()
		for _, url := range []string{"http://other.test", "http://other.test:443"} {
			if got, err := fetchPage(n.edgeClient(edge.String(), nil), url); err != nil || !strings.HasPrefix(got, want) {
				t.Errorf("%s at %s: the proxy sees %q (%v), want %s", url, edge, got, err, want)
			}
		}
	}

	// In a cluster without routes, the proxy is direct.
	client4, client6 := n.PublicOperator()
	apply("plain:1", "")
	own4, own6 := edges[0].Public()
	expect(own4, client4.String())
	expect(own6, "") // it listens only on IPv4

	site := n.file("spread site { image " + n.in("plain:1") + "; ingress shop.test port=80 tls=none }")
	if result, err := edges[0].Run(t.Context(), "apply", "-f", site); !strings.Contains(result.Errors, "--accept behind-edge") {
		t.Errorf("a route beside a direct proxy: %+v, %v", result, err)
	}

	apply("plain:1", "", "--accept", "behind-edge")
	n.run(edges[0], 0, "apply", "--wait", "-f", site)
	for _, cell := range n.Cells {
		ipv4, ipv6 := cell.Public()
		expect(cell.Address, "10.")
		expect(ipv4, "198.19.255.1")
		expect(ipv6, "198.19.255.1")
	}

	apply("header:1", "proxy_protocol true")
	for _, cell := range edges {
		ipv4, ipv6 := cell.Public()
		expect(ipv4, client4.String())
		expect(ipv6, client6.String())
	}

	n.eventually("the third host to refuse clients", func() error {
		conn, err := n.Dial(t.Context(), "tcp", net.JoinHostPort(n.Cells[2].Address.String(), "80"))
		if err != nil {
			return nil
		}
		conn.Close()
		return fmt.Errorf("%s accepts PROXY headers from anyone", conn.RemoteAddr())
	})
}

func TestTunnelIsTrustedByItsName(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	policies := map[string]string{"edged": edgePolicy + "trusted_proxies workload=tunnel\n"}
	n := startNetworked(t, cluster.Options{Cells: 1, Helpers: []string{"edged"}, HelperPolicies: policies, PolicyLines: "exec spread.*"}, nil)
	cell := n.Cells[0]

	n.registry.Push(t, "web:1", debimage.Nginx(t, `server { listen 80; return 200 "$http_x_real_ip $http_x_forwarded_proto"; }`))
	web := "spread web { image " + n.in("web:1") + "; ingress shop.test port=80 tls=local\n" +
		"ingress wiki.test port=80 tls=none allow=workload=tunnel }\n"
	n.run(cell, 0, "apply", "--wait", "-f", n.file(web+n.idle("spread tunnel", 0, "network own")+n.idle("spread other", 0)))

	for visit, want := range map[string]string{
		"tunnel shop.test": "198.51.100.7 https", "other shop.test": "308",
		"tunnel wiki.test": "198.51.100.7 https", "other wiki.test": "403",
	} {
		workload, host, _ := strings.Cut(visit, " ")
		result, err := cell.Run(t.Context(), "exec", workload, "--", "wget", "-SqO-", "--header", "Host: "+host,
			"--header", "X-Forwarded-For: 198.51.100.7", "--header", "X-Forwarded-Proto: https", "http://edge.colloid.internal")
		if !strings.Contains(result.Output+result.Errors, want) {
			t.Errorf("%s: got %+v and %v, want %s", visit, result, err, want)
		}
	}
}

func TestGuardOutlastsAFailedUpdate(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 1, Helpers: []string{"edged"}, HelperPolicies: map[string]string{"edged": edgePolicy}}, nil)
	cell := n.Cells[0]

	n.registry.Push(t, "sso:1", debimage.Nginx(t, `server { listen 80; return 401; }`))
	n.registry.Push(t, "web:1", debimage.Nginx(t, `server { listen 80; return 200 "old <$http_remote_user>"; }`))
	n.registry.Push(t, "web:2", debimage.Nginx(t, `broken;`))
	n.registry.Push(t, "web:3", debimage.Nginx(t, `server { listen 80; return 200 new; }`))
	apply := func(image, guard string) error {
		const format = "spread sso { image %s; port 80 }\n" +
			"spread web { image %s; ingress shop.test port=80 tls=none %s; ingress shop.test/hooks port=80 tls=none }"
		_, err := cell.Command(t.Context(), "apply", "--wait", "-f", n.file(fmt.Sprintf(format, n.in("sso:1"), n.in(image), guard)))
		return err
	}
	visit := func(path, want string) error {
		return getFrom(n.Outside, cell.Address.String(), "80", path+" HTTP/1.0\r\nHost: shop.test\r\nRemote-User: boss\r\nX:", want)
	}

	n.check(apply("web:1", "forward_auth=sso:80/ auth_headers=Remote-User"))
	if apply("web:2", "") == nil {
		t.Fatal("the broken update has succeeded")
	}
	n.check(visit("/", " 401 "))
	n.check(visit("/hooks", "old <>"))

	n.check(apply("web:3", ""))
	n.eventually("the guard to go", func() error { return visit("/", "new") })
}

var policyAdvice = regexp.MustCompile("colloid cluster policy add [^`\n]*")

// The test deploys examples/own-proxy on hosts with public addresses. Only Caddy's CA differs from the example.
func TestOwnProxySurvivesAPowerCut(t *testing.T) {
	testenv.Full(t)
	if _, err := exec.LookPath("knotd"); err != nil {
		t.Skip("needs the Debian package knot")
	}
	caddy := debimage.Image(t, v1.Config{
		Cmd: strings.Fields("caddy run --config /etc/caddy/Caddyfile"), Env: []string{"PATH=/usr/bin", "XDG_DATA_HOME=/data", "HOME=/tmp"},
	}, debimage.Layer(t, "/usr/bin/caddy"))
	needProvisioning(t)
	t.Parallel()

	f := startHostsIn(t, 3, cluster.Layout{Sites: []cluster.Site{{Hosts: 3}}})
	f.shell("colloid init root@host1 --packages v1")
	f.shell("colloid cells add root@host2 root@host3")
	for reference, image := range map[string]v1.Image{"caddy:2": caddy, "nginx:1.27": debimage.Nginx(t, "server { listen 80; return 200 hello; }")} {
		tag, _ := name.NewTag(reference)
		f.check(tarball.WriteToFile(f.path("image.tar"), tag, image))
		f.shell("colloid images load image.tar")
	}

	ca := netip.MustParseAddr(f.on(f.host(1), "ip -4 route show default | cut -d ' ' -f 3"))
	startPebble(t, f.cluster, ca, f.host(2).Address, 3600)
	f.check(os.CopyFS(f.path("site"), os.DirFS("../../examples/own-proxy")))
	f.shell(fmt.Sprintf(`cd site; echo SITE=shop.test >.env; cp %s ca.pem
		sed -i '1i {\nacme_ca https://%s:14000/dir\nacme_ca_root /ca.pem\n}' Caddyfile
		echo 'services: {caddy: {volumes: ["./ca.pem:/ca.pem:ro"]}, web: {x-colloid: {ingress: routed.test tls=local}}}' >compose.override.yaml`,
		filepath.Join(f.cluster.Directory, "ca", "cert"), ca))

	refusal := f.shell("cd site; ! colloid up --wait", "colloid cluster policy add")
	f.shell(policyAdvice.FindString(refusal) + " --yes")
	t.Log(refusal, f.shell("cd site; colloid up --wait"))

	var serial string
	f.wait("Caddy's certificate", func(context.Context) (err error) {
		serial, err = f.visitSecurely(f.host(1), "shop.test", "Pebble")
		return err
	})
	for _, h := range f.hosts.All {
		if _, err := f.visitSecurely(h, "shop.test/admin", "Pebble"); !strings.Contains(fmt.Sprint(err), "403") {
			t.Errorf("%s: a public client of the page for the LAN gets %v", h.Name, err)
		}

		_, err := f.visitSecurely(h, "routed.test", "Colloid")
		f.check(err)
	}

	victim := f.hostOfVolume()
	f.on(victim, "sync") // older versions of Caddy do not fsync their certificates
	f.check(victim.PowerOff())

	// A single connection waits for the whole failover.
	after, err := f.visitSecurely(f.hosts.Except(victim)[0], "shop.test", "Pebble")
	f.check(err)
	f.same("the certificate's serial number", after, serial)
}

// visitSecurely loads a page through a host, and returns the serial number of its certificate, which must be from issuer.
func (f hostsFixture) visitSecurely(h *cluster.Host, page, issuer string) (serial string, err error) {
	verify := func(s tls.ConnectionState) error {
		leaf := s.PeerCertificates[0]
		serial = leaf.SerialNumber.String()
		if !strings.Contains(leaf.Issuer.CommonName, issuer) {
			return fmt.Errorf("the certificate is from %s", leaf.Issuer)
		}
		return nil
	}
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return f.cluster.Dial(ctx, network, net.JoinHostPort(h.Address.String(), "443"))
	}

	config := &tls.Config{InsecureSkipVerify: true, VerifyConnection: verify}
	transport := &http.Transport{DialContext: dial, TLSClientConfig: config, DisableKeepAlives: true}
	_, err = fetchPage(&http.Client{Transport: transport, Timeout: waitTimeout}, "https://"+page)
	return serial, err
}

// hostOfVolume waits until the only volume has all its replicas, and returns its owner.
func (f hostsFixture) hostOfVolume() *cluster.Host {
	var status api.Status
	f.wait("the volume's replicas", func(context.Context) error {
		err := json.Unmarshal([]byte(f.shell("colloid status -o json 2>/dev/null || true")), &status)
		if err == nil && (len(status.Volumes) != 1 || status.Volumes[0].State != api.VolumeOK) {
			return fmt.Errorf("got %+v", status.Volumes)
		}
		return err
	})

	owner := status.Cells[slices.IndexFunc(status.Cells, func(c api.CellInfo) bool { return c.ID == status.Volumes[0].Owner })]
	return f.hosts.All[slices.IndexFunc(f.hosts.All, func(h *cluster.Host) bool { return h.Name == owner.Hostname })]
}
