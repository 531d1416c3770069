package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

func TestProcessWithAnAutoPortIsUpdatedWithoutRefusals(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := start(t, 2)
	path := filepath.Join(t.TempDir(), "hello.colloid")

	apply := func(port string, revision int) {
		const text = "spread hello {\n process %s\n replicas 2\n port %s\n health http %d /healthz interval=200ms\n env REVISION=%d\n}\n"
		f.check(os.WriteFile(path, fmt.Appendf(nil, text, f.Program("hello"), port, f.port, revision), 0o600))
		f.run(f.Cells[0], 0, "apply", "-f", path, "--wait")
	}

	// The first update takes the port over from a process that has bound it.
	auto := fmt.Sprintf("%d:auto", f.port)
	apply(fmt.Sprint(f.port), 0)
	apply(auto, 0)
	before := f.answers(f.Cells[0], 2)

	// A client with one address cannot hide a refusal by trying another cell.
	load := f.StartLoad(t.Context(), time.Millisecond, func() []string { return []string{f.url(f.Cells[1])} })
	for revision := 1; revision <= 3; revision++ {
		apply(auto, revision)
	}

	result := load.Stop()
	t.Logf("%+v", result)
	if result.Requests == 0 || result.Errors > 0 {
		t.Errorf("want every request answered, got %+v", result)
	}

	after := f.answers(f.Cells[0], 2)
	if slices.Contains(before, after[0]) || slices.Contains(before, after[1]) {
		t.Errorf("the processes were not replaced: %q, then %q", before, after)
	}

	apply(fmt.Sprint(f.port), 4)
	f.answers(f.Cells[0], 2)
}

// One cell has no instance, so its clients cross the cluster network.
func TestAutoPortIsUpdatedBehindARouteAVIPAndAServiceAddress(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := gateways{networked: startNetworked(t, cluster.Options{Cells: 2, Helpers: []string{"gwd", "edged"}}, nil)}
	front, vip := g.Cells[0], g.VIP(0).String()
	g.check(g.MakeGateway(0, vipPools, ""))
	g.check(g.ForwardVIPs(1, vipPools))
	g.check(g.WriteHelperPolicy(0, "edged", edgePolicy))

	hello := func(revision int) string {
		const text = "spread hello { process %s; constraint number=1; port 8080:auto; env REVISION=%d\n" +
			"ingress hello.test tls=none; vip %s:81 target=8080 }"
		return fmt.Sprintf(text, g.Program("hello"), revision, vip)
	}
	g.deploy(hello(0), g.idle("spread client", 0))
	container, service := g.enter("spread.client", 0), g.service(front, "hello", 1)[0]

	inContainer := &http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) {
			return dialFrom(container.do, "tcp", service, "8080", time.Minute)
		},
	}}

	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()

	for url, client := range map[string]*http.Client{
		"http://hello.test/count":     g.edgeClient(front.Address.String(), nil),
		"http://" + vip + ":81/count": g.edgeClient(vip, nil),
		"http://hello:8080/count":     inContainer,
	} {
		g.eventually(url, func() error { return postTo(client, url) })
		clients.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
				if err := postTo(client, url); err != nil {
					t.Error(err)
				}
			}
		})
	}

	for revision := 1; revision <= 3; revision++ {
		g.run(front, 0, "apply", "-f", g.file(hello(revision)), "--wait")
	}
}

// postTo makes a request that neither the client nor an edge repeats.
func postTo(client *http.Client, url string) error {
	response, err := client.Post(url, "text/plain", strings.NewReader("body"))
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, response.Status)
	}
	return nil
}
