package e2e

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

const (
	dnsRoutes = "ingress shop.test tls=none; ingress *.apps.test tls=none; ingress mixed.test tls=none"
	dnsTTL    = time.Second
)

var needsKnot = map[string]string{"knotd": "knot"}

// Edges publish themselves in Knot, and withdraw an edge that is drained or dead. Other records stay.
func TestDNSRecordsFollowTheHealthyEdges(t *testing.T) {
	c := startCloud(t, 3, needsKnot)
	c.startKnot()
	c.publishEdges(time.Minute)
	c.release(1, dnsRoutes)
	first, second, third := c.Cells[0], c.Cells[1], c.Cells[2]
	c.resolvesTo("shop.test", c.Cells...)
	c.resolvesTo("a.apps.test", c.Cells...)
	c.alarm(first, "which Colloid did not add")
	c.publishEdges(dnsTTL)

	c.eventually("the new lifetime", func() error {
		_, ttl, err := c.lookup("shop.test")
		if ttl != dnsTTL {
			return fmt.Errorf("it is %v, %v", ttl, err)
		}
		return nil
	})

	visit := c.visitor("shop.test")
	c.during("an update", visit, func() { c.release(2, dnsRoutes) })
	c.during("an upgrade", visit, func() { c.upgradeAll(second) })

	c.during("a drain", visit, func() {
		id := c.id(third)
		c.run(first, 0, "cells", "drain", id)
		c.resolvesTo("shop.test", first, second)
		c.run(first, 0, "cells", "uncordon", id)
		c.resolvesTo("shop.test", c.Cells...)
	})

	c.check(first.PowerOff())
	died := time.Now()
	c.resolvesTo("shop.test", second, third)
	t.Logf("BENCH dns_failover_s %.1f", time.Since(died).Seconds())
	time.Sleep(dnsTTL)

	for range 5 {
		c.eventually("the site", visit)
	}

	if addresses, _, err := c.lookup("mixed.test"); !slices.Contains(addresses, "192.0.2.9") {
		t.Errorf("the operator's record is gone: %v, %v", addresses, err)
	}
}

// Both sides of each partition reach Knot. The records change once when a cell is cut off, and once when it returns.
func TestPartitionsKeepDNSRecordsSteady(t *testing.T) {
	c := startCloud(t, 3, needsKnot)
	c.startKnot()
	c.publishEdges(dnsTTL)
	c.release(1, "ingress shop.test tls=none")
	c.resolvesTo("shop.test", c.Cells...)

	victims, observed := c.Cells[:1], 5*time.Second
	if testenv.IsSoak() {
		victims, observed = c.Cells, 40*time.Second // longer than an isolated cell waits before it acts alone
	}

	for _, victim := range victims {
		others := c.Except(victim)
		keepsOthers := func() error {
			got, _, err := c.lookup("shop.test")
			if got = slices.DeleteFunc(got, func(a string) bool { return a == victim.Address.String() }); err == nil && len(got) != len(others) {
				err = fmt.Errorf("the majority has only the records %v", got)
			}
			return err
		}

		c.during("a partition", keepsOthers, func() {
			c.check(c.Partition(victim))
			c.resolvesTo("shop.test", others...)
			c.during("its remainder", c.hasRecords("shop.test", others...), func() {
				c.sees(others[0], 1)
				time.Sleep(observed)
			})
			if testenv.IsSoak() { // flap damping delays the return
				c.check(c.Heal())
				c.resolvesTo("shop.test", c.Cells...)
			}
		})
	}
}

// Neither of two cells has a majority, so they use the zone to tell a partition from a death.
func TestOneOfTwoCellsWithdrawsOnlyADeadOne(t *testing.T) {
	testenv.Full(t)
	c := startCloud(t, 2, needsKnot)
	c.startKnot()
	c.publishEdges(dnsTTL)
	c.release(1, "ingress shop.test tls=none")
	c.resolvesTo("shop.test", c.Cells...)
	c.during("a partition", c.hasRecords("shop.test", c.Cells...), func() {
		c.check(c.Partition(c.Cells[0]))
		time.Sleep(45 * time.Second)
	})

	c.check(c.Cells[0].PowerOff())
	died := time.Now()
	c.resolvesTo("shop.test", c.Cells[1])
	t.Logf("the record was withdrawn after %.1f s", time.Since(died).Seconds())
}

