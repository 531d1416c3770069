package commandtest

import (
	"archive/tar"
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/test/clitest"
)

const pushedName = "example.org/web:1"

// savedImage returns the output of `docker save` for an image with some content. The archive has further files.
func savedImage(content string, further map[string]string) string {
	files := map[string]string{
		"layer.tar": content, "config.json": `{"architecture": "amd64"}`, "manifest.json": `[{"Config": "config.json", "Layers": ["layer.tar"]}]`,
	}
	maps.Copy(files, further)

	var saved bytes.Buffer
	archive := tar.NewWriter(&saved)
	for name, text := range files {
		_ = archive.WriteHeader(&tar.Header{Name: name, Size: int64(len(text))})
		_, _ = archive.Write([]byte(text))
	}
	_ = archive.Close()
	return saved.String()
}

// indexOf returns the index.json that containerd's store saves for an image, which it may have pulled as privateName.
func indexOf(digest string, isPulled bool) string {
	sources := "other"
	if isPulled {
		sources += ",team/web"
	}
	return fmt.Sprintf(`{"manifests": [{"digest": %q, "annotations": {"containerd.io/distribution.source.example.org": %q}}]}`, digest, sources)
}

// pushFromDocker pushes the result of savedImage, for which Docker lists the given digests.
func pushFromDocker(t *testing.T, d *clitest.Cluster, content, repoDigests string, further map[string]string) {
	t.Helper()

	bin := t.TempDir()
	script := fmt.Sprintf("#!/bin/sh\ncase $1 in save) /bin/cat %s/image.tar;; image) echo %s;; esac\n", bin, repoDigests)
	for name, text := range map[string]string{"image.tar": savedImage(content, further), "docker": script} {
		if err := os.WriteFile(filepath.Join(bin, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}

	t.Setenv("PATH", bin)
	runAsOperator(t, d, "", "images", "push", pushedName).ExpectError(t, exit.OK)
}

// runAsOperator runs a command with a home directory that lasts as long as the cluster.
func runAsOperator(t *testing.T, d *clitest.Cluster, input string, arguments ...string) clitest.Result {
	t.Helper()
	return d.RunWith(input, map[string]string{"HOME": filepath.Dir(d.Socket)}, arguments...)
}

func TestPushedImageFromARegistryGetsItsUpdates(t *testing.T) {
	d := clitest.New(t)
	pull := func(result string) {
		t.Helper()
		runAsOperator(t, d, clitest.Web2, "apply", "-f", "-", "--pull").Expect(t, exit.OK, "web "+result+"\n")
	}
	isRegistrys := func(key string) bool { return d.Held(key).ImageDigest == d.Runnerd.Digest(pushedName) }

	pushFromDocker(t, d, "one", fmt.Sprintf("example.org/web@sha256:%x", d.Runnerd.Digest(pushedName)), nil)
	pull("created")
	pull("unchanged")

	// A push comes before the registry's image.
	pushFromDocker(t, d, "two", fmt.Sprintf("example.org/web@sha256:%x", d.Runnerd.Digest(pushedName)), nil)
	d.Runnerd.Generation = "newer"
	pull("updated")
	if isRegistrys("spread.web") {
		t.Fatal("the pull has skipped the pushed image")
	}

	runAsOperator(t, d, clitest.Web2, "apply", "-f", "-").Expect(t, exit.OK, "web unchanged\n")
	pull("updated")
	runAsOperator(t, d, "spread new { image "+pushedName+" }", "apply", "-f", "-").Expect(t, exit.OK, "new created\n")
	if !isRegistrys("spread.web") || !isRegistrys("spread.new") {
		t.Error("a service has the old image")
	}
}

// A nightly `docker pull` pushes the image that already runs.
func TestARepeatedPushDoesNotUndoALaterUpdate(t *testing.T) {
	d := clitest.New(t)
	digests := fmt.Sprintf("example.org/web@sha256:%x", d.Runnerd.Digest(pushedName))
	pull := func(result string) {
		t.Helper()
		runAsOperator(t, d, clitest.Web2, "apply", "-f", "-", "--pull").Expect(t, exit.OK, "web "+result+"\n")
	}

	pushFromDocker(t, d, "one", digests, nil)
	pull("created")
	pushFromDocker(t, d, "one", digests, nil)

	d.Runnerd.Generation = "newer"
	pull("updated")
	pull("unchanged")
}

// Anyone may own the name in a public registry.
func TestPushedImageOfOnesOwnIsNeverPulled(t *testing.T) {
	digest := "@sha256:" + strings.Repeat("1", 64)
	for name, c := range map[string]struct {
		repoDigests   string
		isUnpublished bool
	}{
		"built":                         {"", false},
		"tagged":                        {"example.org/other" + digest, false},
		"built with containerd's store": {"example.org/web" + digest, true},
	} {
		t.Run(name, func(t *testing.T) {
			d := clitest.New(t)
			d.Runnerd.LacksDigests = c.isUnpublished
			pushFromDocker(t, d, "one", c.repoDigests, map[string]string{"index.json": indexOf(digest[1:], false)})

			file := filepath.Join(t.TempDir(), "compose.yaml")
			if err := os.WriteFile(file, []byte("{name: shop, services: {web: {image: '"+pushedName+"'}}}"), 0o600); err != nil {
				t.Fatal(err)
			}
			runAsOperator(t, d, "", "apply", "-f", file).Expect(t, exit.OK, "shop-web created\n")

			asked := d.Runnerd.Asked
			for _, command := range [][]string{{"pull"}, {"apply", "--pull"}} {
				r := runAsOperator(t, d, "", append(command, "-f", file)...)
				r.ExpectError(t, exit.OK, "warning: shop-web keeps", "colloid images pull "+pushedName)
				if strings.Contains(r.Output, "up to date") || strings.Contains(r.Output, "updated") || d.Runnerd.Asked != asked {
					t.Errorf("%s has asked a host, or printed %q", command, r.Output)
				}
			}

			runAsOperator(t, d, "", "images", "pull", pushedName).ExpectError(t, exit.OK)
			runAsOperator(t, d, "", "apply", "-f", file, "--pull").Expect(t, exit.OK, "shop-web updated\n")
		})
	}
}
