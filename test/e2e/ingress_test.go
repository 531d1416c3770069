package e2e

import (
	"archive/tar"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

const edgePolicy = "listen http :80\nlisten https :443\naccess_log true\n"

// edgeClient sends all requests to one address, and does not follow redirects.
func (n networked) edgeClient(address string, config *tls.Config) *http.Client {
	return &http.Client{
		Timeout: time.Minute, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{
			TLSClientConfig: config, DisableKeepAlives: true,
			DialContext: func(ctx context.Context, network, target string) (net.Conn, error) {
				ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
				defer cancel()
				_, port, _ := net.SplitHostPort(target)
				return n.Dial(ctx, network, net.JoinHostPort(address, port))
			},
		},
	}
}

func fetchPage(client *http.Client, url string) (string, error) {
	response, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", url, response.Status)
	}

	return string(body), err
}

// shows waits until a command's output has a text this many times.
func (n networked) shows(cell *cluster.Cell, command, text string, times int) {
	n.t.Helper()
	n.eventually(fmt.Sprintf("%d times %q", times, text), func() error {
		output, err := cell.Command(n.t.Context(), strings.Fields(command)...)
		if strings.Count(output, text) != times {
			err = errors.Join(err, errors.New(output))
		}
		return err
	})
}

// servesLocally waits until every address serves url with a certificate from the same local CA, which it returns.
func (n networked) servesLocally(url string, addresses ...string) (ca string) {
	n.t.Helper()
	n.eventually(url, func() (err error) {
		ca, err = n.Running()[0].Command(n.t.Context(), "network", "ingress", "ca")
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(ca))
		for _, address := range addresses {
			_, failure := fetchPage(n.edgeClient(address, &tls.Config{RootCAs: roots}), url)
			err = errors.Join(err, failure)
		}
		return err
	})

	return ca
}

func TestEdgesShareALocalCABehindAVIP(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	g := gateways{networked: startNetworked(t, cluster.Options{Cells: 2, Helpers: []string{"gwd", "edged"}}, nil)}
	first, second, vip := g.Cells[0], g.Cells[1], g.VIP(0).String()
	g.shell(g.Outside, "ip address add "+outside6+"/64 dev switch nodad")
	g.shell(first.Do, "ip address add fd00:99::1/64 dev mesh0 nodad")
	g.check(g.MakeGateway(0, vipPools, ""))
	front := fmt.Sprintf("vip %s:443 to=edges; vip [%s]:443 to=edges", vip, vip6)
	g.deploy(g.hello("ingress *.shop.test tls=local;"+front), g.idle("spread other", 0, "replicas 0", front))
	g.alarm(first, "no host accepts HTTP")
	if running := first.Running("edged"); len(running) > 0 {
		t.Errorf("edged runs on a cell that is not an edge: %v", running)
	}

	for route, want := range map[string]string{"*.shop.test": "already claimed", "*.shop.test/new": "needs tls=local"} {
		_, err := first.Command(t.Context(), "apply", "-f", g.file(g.idle("spread bad", 0, "ingress "+route+" port=80")))
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("applying %s: got %v, want %q", route, err, want)
		}
	}

	const url = "https://www.shop.test/"
	g.check(g.WriteHelperPolicy(0, "edged", edgePolicy))
	ca := g.servesLocally(url, first.Address.String(), vip, vip6)
	g.check(g.WriteHelperPolicy(1, "edged", edgePolicy))
	g.servesLocally(url, second.Address.String())
	g.shows(second, "network ingress", "2 routing\n", 2)

	g.eventually("the client's address in the access log", func() error {
		_, err := fetchPage(g.edgeClient(vip, &tls.Config{InsecureSkipVerify: true}), url+"logged")
		if !slices.ContainsFunc(strings.Split(first.LogTail(1<<20), "\n"), func(line string) bool {
			return strings.Contains(line, "/logged") && strings.Contains(line, g.Operator().String())
		}) {
			return errors.Join(err, errors.New("no such line"))
		}
		return nil
	})

	g.edgeCannotRead(first)

	g.check(g.WriteHelperPolicy(0, "edged", "# no longer an edge"))
	g.await(first, "edged to exit", func(s *api.Status) bool {
		return len(s.Ingress.Edges) == 1 && len(first.Running("edged")) == 0
	})
	if g.servesLocally(url, vip, vip6) != ca {
		t.Error("the CA changed with the edges")
	}

	g.run(first, 0, "network", "ingress", "renew", "--ca")
	g.shows(first, "network ingress ca", ca, 0)
	g.servesLocally(url, vip)
}

