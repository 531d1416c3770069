package e2e

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// proxiedShop is a Compose project on one host. Its application writes a volume, and sits behind a proxy of its own.
type proxiedShop struct{ updatedHost }

const proxiedShopFile = `name: shop
volumes: {data: {}}
services:
  app:
    image: %s
    volumes: ["data:/data"]
    deploy: {update_config: {monitor: 1s}}
  proxy:
    image: %s
    command: [nc, -ll, -p, "80", -e, nc, app, "8080"]
    ports: ["8081:80"]
    x-colloid: {update: min_ready=1s deadline=10s}
`

func startProxiedShop(t *testing.T) proxiedShop {
	s := proxiedShop{startUpdatedHost(t, cluster.Options{}, nil)}
	s.check(os.WriteFile(s.compose, fmt.Appendf(nil, proxiedShopFile, s.in("shop:1"), s.in("idle:1")), 0o644))

	s.publish("", "200 OK", "one")
	s.prints(0, "release 1", "up", "--wait", "-f", s.compose)
	s.await(s.Cells[0], "the proxy's first answer", func(status *api.Status) bool {
		w, _ := workloadOf(status, "spread.shop-proxy")
		return w.PortCheck != nil
	})
	return s
}

// publish moves the application's tag to an image that runs a script, and then answers each request with a status and a body.
func (s proxiedShop) publish(script, status, body string) {
	answer := imagetest.File{Name: "answer", Content: fmt.Sprintf("HTTP/1.0 %s\r\nContent-Length: %d\r\n\r\n%s", status, len(body), body)}
	serve := imagetest.File{Name: "serve", Content: `while read -r line && [ ${#line} -gt 1 ]; do :; done; cat /answer`}
	config := v1.Config{Cmd: []string{"sh", "-c", script + "\nexec nc -ll -p 8080 -e sh /serve"}}
	s.registry.Push(s.t, "shop:1", imagetest.Busybox(s.t, runtime.GOARCH, config, answer, serve))
}

func (s proxiedShop) serves(want string) {
	s.t.Helper()
	s.eventually("the page "+want, func() error {
		url := "http://" + s.Cells[0].Address.String() + ":8081/"
		if got := s.shell(s.Cells[0].Do, "busybox wget -qO- "+url+" || true"); strings.TrimSpace(got) != want {
			return fmt.Errorf("got %q", got)
		}
		return nil
	})
}

func TestCronDoesNotUndoARollback(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	s := startProxiedShop(t)

	s.publish("exit 1", "200 OK", "two")
	s.prints(0, "", "pull", "-f", s.compose)
	s.prints(3, "rollback", "up", "--wait", "-f", s.compose)
	s.prints(0, "", "rollback", "shop", "--yes", "--wait")

	s.prints(0, "has failed before", "pull", "-f", s.compose)
	s.prints(0, "keeps its image", "up", "-d", "-f", s.compose)
	s.serves("one")
	s.awaitAlarms(api.AlarmImageKeptOut, 1)

	s.publish("", "200 OK", "three")
	s.prints(0, "", "pull", "-f", s.compose)
	s.prints(0, "shop-app updated", "up", "--wait", "-f", s.compose)
	s.serves("three")
	s.awaitAlarms(api.AlarmImageKeptOut, 0)
}

func TestReleaseThatAnswersOnlyErrorsBehindAProxyIsNotGood(t *testing.T) {
	testenv.Gate(t)
	t.Parallel()
	s := startProxiedShop(t)

	s.publish("", "500 Internal Server Error", "no such column")
	s.prints(3, "500", "up", "--wait", "--pull", "always", "-f", s.compose)
	s.awaitAlarms(api.AlarmRouteFailing, 1)

	s.publish("exit 1", "200 OK", "three")
	s.prints(3, "colloid rollback shop 1 --with-data", "up", "--wait", "--pull", "always", "-f", s.compose)
	s.prints(0, "returns to release 1", "rollback", "shop", "--with-data", "--yes", "--wait")
	s.serves("one")
	s.awaitAlarms(api.AlarmRouteFailing, 0)
}
