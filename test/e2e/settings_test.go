package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// prints waits until the output of a command matches a regular expression.
func (f *fixture) prints(pattern string, arguments ...string) {
	f.t.Helper()
	f.wait(fmt.Sprintf("%v to print %q", arguments, pattern), func(ctx context.Context) error {
		result, err := f.Cells[0].Run(ctx, arguments...)
		if text := result.Output + result.Errors; err == nil && !regexp.MustCompile(pattern).MatchString(text) {
			err = errors.New(text)
		}
		return err
	})
}

func TestDaemonSettingsTakeEffect(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Needs(t, testenv.Containers)
	f := startWith(t, cluster.Options{Cells: 1, CellArguments: []string{"--user", "54321"}})
	cell, files := f.Cells[0], containers{fixture: f}

	restart := func(config string) {
		t.Helper()
		err := os.WriteFile(filepath.Join(f.ConfigDirectory(0), "colloid.conf"), []byte(config), 0o644)
		if err := errors.Join(err, cell.Kill(), cell.Start(t.Context())); err != nil {
			t.Fatal(err)
		}
	}

	f.run(cell, 0, "apply", "-f", f.config(1, "constraint zone=a"))
	f.prints("zone=a", "explain", "hello")
	restart("label zone=a\nhostname renamed\ndriver epoll")
	f.answers(cell, 1)
	f.prints(`(?s)"driver": "epoll.*"hostname": "renamed"`, "status", "-o", "json")
	var stat unix.Stat_t
	if err := unix.Stat(cell.Socket(), &stat); err != nil || stat.Uid != 54321 {
		t.Errorf("meshd's socket belongs to uid %d: %v", stat.Uid, err)
	}

	restart("advertise 192.0.2.7:999\ndisable_helper runnerd\nkeys_max 4")
	f.prints("192.0.2.7:999", "network", "check")
	f.prints("keys", "apply", "-f", files.file("spread more { process "+f.Program("hello")+" }"))
	if len(cell.Running("runnerd")) != 0 || len(cell.Running("meshd")) != 1 {
		t.Error("want meshd without runnerd")
	}

	f.run(cell, 0, "cluster", "policy", "check", "--config-dir", f.ConfigDirectory(0))
	f.run(cell, 2, "cluster", "policy", "check", "--helper", "runnerd", files.file("instnaces 3"))
	f.prints(`ok +policy`, "doctor", "--config-dir", f.ConfigDirectory(0))
}

// The other keywords are tested with their features, and in test/e2e/evil.
func TestPolicyKeywordsTakeEffect(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Needs(t, testenv.Containers)
	if !imagetest.HasShell() {
		t.Skip("needs the Debian package busybox-static")
	}

	c := containers{fixture: startWith(t, cluster.Options{Cells: 1, Named: true})}
	cell := c.Cells[0]
	listener, err := c.Listen()
	if err != nil {
		t.Fatal(err)
	}

	c.registry = imagetest.NewRegistryOn(t, listener, c.Dial)
	image := imagetest.Busybox(t, runtime.GOARCH, v1.Config{Cmd: []string{"sh", "-c", "grep CapBnd /proc/self/status; cat /host/file; sleep 999"}})
	digest := c.registry.Push(t, "good:1", image).String()
	expand := strings.NewReplacer("HELLO", c.Program("hello"), "REGISTRY", c.registry.Host, "DIR", c.Directory,
		"DIGEST", digest, "HEX", strings.Repeat("a", 64)).Replace

	err = errors.Join(os.WriteFile(c.authority(c.Cluster), c.registry.CA, 0o644),
		os.Mkdir(expand("DIR/shared"), 0o755), os.WriteFile(expand("DIR/shared/file"), []byte("from the host\n"), 0o644),
		c.WritePolicy(0, c.basicPolicy(c.Cluster)+expand(`cpu 1500m; memory 3gb; log_rate 1kb
			image_allow REGISTRY/good; capability IPC_LOCK; path DIR/shared project=box read_only
			process HELLO { sha256 any; args none; env none; port 9000 }
			process DIR/bin/misbehave { sha256 HEX }
			process /usr/bin/seq { sha256 any; args any }
			process /usr/bin/id { sha256 any; user 4242 }
			wasm { module HELLO.wasm; url none; capabilities none; memory 64mb }`)))
	if err != nil {
		t.Fatal(err)
	}

	c.prints(`"cpu_millicores": 1500,\s*"memory_mib": 3072`, "status", "-o", "json")
	cases := []struct{ kind, body, command, want string }{
		{"spread", "process HELLO; args -all", "explain", "policy.*arg"},
		{"spread", "process HELLO; env A b", "explain", "policy.*env"},
		{"spread", "process HELLO; port 9001", "explain", "policy.*9001"},
		{"spread", "process DIR/bin/misbehave", "explain", "sha256"},
		{"spread", "process /usr/bin/id", "logs", "uid=4242"},
		{"spread", "process /usr/bin/seq; args 4500000; restart never", "logs --tail 500", "dropped, over 1024 bytes"},
		{"spread", "image REGISTRY/other@DIGEST", "explain", "image_allow"},
		{"spread", "project box; image REGISTRY/good@DIGEST; cap_add IPC_LOCK; mount DIR/shared /host host=cell-1 read_only=true",
			"logs", `CapBnd:.*4...\n.*from the host`},
		{"wasm", "module https://example.invalid/m.wasm; sha256 HEX; mem 32mb", "explain", "url any"},
		{"wasm", "module file://HELLO.wasm; sha256 HEX; mem 128mb", "explain", "64 MiB"},
		{"wasm", "module file://HELLO.wasm; sha256 HEX; mem 32mb; capabilities random", "explain", "policy.*random"},
	}

	var text string
	for n, w := range cases {
		text += fmt.Sprintf("%s w%d { %s }\n", w.kind, n, expand(w.body))
	}

	if result, err := cell.Run(t.Context(), "apply", "-f", c.file(text)); !strings.Contains(result.Output, "created") {
		t.Fatalf("%+v, %v", result, err)
	}

	for n, w := range cases {
		c.prints(w.want, append(strings.Fields(w.command), fmt.Sprint("w", n))...)
	}
}
