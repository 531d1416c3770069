package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// prints runs a command on the first cell and checks its exit status and that its output or errors contain want.
func (n networked) prints(exit int, want string, arguments ...string) {
	n.t.Helper()
	result, err := n.Cells[0].Run(n.t.Context(), arguments...)
	if err != nil || result.Exit != exit || !strings.Contains(result.Output+result.Errors, want) {
		n.t.Errorf("colloid %q: want exit %d and %q, got %+v, %v", arguments, exit, want, result, err)
	}
}

func TestComposeProjectsAndEverydayCommands(t *testing.T) {
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 2, Named: true}, nil)
	cell, image, file := n.Cells[0], n.in("idle:1"), filepath.Join(t.TempDir(), "compose.yaml")

	n.check(os.WriteFile(file, fmt.Appendf(nil, `volumes: {data: {}}
services:
  seed: {image: %[1]q, volumes: ["data:/data"], command: [sh, -c, "echo $COMPOSE_PROJECT_NAME >> /data/index.html"]}
  db:
    image: %[1]q
    command: httpd -f -h /data
    expose: [80]
    volumes: ["data:/data:ro"]
    depends_on: {seed: {condition: service_completed_successfully}}
  client: {image: %[1]q, environment: {LARGE: %[2]s}}`, image, strings.Repeat("x", 600)), 0o600))

	n.prints(1, "cycle", "apply", "-f", n.file(n.idle("spread valid", 0)+n.idle("spread loop", 0, "depends_on loop")))
	n.prints(1, "not found", "get", "valid")
	low := n.file(n.idle("spread low", 0, "port 80:80"))
	n.prints(0, "colloid cluster policy add runnerd 'port_min 80'", "apply", "-f", low)
	n.run(cell, 0, "up", "-d", "-f", file, "-p", "red")
	n.run(cell, 0, "up", "-d", "-f", file, "-p", "blue")

	for _, project := range []string{"red", "blue"} {
		for _, cell := range n.Cells {
			n.service(cell, project+"-db", 1)
		}
		n.prints(0, project+"\n", "-p", project, "run", "-f", file, "client", "busybox", "wget", "-qO-", "http://db")
	}

	n.prints(3, "port_min 80", "status", "low")
	n.prints(1, "Read-only", "-p", "red", "run", "-f", file, "db", "busybox", "touch", "/data/new")
	if got := n.run(cell, 7, "run", "-e", "A=a", image, "sh", "-c", "echo $A; printf b; sleep 2; printf c; exit 7"); got != "a\nbc" {
		t.Errorf("run printed %q", got)
	}

	n.run(cell, 0, "scale", "red-client=3")
	n.run(cell, 0, "restart", "red-seed", "--wait")
	n.prints(0, "red\nred\n", "run", "--network", "red-default", image, "busybox", "wget", "-qO-", "http://db")
	n.service(cell, "red-client", 3)
	n.prints(0, "red-client/2", "ps", "red")
	n.prints(0, "exited with code 0", "events", "red-seed")
	n.run(cell, 0, "delete", "-f", file, "-p", "red")
	if left := n.run(cell, 0, "ps"); strings.Contains(left, "red-") || strings.Contains(left, "run-") || !strings.Contains(left, "blue-db") {
		t.Errorf("after deleting one project:\n%s", left)
	}
}

// okModule outputs "ok" when invoked. A module built with Go needs more capabilities than the example grants.
const okModule = "\x00asm\x01\x00\x00\x00" +
	"\x01\x0b\x02\x60\x02\x7f\x7f\x01\x7f\x60\x00\x01\x7f" + // types
	"\x02\x1a\x01\x07colloid\x0ecolloid_output\x00\x00" + // import
	"\x03\x02\x01\x01\x05\x03\x01\x00\x01" + // function and memory
	"\x07\x1b\x02\x06memory\x02\x00\x0ecolloid_invoke\x00\x01" + // exports
	"\x0a\x0a\x01\x08\x00\x41\x00\x41\x02\x10\x00\x0b" + // return colloid_output(0, 2)
	"\x0b\x08\x01\x00\x41\x00\x0b\x02ok" // data

// One example of each block kind, with local addresses.
func TestSpecificationExamplesRun(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	n := startNetworked(t, cluster.Options{
		Cells: 5, Helpers: []string{"gwd"}, PolicyLines: "port_min 80\nwasm { url any; capabilities kv_read,metrics }",
	}, nil)
	n.check(n.MakeGateway(0, "", ""))
	n.registry.Push(t, "nginx:latest", debimage.Nginx(t, "server { listen 8080; listen 8443; return 200 ok; }"))
	n.registry.Push(t, "redis:7", debimage.Redis(t))

	n.registry.Wrap(func(registry http.Handler) http.Handler {
		mux := http.NewServeMux()
		mux.Handle("/", registry)
		mux.HandleFunc("/transform.wasm", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, okModule) })
		return mux
	})

	gateways{networked: n}.deploy(fmt.Sprintf(`
spread nginx {
	image %[1]s/nginx:latest; replicas 3; port 80:8080; port 443:8443; vip %[2]s:80 mode=both; cpu 500m; mem 256mb
}
stateful redis {
	image %[1]s/redis:7; replicas 1; replication_factor 3; port 6379:6379; volume data /data; cpu 1000m; mem 1024mb
}
wasm transformer { module https://%[1]s/transform.wasm; replicas 5; capabilities kv_read,metrics; deterministic true }
`, n.registry.Host, n.VIP(0)))

	var nginx []api.InstanceInfo
	n.await(n.Cells[0], "all replicas", func(status *api.Status) bool {
		nginx = cluster.ReadyInstances(status, "spread.nginx")
		module, _ := workloadOf(status, "wasm.transformer")
		return len(nginx) == 3 && len(cluster.ReadyInstances(status, "stateful.redis")) == 1 && module.Ready == 5
	})

	for _, instance := range nginx {
		for _, port := range []string{":80", ":443"} {
			n.eventually("the published port", func() error {
				_, err := n.Get(t.Context(), "http://"+instance.Address+port)
				return err
			})
		}
	}

	n.eventually("the VIP", func() error {
		_, err := n.Get(t.Context(), "http://"+n.VIP(0).String())
		return err
	})

	owner, err := cluster.WaitVolume(t.Context(), n.Cells, "redis-0", "ok")
	n.check(err)
	conn, err := n.Dial(t.Context(), "tcp", owner.Address.String()+":6379")
	n.check(err)
	defer conn.Close()

	_, err = askRedis(conn, "SET a 1")
	n.check(err)
	n.prints(0, "ok", "wasm", "invoke", "transformer")
}