// writeCertificate writes a self-signed certificate and its key into one file, and returns a pool that trusts it.
func (n networked) writeCertificate(path, host string) *x509.CertPool {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{NotAfter: time.Now().AddDate(1, 0, 0), DNSNames: []string{host}}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	n.check(err)
	key, _ := x509.MarshalPKCS8PrivateKey(private)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})
	n.check(os.WriteFile(path, append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...), 0o644))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	return roots
}

// HAProxy ends TLS on one address and passes it through with the PROXY protocol on another. The route admits only the
// client's true address, so each success shows that the edge has learned it.
func TestEdgesBehindHAProxy(t *testing.T) {
	g := startCloud(t, 3, map[string]string{"haproxy": "haproxy"})
	const httpFront, tcpFront = "192.0.2.1", "192.0.2.2" // a local client has the address that it calls
	certificate := filepath.Join(g.Directory, "shop.pem")
	config := &tls.Config{RootCAs: g.writeCertificate(certificate, "shop.test")}

	g.startRouter(fmt.Sprintf(`ip link set lo up; ip address add %[1]s dev lo; ip address add %[2]s dev lo
cat >haproxy.cfg <<END
defaults
  timeout connect 2s
  timeout check 30s
  timeout client 1m
  timeout server 1m
  retries 10
  option redispatch 1
  option httpchk GET /.colloid/health
  default-server check inter 500ms fall 2 rise 1
listen http
  mode http
  bind %[1]s:443 ssl crt %[3]s
  option forwardfor
  http-request set-header X-Forwarded-Proto https
  server a $1:80
  server b $3:80
  server c $5:80
listen tcp
  bind %[2]s:443
  server a $1:443 send-proxy-v2 port 80
  server b $3:443 send-proxy-v2 port 80
  server c $5:443 send-proxy-v2 port 80
END
haproxy -f haproxy.cfg`, httpFront, tcpFront, certificate))

	for i := range g.Cells {
		g.check(g.WriteHelperPolicy(i, "edged", fmt.Sprintf("listen http :80; listen https :443 proxy_protocol\n"+
			"trusted_proxies %s; certificate %s %[2]s\n", g.Operator(), certificate)))
	}

	g.release(1, "ingress shop.test tls=custom allow=192.0.2.0/24; ingress shop.test/admin tls=custom allow=198.51.100.1")
	visit := func() error {
		_, viaHTTP := fetchPage(g.edgeClient(httpFront, config), "https://shop.test/")
		_, viaTCP := fetchPage(g.edgeClient(tcpFront, config), "https://shop.test/")
		return errors.Join(viaHTTP, viaTCP)
	}

	for _, cell := range g.Cells {
		g.eventually("the edge of "+cell.Name, func() error {
			_, err := fetchPage(g.edgeClient(cell.Address.String(), nil), "http://any/.colloid/health")
			return err
		})
	}

	g.eventually("the site through both addresses", visit)
	for _, front := range []string{httpFront, tcpFront} {
		request, _ := http.NewRequest(http.MethodGet, "https://shop.test/admin", nil)
		request.Header.Set("X-Forwarded-For", "198.51.100.1")
		g.eventually("a refusal of the forged address", func() error {
			response, err := g.edgeClient(front, config).Do(request)
			if err != nil {
				return err
			}

			if response.Body.Close(); response.StatusCode == http.StatusOK {
				t.Fatalf("%s believes the client's own header", front)
			} else if response.StatusCode != http.StatusForbidden {
				return errors.New(response.Status)
			}

			return nil
		})
	}

	drained := g.Cells[2]
	id := g.id(drained)
	g.run(drained, 0, "cells", "drain", id)

	g.eventually("the health URL to fail", func() error {
		if _, err := fetchPage(g.edgeClient(drained.Address.String(), nil), "http://any/.colloid/health"); !strings.Contains(fmt.Sprint(err), "503") {
			return fmt.Errorf("got %w", err)
		}
		return nil
	})

	g.run(drained, 0, "cells", "uncordon", id)

	// The victim is an edge and runs a replica. No request is in flight when it dies, so none may fail.
	victim := g.Cells[slices.IndexFunc(g.Cells, func(c *cluster.Cell) bool { return c != drained && g.runsWeb(c) })]
	for _, cell := range g.Cells {
		g.service(cell, "web", 2)
	}

	g.check(victim.PowerOff())
	g.during("a host's death", visit, func() { g.sees(g.Running()[0], 1) })
}

