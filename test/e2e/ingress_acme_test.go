package e2e

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

const tsigSecret = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="

// startPebble runs the Pebble CA and a Knot DNS server at an address of the operator, and returns the policy lines to use them.
// Certificates last for the given number of seconds, and shop.test resolves to site.
func startPebble(t *testing.T, c *cluster.Cluster, address, site netip.Addr, seconds int) (policy string) {
	n := networked{&containers{fixture: &fixture{t: t, Cluster: c}}}
	directory := filepath.Join(n.Directory, "ca")
	n.check(errors.Join(os.Mkdir(directory, 0o755),
		testenv.Build(directory, "github.com/letsencrypt/pebble/v2/cmd/pebble")))
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{address.AsSlice()}}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	n.check(err)
	key, _ := x509.MarshalPKCS8PrivateKey(private)

	expand := strings.NewReplacer("$DIR", directory, "$IP", address.String(), "$SECRET", tsigSecret,
		"$SITE", site.String(), "$SECONDS", fmt.Sprint(seconds)).Replace
	for name, text := range map[string]string{
		"cert": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})),
		"key":  string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})),
		"pebble.json": `{"pebble": {"listenAddress": "$IP:14000", "certificate": "cert", "privateKey": "key", "httpPort": 80,
			"keyAlgorithm": "ecdsa", "domainBlocklist": ["blocked.test"], "profiles": {"default": {"validityPeriod": $SECONDS}}}}`,
		"test.zone":      "@ 1 SOA ns ops 1 1 1 1 1\n@ 1 NS ns\nns 1 A $IP\nshop 1 A $SITE\nstray 1 A $SITE\nstray 1 AAAA 2001:db8::7\n",
		"apps.test.zone": "@ 1 SOA ns.test. ops 1 1 1 1 1\n@ 1 NS ns.test.\n",
		"knot.conf": "server:\n  rundir: $DIR\n  listen: $IP@53\ndatabase:\n  storage: $DIR\n" +
			"key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: $SECRET\n" +
			"acl:\n  - id: acme\n    key: acme\n    action: update\n" +
			"zone:\n  - domain: test\n    storage: $DIR\n  - domain: apps.test\n    storage: $DIR\n    acl: acme\n",
	} {
		n.check(os.WriteFile(filepath.Join(directory, name), []byte(expand(text)), 0o644))
	}

	for port, line := range map[string]string{
		"53": "knotd -c knot.conf", "14000": "$DIR/pebble -config pebble.json -dnsserver $IP:53",
	} {
		words := strings.Fields(expand(line))
		command, output := exec.Command(words[0], words[1:]...), new(strings.Builder)
		command.Dir, command.Stdout, command.Stderr = directory, output, output
		command.Env = []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0"}
		n.check(n.AtOperator(command.Start))
		n.t.Cleanup(func() {
			if _, _ = command.Process.Signal(syscall.SIGKILL), command.Wait(); n.t.Failed() {
				n.t.Logf("%s: %.4000s", line, output)
			}
		})

		n.eventually(line, func() error {
			conn, err := dialFrom(n.AtOperator, "tcp", address.String(), port, time.Second)
			if err == nil {
				conn.Close()
			}
			return err
		})
	}

	return expand("acme_directory https://$IP:14000/dir\nacme_roots $DIR/cert\n" +
		"dns_provider rfc2136 $IP acme hmac-sha256 $SECRET\ndns_zone apps.test\ndns_delay 0s\n")
}

// sharedSerial waits until all edges serve a host with the same certificate from Pebble, other than previous.
func (n networked) sharedSerial(host, previous string) (serial string) {
	n.t.Helper()
	n.eventually("a shared certificate for "+host, func() error {
		serials := map[string]bool{}
		for _, cell := range n.Running() {
			config := &tls.Config{InsecureSkipVerify: true, VerifyConnection: func(s tls.ConnectionState) error {
				leaf := s.PeerCertificates[0]
				serial = leaf.SerialNumber.String()
				serials[serial] = strings.Contains(leaf.Issuer.CommonName, "Pebble")
				return leaf.VerifyHostname(host)
			}}
			if _, err := fetchPage(n.edgeClient(cell.Address.String(), config), "https://"+host); err != nil {
				return err
			}
		}

		if len(serials) > 1 || !serials[serial] || serial == previous {
			return fmt.Errorf("got the serials %v", serials)
		}

		return nil
	})

	return serial
}

