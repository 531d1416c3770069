package compose

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/filetree"
	"colloid.net/internal/workload"
)

// convert converts a project named shop. Its directory appears as "." in the results.
func convert(t *testing.T, source string, groups map[string]string) (text, warnings, problems string) {
	t.Helper()
	directory := filepath.Join(t.TempDir(), "shop")
	for name, content := range map[string]string{
		"compose.yaml": source, ".env": "SHOP_TAG=7\nSHOP_KEY=hunter2\n", "conf/a.conf": "a", "conf/cache/b": "b",
		"data/.gitkeep": "", "large": strings.Repeat("x", largeSize(source)),
	} {
		path := filepath.Join(directory, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	p, err := Open(Options{Files: []string{filepath.Join(directory, "compose.yaml")}, Sources: &filetree.Project{Root: "/"}})
	if err != nil {
		t.Fatal(err)
	}
	if _, text, err = p.Convert(groups); err != nil {
		problems = err.Error()
	}

	return strings.ReplaceAll(text, directory, "."), strings.Join(p.Warnings, "\n"), strings.ReplaceAll(problems, directory, ".")
}

// largeSize returns the size of the file "large", which takes time to write.
func largeSize(source string) int {
	if strings.Contains(source, "./large") {
		return workload.FileSizeMax + 1
	}
	return 0
}

func oneService(keys string) string {
	return `{services: {web: {image: "web:${SHOP_TAG}", ` + keys + `}}, networks: {back: {}, closed: {internal: true}},
 volumes: {data: {x-colloid: {every: 5s}}, nfs: {driver_opts: {type: nfs}}},
 secrets: {key: {environment: SHOP_KEY}, unset: {environment: SHOP_UNSET}}, configs: {c: {content: hello}}}`
}

func TestKeysAreTranslated(t *testing.T) {
	for _, c := range [][2]string{
		{`restart: unless-stopped`, "spread shop-web {|project shop|image web:7|network shop-default|alias web"},
		{`entrypoint: sh -c, command: ["echo $${A}"]`, `command sh -c|args "echo \${A}"`},
		{`entrypoint: [""], command: a b`, "command a b"},
		{`environment: [SHOP_KEY, "a.b=", SHOP_UNSET]`, `env SHOP_KEY hunter2|env a.b ""|unset_env SHOP_UNSET`},
		{`depends_on: {db: {condition: service_healthy, required: false}}}, db: {image: a`, "depends_on shop-db healthy required=false"},
		{`healthcheck: {test: a, interval: 1s, retries: 300}`, "health exec /bin/sh -c a interval=1s timeout=30s failures=255 start_period=45s"},
		{`volumes: ["data:/data:z", "./conf:/c:ro,Z", {type: volume, source: data, target: /d}]`, "volume shop-data /data every=5s"},
		{`x-colloid: {ingress: "a.test port=80 forward_auth=web:81/"}`, "forward_auth=shop-web:81/"},
		{`x-colloid: {ingress: "a.test port=80 allow=workload=other,workload=web"}`, "allow=workload=other,workload=shop-web"},
		{`ports: ["80:8080", "[::1]:53:53/udp"], expose: [90]`, "port 80:8080|port [::1]:53:53/udp|port 90"},
		{`networks: {back: {aliases: [w]}}, container_name: My_Web`, "alias w network=shop-back|alias my_web"},
		{`volumes: ["data:/data/"]`, "stateful shop-web {|volume shop-data /data every=5s|group shop-data"},
		{`volumes: ["./conf:/c:ro", /c/cache]`, "file /c from directory ./conf\n    volume shop-web-c-cache /c/cache"},
		{`tmpfs: ["/run:rw,size=1m"], volumes: [{type: tmpfs, target: /t}]`, "tmpfs /run size=1m exec=false|tmpfs /t exec=false"},
		{`secrets: [key]`, "file /run/secrets/key from literal hunter2"},
		{`configs: [{source: c, uid: "7", mode: 0440}]`, "file /c from literal hello mode=0440 owner=7:0"},
		{`healthcheck: {test: a b, interval: 90s, retries: 5}`, `health exec /bin/sh -c "a b" interval=1m30s timeout=30s failures=5`},
		{`healthcheck: {disable: true}, restart: "no"`, "health none|restart never"},
		{`deploy: {replicas: 3, resources: {limits: {cpus: "0.3", memory: 1G}}}`, "replicas 3|oversubscribe true|cpu 300m|mem 1024mb"},
		{`deploy: {placement: {max_replicas_per_node: 1, constraints: ["node.hostname != a"]}}`, "constraint hostname!=a"},
		{`deploy: {mode: global, placement: {constraints: ["node.labels.zone == a"]}}`, "replicas all|constraint zone=a"},
		{`deploy: {update_config: {failure_action: rollback, delay: 1500ms}}`, "update rollback=true min_ready=2s stop_first=true"},
		{`ulimits: {nofile: 9, memlock: {soft: -1, hard: -1}}, shm_size: 1g`, "ulimit nofile 9:9|ulimit memlock -1:-1|shm_size 1024mb"},
		{`healthcheck: {test: a}, x-colloid: {health: http 80 /, alias: [a, b]}`, "health http 80 /|alias web|alias b"},
		{`restart: "on-failure:2", logging: {driver: none}`, "restart on-failure:2|discard_output true"},
		{`container_name: gate, logging: {driver: journald, options: {tag: "edge/{{ .Name }}"}}`, "alias gate|journal gate edge/gate"},
		{`restart: "on-failure:0"`, "restart on-failure"},
		{`deploy: {restart_policy: {condition: on-failure, max_attempts: 3}}`, "restart on-failure:3"},
		{`init: true`, "restart on-failure|docker_compatible true"},
		{`deploy: {resources: {reservations: {cpus: "0.1", memory: 16m}}}`, "reserve_cpu 100m|reserve_mem 16mb"},
		{`volumes: ["./conf/:/c", "./new:/n"]`, "stateful shop-web {|volume shop-conf /c from=./conf|volume shop-new /n from=./new"},
		{`volumes: ["./conf:/c:ro"]}, writer: {image: a, volumes: ["./conf:/w"]`, "volume shop-conf /c from=./conf read_only=true"},
		{`ports: ["80:80", "10000-10100:10000-10100/udp"]`, "port 80:80|port 10000-10100:10000-10100/udp"},
		{`ports: [{target: 80, published: 8080, mode: host}]`, "port 8080:80 mode=host"},
		{`networks: [closed]`, "network_mode internal|network shop-closed"},
		{`network_mode: host`, "network_mode host shop-web"},
		{`x-colloid: {schedule: "0 3 * * *"}`, "job shop-web {|schedule 0 3 * * *"},
	} {
		text, warnings, problems := convert(t, oneService(c[0]), nil)
		for want := range strings.SplitSeq(c[1], "|") {
			if !strings.Contains(text, want+"\n") || warnings != "" {
				t.Errorf("%s: want %q, got\n%s%s%s", c[0], want, text, warnings, problems)
			}
		}
	}
}

func TestUnsupportedKeysAreErrors(t *testing.T) {
	for _, c := range [][2]string{
		{`privileged: true, cpuset: "0"`, "service web: privileged: not supported; remove|service web: cpuset: not supported"},
		{`volumes: ["/var/run/docker.sock:/s:ro"]`, "service web: volumes: there is no Docker socket"},
		{`volumes: ["./new:/b:ro", "/proc:/c", "./large:/d"]`, "./new does not|/proc belongs to the host's system|./large exceeds"},
		{`cap_add: [NET_ADMIN], security_opt: ["seccomp:strict.json"]`, "remove `- NET_ADMIN`|strict.json is not supported"},
		{`user: "1000660000"`, "above 65535"},
		{`volumes: ["./app.yml:/etc/app.yml"]`, "./app.yml does not exist"},
		{`volumes: [{type: bind, source: ./new, target: /n, bind: {create_host_path: false}}]`, "./new does not exist"},
		{`volumes: ["./data:/a", "data:/b"]`, "both ./data and the volume data become shop-data"},
		{`volumes: ["./a/b:/a", "./a-b:/b"]`, "become the volume shop-a-b"},
		{`volumes: ["./conf:/a"], scale: 2`, "which replicas cannot share"},
		{`network_mode: "container:a"`, "network_mode: not supported; use host or none"},
		{`ports: ["8000-8010:80"]`, "cannot be picked"},
		{`volumes: ["data:/data"], scale: 2`, "replicas cannot share"},
		{`volumes: ["d:/data"]`, "at least two characters"},
		{`volumes: [/a/data, /a-data]`, "volumes: both /a-data and another volume become"},
		{`mem_limit: 512`, "mem_limit: 512 bytes"},
		{`volumes: ["nfs:/data"]`, "volume nfs: driver_opts"},
		{`networks: {back: {ipv4_address: 10.0.0.1}}`, "service web: networks.ipv4_address"},
		{`sysctls: {vm.swappiness: 1}`, "service web: sysctls: "},
		{`secrets: [unset]`, "needs the variable SHOP_UNSET"},
		{`x-colloid: {prioriti: 1}`, "x-colloid.prioriti: unknown key prioriti, expected priority"},
		{`deploy: {x-colloid: {priority: 1}}`, "deploy.x-colloid: not supported here"},
		{`init: true}, Web: {image: a`, "become shop-web"},
	} {
		text, _, problems := convert(t, oneService(c[0]), nil)
		for want := range strings.SplitSeq(c[1], "|") {
			if !strings.Contains(problems, want) || text != "" {
				t.Errorf("%s: want %q, got\n%s%s", c[0], want, text, problems)
			}
		}
	}
}

func TestDifferencesCauseWarnings(t *testing.T) {
	_, warnings, problems := convert(t, oneService(`labels: {a: "$SHOP_UNSET"}, volumes: [".:/c"], ports: [80]`), nil)
	for _, want := range []string{"labels: has no effect", "SHOP_UNSET", "/c IS READ-ONLY", "no random host port"} {
		if !strings.Contains(warnings, want) || problems != "" {
			t.Errorf("want %q, got\n%s%s", want, warnings, problems)
		}
	}
}

func TestWaysToTheHostAreAnnounced(t *testing.T) {
	for keys, want := range map[string]string{
		`extra_hosts: ["mail:host-gateway"]`:                    "'allow_host_port PORT'",
		`extra_hosts: ["mail:172.17.0.1"]`:                      "host.docker.internal:host-gateway",
		`environment: {DB: "pg://a@host.docker.internal:5432"}`: "DB refers to the host",
		`environment: {SMTP: "172.17.0.1:25"}`:                  "SMTP refers to the host",
	} {
		if _, warnings, problems := convert(t, oneService(keys), nil); !strings.Contains(warnings, want) {
			t.Errorf("%s: want %q, got\n%s%s", keys, want, warnings, problems)
		}
	}
}

func TestSettingsForAProxyYieldAnIngressLine(t *testing.T) {
	for keys, want := range map[string]string{
		`labels: {caddy: a.example, caddy.reverse_proxy: "{{upstreams 8080}}"}`: `["a.example port=8080"]`,
		`environment: {VIRTUAL_HOST: "a.example,b.example", VIRTUAL_PORT: 81}`:  `["a.example port=81", "b.example port=81"]`,
	} {
		_, warnings, problems := convert(t, oneService(keys), nil)
		_, advice, _ := strings.Cut(warnings, "add `")
		if !strings.HasPrefix(advice, "x-colloid: {ingress: "+want) {
			t.Errorf("%s: want %s, got\n%s%s", keys, want, warnings, problems)
			continue
		}

		advice, _, _ = strings.Cut(advice, "`")
		text, warnings, problems := convert(t, oneService(keys+", "+advice), nil)
		if !strings.Contains(text, "ingress a.example") || strings.Contains(warnings, "no URL") {
			t.Errorf("%s does not work:\n%s%s%s", advice, text, warnings, problems)
		}
	}
}

func TestAnonymousVolumeIsAnnounced(t *testing.T) {
	file := filepath.Join(t.TempDir(), "compose.yaml")
	if err := os.WriteFile(file, []byte("services: {web: {image: web, volumes: [/cache]}}"), 0o600); err != nil {
		t.Fatal(err)
	}

	p, err := Open(Options{Files: []string{file}, Sources: &filetree.Project{Root: "/"}})
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := p.Convert(nil); !strings.Contains(fmt.Sprint(p.Notes), "keeps its data after `down`") {
		t.Error(p.Notes, err)
	}
}

func TestAwaitedServiceIsJobAndComesFirst(t *testing.T) {
	text, _, problems := convert(t, `services:
  app: {image: a, depends_on: {migrate: {condition: service_completed_successfully}}}
  migrate: {image: a}`, nil)
	if !strings.HasPrefix(text, "job shop-migrate") || !strings.Contains(text, "depends_on shop-migrate completed") {
		t.Error(text, problems)
	}
}

func TestSharedVolumesStayWithTheirData(t *testing.T) {
	const source = `volumes: {aa: {}, bb: {}}
services:
  one: {image: a, volumes: ["aa:/a"]}
  both: {image: a, volumes: ["aa:/a", "bb:/b"]}
  two: {image: a, volumes: ["bb:/b"]}`

	for want, existing := range map[string]map[string]string{"shop-aa": nil, "old": {"shop-bb": "old"}} {
		if text, _, problems := convert(t, source, existing); strings.Count(text, "group "+want+"\n") != 3 {
			t.Errorf("want group %s three times, got\n%s%s", want, text, problems)
		}
	}

	if _, _, problems := convert(t, source, map[string]string{"shop-aa": "x", "shop-bb": "y"}); problems == "" {
		t.Error("two groups with data were merged")
	}
}

func TestUpdateOrder(t *testing.T) {
	for keys, want := range map[string]bool{
		`init: true`:                        true,
		`scale: 2`:                          false,
		`expose: [80]`:                      false,
		`ports: ["80:80"]`:                  false,
		`expose: [80], container_name: web`: true,
		`init: true}, client: {image: a, scale: 2, depends_on: [web]`: false,
		`deploy: {update_config: {order: start-first}}`:               false,
		`expose: [80], deploy: {update_config: {order: stop-first}}`:  true,
	} {
		text, warnings, problems := convert(t, oneService(keys), nil)
		if strings.Contains(text, "stop_first=true") != want || warnings+problems != "" {
			t.Errorf("%s: want stop_first=%t, got\n%s%s%s", keys, want, text, warnings, problems)
		}
	}
}

func TestServicesShareAWarning(t *testing.T) {
	const keys = "labels: {a: b}, logging: {driver: local}"
	_, warnings, _ := convert(t, oneService(keys+"}, db: {image: a, "+keys+"}, cache: {image: a, "+keys), nil)
	if strings.Count(warnings, "\n") != 1 || !strings.Contains(warnings, "service cache, service db, service web: labels") {
		t.Errorf("want two lines, got\n%s", warnings)
	}
}

func FuzzRawVariables(f *testing.F) {
	f.Add("# comment\n A='$b' # c\nUNSET\n")
	f.Fuzz(func(t *testing.T, text string) {
		variables := map[string]string{}
		_ = readRawVariables(strings.NewReader(text), "", variables, func(string) (string, bool) { return "", false })
		for name, value := range variables {
			if !strings.Contains(text, name+"="+value) {
				t.Errorf("%q has no variable %q with the value %q", text, name, value)
			}
		}
	})
}

func TestTypingMistakesAreExplained(t *testing.T) {
	for source, want := range map[string]string{
		"services: {web: {image: a, port: [80]}}":      "services.web.port: Compose has no such key",
		"services: {web: {image: a, ingress: a.test}}": "go under x-colloid",
		"services:\n\tweb: {image: a}":                 "instead of tabs",
	} {
		file := filepath.Join(t.TempDir(), "compose.yaml")
		if err := os.WriteFile(file, []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}

		_, err := Open(Options{Files: []string{file}, Sources: &filetree.Project{Root: "/"}})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", source, err, want)
		}
	}
}

func FuzzSplitCommand(f *testing.F) {
	f.Add(`sh -c "echo 'a b'"`)
	f.Add("")
	f.Fuzz(func(t *testing.T, line string) {
		if words, _ := SplitCommand(line); words == nil {
			t.Errorf("%q would keep the image's entrypoint", line)
		}
	})
}
