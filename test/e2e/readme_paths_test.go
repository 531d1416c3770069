package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

const readme = "../../README.md"

// TestNightlyUpdatesNeedNobody plays the nights themselves.
func TestReadmeHostSendsAlarmsAndSchedulesUpdates(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	t.Parallel()
	h := startDockerHost(t)
	registry, allow := h.startRegistry()
	registry.Push(t, "box:1", boxImage(t, "1", nil))
	h.writeFile("shop/compose.yaml", strings.Replace(quickStartProject, "box:1", registry.Host+"/box:1", 1))
	h.asRoot("cd ~admin/shop; mkdir data; echo welcome >data/index.html; docker compose up -d")
	h.asRoot("cd ~admin/shop; colloid init localhost; " + allow)
	h.asRoot("cd ~admin/shop; colloid up --from-docker=shop --accept no-backup")

	webhook, messages := h.startWebhook()
	local := strings.NewReplacer("--nightly", "--nightly --watch 2s")
	h.asRoot("cd ~admin/shop; export WEBHOOK_URL=" + webhook + "/topic\n" +
		local.Replace(documentedBlock(t, readme, "colloid cluster policy add notifyd")))

	h.asRoot("systemctl is-active colloid-update.timer; colloid status", "Nightly updates: shop")

	h.asRoot("echo 'spread homeless { image " + registry.Host + "/box:1; constraint zone=none }' | colloid apply -f -")
	h.wait("the alarm to arrive", func(ctx context.Context) error {
		for {
			select {
			case message := <-messages:
				if strings.Contains(message, "homeless") {
					return nil
				}
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})
}

// startWebhook serves a URL that the hosts can reach, and returns the bodies of its requests.
func (f hostsFixture) startWebhook() (url string, messages <-chan string) {
	listener, err := f.cluster.Listen()
	f.check(err)

	bodies := make(chan string, 100)
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the test misses a message that is cut off
		bodies <- string(body)
	})}}
	server.Start()
	f.t.Cleanup(server.Close)

	return server.URL, bodies
}

func TestReadmeFleetKeepsItsAddressAndRefusesUnsignedChanges(t *testing.T) {
	testenv.Full(t)
	p := startTeam(t, 3)

	// The test's registry stands in for Docker Hub. Only a cluster that exists can be told of it.
	example := documentedBlock(t, readme, "colloid init root@node1")
	setUp, deploy, _ := strings.Cut(strings.NewReplacer("node", "host", "10.0.0.", "10.77.77.").Replace(example), "\n")
	p.shell(setUp)
	registry := p.startRegistry(map[string]v1.Image{
		"nginx:1.27": debimage.Nginx(t, "server { listen 80; return 200 hello; }"),
		"redis:7":    debimage.Redis(t),
	})
	t.Log(p.shell(strings.ReplaceAll(deploy, "image ", "image "+registry+"/")))

	const page = "curl -fsS -m 5 http://10.77.77.100/ | grep hello"
	p.await(page)
	p.shell("colloid exec cache -- redis-cli config set appendfsync always; colloid exec cache -- redis-cli set order cake")

	p.step("root of a host has no signature", func() {
		p.on(p.host(2), "! colloid scale web=1 2>refusal; grep 'operator.*key' refusal")
		p.same("the replicas", p.shell("colloid ps | grep -c '^web/'"), "2\n")
	})

	// One of these hosts has the address, and one has the volume.
	for _, h := range p.hosts.All {
		p.step(h.Name+" loses power", func() {
			p.check(h.PowerOff())
			p.await(page)
			p.await(fmt.Sprintf("colloid --ssh root@%s exec cache -- redis-cli get order | grep cake", p.otherThan(h.Name)))

			p.check(h.PowerOn(t.Context()))
			p.awaitOn(h, "colloid volumes | grep -w ok")
		})
	}
}

func (p team) otherThan(host string) string {
	if host == "host1" {
		return "host2"
	}
	return "host1"
}
