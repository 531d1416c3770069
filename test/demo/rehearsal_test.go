package demo

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/compose"
)

func TestRehearsalNeedsNothingOfTheRealHosts(t *testing.T) {
	const text = `name: home
services:
  tv:
    image: example.com/tv:1
    volumes: [/opt/appdata/tv:/config, ~/media:/media:ro, cache:/cache, bound:/bound, /opt/appdata/tv.conf:/tv.conf]
    devices: [/dev/dri]
    ports: ["192.168.1.5:8096:8096"]
    deploy: {placement: {constraints: [node.hostname==attic]}}
    x-colloid:
      ingress: [tv.example.com allow=192.168.1.0/24 header.Price=$$5, plain.example.com tls=none]
  built: {build: ., image: built}
  worker: {image: built}
volumes: {cache: {}, bound: {driver_opts: {type: none, o: bind, device: /opt/appdata/bound}}}
`
	file, override := filepath.Join(t.TempDir(), "compose.yaml"), filepath.Join(t.TempDir(), "lab.yaml")
	os.WriteFile(file, []byte(text), 0o600)
	p, err := openProject(file)
	if err != nil {
		t.Fatal(err)
	}
	if images, hasBuilds := p.images(); len(images) != 1 || !hasBuilds {
		t.Errorf("got the images %v, and builds: %v", images, hasBuilds)
	}

	p.renameImage("example.com/tv:1", "localhost/tv")
	os.WriteFile(override, p.override(), 0o600)
	adapted, err := compose.Open(compose.Options{Files: []string{file, override}})
	if err != nil {
		t.Fatalf("%v in\n%s", err, p.override())
	}
	_, converted, err := adapted.Convert(nil)
	if err != nil {
		t.Fatal(err)
	}

	for part, isWanted := range map[string]bool{
		"localhost/tv": true, " /config": true, " /media": true, " /cache": true, "$5 tls=local": true, "tls=none\n": true, "port 8096:8096": true,
		"file /tv.conf": true, "appdata": false, "host=": false, "/dev/dri": false, "192.168": false, "attic": false,
	} {
		if strings.Contains(converted, part) != isWanted {
			t.Errorf("%q must be present: %v, in\n%s", part, isWanted, converted)
		}
	}

	for _, part := range []string{"/opt/appdata/tv", "/media", "devices", "192.168.1.5", "constraints", "access rules", "certificates"} {
		if !strings.Contains(strings.Join(p.omissions, "\n"), part) {
			t.Errorf("%q is not among the omissions %q", part, p.omissions)
		}
	}
}

func TestRehearsalReadsNoPrivateFile(t *testing.T) {
	home := t.TempDir()
	t.Setenv("HOME", home)
	key := filepath.Join(home, ".ssh", "key")
	os.Mkdir(filepath.Dir(key), 0o700)
	os.WriteFile(key, []byte("top secret!\n"), 0o600)

	for _, text := range []string{
		"services: {a: {image: a, env_file: KEY}}",
		"services: {a: {image: a, label_file: KEY}}",
		"include: [{path: compose.yaml, env_file: KEY}]",
	} {
		file := filepath.Join(t.TempDir(), "compose.yaml")
		os.WriteFile(file, []byte(strings.ReplaceAll(text, "KEY", key)), 0o600)
		if _, err := openProject(file); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v", text, err)
		}
	}
}