func TestACMEIssuesAndRenewsWithTwoEdges(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	if _, err := exec.LookPath("knotd"); err != nil {
		t.Skip("needs the Debian package knot")
	}

	n := startNetworked(t, cluster.Options{Cells: 2, Helpers: []string{"edged"}}, nil)
	policy := edgePolicy + startPebble(n.t, n.Cluster, n.Operator(), n.Operator(), 15)

	// The CA's requests pass only if both edges have the answer. The zone of shop.test refuses DNS-01.
	var blocked atomic.Bool
	n.check(n.Outside(func() error {
		listener, err := net.Listen("tcp", ":80")
		if err != nil {
			return err
		}
		t.Cleanup(func() { listener.Close() })

		go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			a, _ := fetchPage(n.edgeClient(n.Cells[0].Address.String(), nil), "http://shop.test"+r.URL.Path)
			b, _ := fetchPage(n.edgeClient(n.Cells[1].Address.String(), nil), "http://shop.test"+r.URL.Path)
			if a != b || blocked.Load() {
				w.WriteHeader(http.StatusTeapot)
			}
			io.WriteString(w, a)
		}))

		return nil
	}))

	n.check(errors.Join(n.WriteHelperPolicy(0, "edged", policy), n.WriteHelperPolicy(1, "edged", policy)))
	for _, cell := range n.Cells {
		n.shows(cell, "network ingress", " up ", 2)
	}

	n.deploy(gateways{networked: n}.hello("ingress shop.test; ingress *.apps.test; ingress blocked.test"))
	plain, wildcard := n.sharedSerial("shop.test", ""), n.sharedSerial("a.apps.test", "")
	n.reportsError("blocked.test", "rejectedIdentifier")
	n.sharedSerial("shop.test", plain)
	n.sharedSerial("b.apps.test", wildcard)

	blocked.Store(true)
	n.run(n.Cells[0], 0, "network", "ingress", "renew")
	n.reportsError("shop.test", "418")
	n.sharedSerial("shop.test", "")
}

func TestEitherOfTwoEdgesRenewsAlone(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if _, err := exec.LookPath("knotd"); err != nil {
		t.Skip("needs the Debian package knot")
	}

	n := startNetworked(t, cluster.Options{Cells: 2, Helpers: []string{"edged"}}, nil)
	policy := edgePolicy + startPebble(n.t, n.Cluster, n.Operator(), n.Operator(), 15)
	n.check(errors.Join(n.WriteHelperPolicy(0, "edged", policy), n.WriteHelperPolicy(1, "edged", policy)))
	n.shows(n.Cells[0], "network ingress", " up ", 2)
	n.deploy(gateways{networked: n}.hello("ingress *.apps.test"))

	for _, dead := range n.Cells {
		n.sharedSerial("a.apps.test", "")
		n.check(dead.PowerOff())
		n.sharedSerial("a.apps.test", n.sharedSerial("a.apps.test", ""))
		n.check(dead.PowerOn(t.Context()))
	}
}

// reportsError waits until every cell shows the CA's error for a host.
func (n networked) reportsError(host, text string) {
	n.t.Helper()
	for _, cell := range n.Cells {
		n.eventually("the error for "+host, func() error {
			output, err := cell.Command(n.t.Context(), "network", "ingress")
			if _, note, _ := strings.Cut(output, host+" on "); !strings.Contains(note, text) {
				return errors.Join(err, errors.New(output))
			}
			return nil
		})
	}
}

func TestRepeatedApplyOrdersTheCertificateAgain(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if _, err := exec.LookPath("knotd"); err != nil {
		t.Skip("needs the Debian package knot")
	}

	n := startNetworked(t, cluster.Options{Cells: 1, Helpers: []string{"edged"}}, nil)
	cell := n.Cells[0]
	policy, _, _ := strings.Cut(startPebble(t, n.Cluster, n.Operator(), cell.Address, 3600), "dns_provider")
	n.check(n.WriteHelperPolicy(0, "edged", edgePolicy+policy))
	n.shows(cell, "network ingress", " up ", 1)

	// Each failure lengthens the backoff.
	file := n.file(n.idle("spread web", 0, "command httpd -f", "ingress late.apps.test port=80"))
	for range 2 {
		if result, _ := cell.Run(t.Context(), "apply", "--wait", "-f", file); !strings.Contains(result.Errors, "certificate") || result.Exit == 0 {
			t.Fatalf("without a DNS record: %+v", result)
		}
	}

	record, _ := dns.NewRR("late.apps.test. 1 A " + cell.Address.String())
	update := new(dns.Msg).SetUpdate("apps.test.")
	update.Insert([]dns.RR{record})
	update.SetTsig("acme.", dns.HmacSHA256, 300, time.Now().Unix())
	n.check(n.Outside(func() error {
		_, _, err := (&dns.Client{TsigSecret: map[string]string{"acme.": tsigSecret}}).Exchange(update, n.Operator().String()+":53")
		return err
	}))

	n.run(cell, 0, "apply", "--wait", "-f", file)
}