func (n networked) edgeCannotRead(cell *cluster.Cell) {
	var process, socket unix.Stat_t
	for pid := range cell.Running("edged") {
		n.check(errors.Join(unix.Stat(fmt.Sprint("/proc/", pid), &process), unix.Stat(cell.Socket(), &socket)))
	}
	result, err := cell.RunAs(n.t.Context(), syscall.Credential{Uid: process.Uid, Gid: socket.Gid}, "get", "spread.hello")
	if !strings.Contains(result.Errors, "ingress commands") {
		n.t.Errorf("edged's user was not refused: %+v, %v", result, err)
	}
}

func TestIngressFailsNoRequestDuringFaults(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 3, Helpers: []string{"edged"}}, nil)
	edge := n.Cells[0]
	n.check(n.WriteHelperPolicy(0, "edged", edgePolicy))
	hello, err := os.ReadFile(n.Program("hello"))
	n.check(err)
	n.registry.Push(t, "hello:1", imagetest.Image(t, runtime.GOARCH, v1.Config{Cmd: []string{"/hello", "-all"}},
		imagetest.TarWith(t, map[string]string{"hello": string(hello)}, tar.Header{Name: "hello", Mode: 0o755})))

	apply := func(version int) {
		file := t.TempDir() + "/compose.yaml"
		n.check(os.WriteFile(file, fmt.Appendf(nil, `{name: shop, services: {web: {image: %q, environment: {V: "%d"},
  deploy: {replicas: 3, update_config: {monitor: 2s}}, x-colloid: {ingress: [shop.test port=8080 tls=local timeout=1h,
  shop.test/impatient tls=local timeout=3s]}}}}`, n.in("hello:1"), version), 0o600))
		n.run(edge, 0, "up", "--wait", "-f", file)
		n.shows(edge, "network ingress", "3 routing\n", 2)
	}

	apply(1)
	ca := n.servesLocally("https://shop.test/", edge.Address.String())
	during := func(fault, path string, inject func()) {
		t.Log(fault)
		var done atomic.Bool
		var clients sync.WaitGroup
		defer clients.Wait()
		defer done.Store(true)

		for range 3 {
			clients.Go(func() {
				client := n.edgeClient(edge.Address.String(), &tls.Config{InsecureSkipVerify: true})
				for ; !done.Load(); time.Sleep(25 * time.Millisecond) {
					_, err := fetchPage(client, "https://shop.test"+path)
					// A request that a hung replica has received is not repeated, because it may only be slow.
					isTimeout := path == "/impatient" && strings.Contains(fmt.Sprint(err), "504 Gateway Timeout")
					if err != nil && !isTimeout {
						t.Errorf("%s: %v", fault, err)
						return
					}
				}
			})
		}

		inject()
	}

	during("rolling update", "/", func() { apply(2) })
	during("meshd restart", "/", func() {
		_, err := edge.KillProgram("meshd")
		n.check(err)
		time.Sleep(2 * time.Second)
		n.shows(edge, "network ingress", "3 routing\n", 2)
	})

	victim, pid := n.remoteInstance()
	during("hung replica", "/impatient", func() {
		n.check(unix.Kill(pid, unix.SIGSTOP))
		n.alarmed(victim, "does not answer an edge")
		n.alarmed(edge, "got no response from shop-web")
		n.check(unix.Kill(pid, unix.SIGCONT))
		n.shows(edge, "network ingress", "3 routing\n", 2)
	})

	during("killed host", "/", func() {
		n.check(errors.Join(victim.Cut(), victim.Kill()))
		n.shows(edge, "network ingress", "3 routing, ", 2)
	})

	n.check(errors.Join(edge.Kill(), edge.Start(t.Context())))
	if n.servesLocally("https://shop.test/", edge.Address.String()) != ca {
		t.Error("the CA changed when the only edge rebooted")
	}
}

func (n networked) alarmed(cell *cluster.Cell, text string) { gateways{networked: n}.alarm(cell, text) }

// remoteInstance returns the containerized hello process on any cell but the first.
func (n networked) remoteInstance() (cell *cluster.Cell, pid int) {
	for _, cell := range n.Cells[1:] {
		for _, pid := range cell.Processes() {
			if line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); string(line) == "/hello\x00-all\x00" {
				return cell, pid
			}
		}
	}

	n.t.Fatal("all instances are on the first cell")
	return nil, 0
}