// With path=tunnel, the connections that are open when the address moves continue through the next gateway.
const floatingRoute = "ingress shop.test tls=none; vip " + floating + ":80 to=edges mode=hook path=tunnel"

func TestFloatingAddressFollowsItsHook(t *testing.T) {
	p := startCloud(t, 3, nil).startProvider()
	p.check(os.WriteFile(p.outage, nil, 0o644))
	p.release(1, floatingRoute)
	p.alarm(p.Cells[0], "rate limit exceeded")
	p.check(os.Remove(p.outage))
	p.tunneled(p.Cells...)
	owner := p.serving(p.Cells...)

	p.during("an update", p.visit, func() { p.release(2, floatingRoute) })
	p.during("an upgrade", p.visit, func() { p.upgradeAll(owner) })
	p.during("a drain", p.visit, func() {
		drained := p.serving(p.Cells...)
		id := p.id(drained)
		p.run(drained, 0, "cells", "drain", id)
		owner = p.serving(p.Except(drained)...)
		p.run(drained, 0, "cells", "uncordon", id)
	})

	p.check(owner.PowerOff())
	died := time.Now()
	owner = p.serving(p.Running()...)
	t.Logf("the site answered again after %.1f s", time.Since(died).Seconds())
	if testenv.IsSoak() { // the last gateway has no majority, so it waits longer
		p.check(owner.PowerOff())
		p.serving(p.Running()...)
	}
}

// An owner that is cut off may take the address back, since it could be the last one alive. If it then dies, the others
// have heard nothing of either event.
func TestFloatingAddressLeavesAHostThatDiesUnnoticed(t *testing.T) {
	testenv.Full(t)
	p := startCloud(t, 3, nil).startProvider()
	p.release(1, floatingRoute)
	victim := p.Except(p.serving(p.Cells...))[0]
	before := len(p.moves())
	p.check(p.Partition(victim))

	// The owner repeats its claim from time to time, perhaps just after the other one.
	p.eventually("the isolated gateway to take the address", func() error {
		if moves := p.moves()[before:]; !slices.Contains(moves, victim.Address.String()) {
			return fmt.Errorf("it went to %v", moves)
		}
		return nil
	})

	p.check(victim.PowerOff())
	p.serving(p.Running()...)
}

func TestEvenSplitDoesNotAlternateAFloatingAddress(t *testing.T) {
	testenv.Full(t)
	p := startCloud(t, 2, nil).startProvider()
	p.release(1, floatingRoute)
	p.serving(p.Cells...)
	before := len(p.moves())
	p.check(p.Partition(p.Cells[0]))
	time.Sleep(70 * time.Second)

	// The half that defers cannot know that the other one is alive, so it may take the address once.
	if moves := p.moves()[before:]; len(moves) > 2 {
		t.Errorf("the address moved to %v", moves)
	}

	owner := p.serving(p.Cells...)
	p.check(p.Heal())
	p.settled(floating, 2, someBackends)
	p.check(owner.PowerOff())
	p.serving(p.Running()...)
}
