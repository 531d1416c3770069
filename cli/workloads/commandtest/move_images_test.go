package commandtest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
	"colloid.net/test/clitest"
)

// dockerWithImage has one image, under the names in the file names. It leaves all other commands to fakeDocker.
const dockerWithImage = `#!/bin/sh
cd "${0%/*}"
case "$1 $2 $3" in
"image inspect --") grep -qxF -e "$4" names && cat image.json ;;
"image inspect --format") cat digests.json ;;
"save "*) cat image.tar ;;
"info "*) cat info.json ;;
"commit "*) test ! -e broken-commit ;;
*) exec ./docker.base "$@" ;;
esac
`

const (
	privateName = "example.org/team/web:1"
	webKey      = "spread.shop-web"
)

var needsLogin = &operator.RefusedError{Text: "example.org refuses it (401)", Cause: operator.CauseLogin}

func digestOf(digit string) string { return "sha256:" + strings.Repeat(digit, 64) }

// imageShop describes a project with one service, and Docker's image of it.
type imageShop struct {
	service      string // the members of the service in the file; the default names privateName
	containerd   bool
	isPulled     bool
	runs         string // the ID of the container's image, if Docker has dropped that image
	runsManifest string
}

// start returns the project under Docker, and the digest that its image has in the registry.
func (s imageShop) start(t *testing.T) (*dockerShop, string) {
	d := newDockerShop(t)
	d.Adjust = func(status *api.Status) { // no other host has to copy the image
		for i := range status.Cells {
			status.Cells[i].Drained = !status.Cells[i].Self
		}
	}

	digest := fmt.Sprintf("sha256:%x", d.Runnerd.Digest(privateName))
	if s.service == "" {
		s.service = "image: " + privateName
	}
	d.write("compose.yaml", "name: shop\nservices: {web: {"+strings.ReplaceAll(s.service, "DIGEST", digest)+"}}")

	name := privateName
	if strings.Contains(s.service, "DIGEST") {
		name += "@" + digest
	}

	id, recorded, info := digestOf("1"), "[]", "{}"
	files := map[string]string{"blobs/sha256/" + strings.Repeat("3", 64): "the manifest"}
	if s.isPulled || s.containerd {
		recorded = `["example.org/team/web@` + digest + `"]`
	}
	if s.containerd {
		id, info = digest, `{"DriverStatus": [["driver-type", "io.containerd.snapshotter.v1"]]}`
		files["index.json"] = indexOf(digest, s.isPulled)
	}
	if s.runs == "" {
		s.runs = id
	}

	d.write("docker.base", fakeDocker)
	d.write("docker", dockerWithImage)
	d.write("names", id+"\n"+name+"\n")
	d.write("info.json", info)
	d.write("digests.json", recorded)
	d.write("image.json", fmt.Sprintf(`[{"Id": %q, "Architecture": "amd64", "RepoDigests": %s}]`, id, recorded))
	d.write("image.tar", savedImage("one", files))
	d.write("containers.json", fmt.Sprintf(`[{"Id": "web", "Name": "/shop-web-1", "Image": %q, "ImageManifestDescriptor": {"digest": %q},
		"State": {"Running": true, "StartedAt": "1"}, "Config": {"Image": %q, "Labels": {"com.docker.compose.oneoff": "False",
		"com.docker.compose.project": "shop", "com.docker.compose.service": "web"}}}]`, s.runs, s.runsManifest, name))
	return d, digest
}

func (d *dockerShop) moveWith(flags ...string) clitest.Result {
	return d.run(append([]string{"up", "--from-docker=shop"}, flags...)...)
}

// asCron continues as an account without any of the records that the move has made.
func (d *dockerShop) asCron() { d.variables["HOME"] = d.t.TempDir() }

func (d *dockerShop) expectUpdate() {
	d.t.Helper()
	d.Runnerd.Generation += "newer"
	d.run("pull").ExpectError(d.t, exit.OK)
	d.run("up", "--wait=false").Expect(d.t, exit.OK, "shop-web updated\n")
	if d.Held(webKey).ImageDigest != d.Runnerd.Digest(privateName) || len(d.Runnerd.Unanswered) > 0 {
		d.t.Errorf("web lacks the registry's image, or %q have an alarm", d.Runnerd.Unanswered)
	}
}

func TestMoveKeepsThePrivateImagesUpdates(t *testing.T) {
	for name, s := range map[string]imageShop{"classic": {isPulled: true}, "containerd": {isPulled: true, containerd: true}} {
		t.Run(name, func(t *testing.T) {
			d, _ := s.start(t)
			d.Runnerd.Registry = needsLogin
			d.moveWith("--force").ExpectError(t, exit.Usage, "colloid images login example.org", "read-only token", "--accept no-updates")
			if s.containerd {
				d.moveWith().ExpectError(t, exit.Usage, "pull_policy: never")
			}
			d.expectChanges()

			d.Runnerd.Registry = nil
			d.moveWith().ExpectError(t, exit.OK, "has moved")
			for range 2 {
				d.run("up", "--wait=false", "--pull=always").Expect(t, exit.OK, "shop-web unchanged\n")
				d.Runnerd.Registry = needsLogin
				d.run("pull").ExpectError(t, exit.Failed, "(401)", "colloid images login example.org")
				d.Runnerd.Registry = nil
				d.asCron()
			}

			d.expectUpdate()
			d.Runnerd.Registry = needsLogin
			d.run("pull").ExpectError(t, exit.Failed, "(401)")
		})
	}
}

func TestMoveStoresNoFailureOfTheRegistry(t *testing.T) {
	for name, failure := range map[string]*operator.RefusedError{
		"outage":         {Text: "example.org does not answer"},
		"dropped digest": {Text: "example.org has no such image", Cause: operator.CauseAbsent},
	} {
		t.Run(name, func(t *testing.T) {
			d, _ := imageShop{isPulled: true}.start(t)
			d.Runnerd.Registry = failure
			d.moveWith().ExpectError(t, exit.OK, "has moved")
			d.run("pull").ExpectError(t, exit.Failed, failure.Text)

			d.Runnerd.Registry = nil
			d.expectUpdate()
		})
	}
}

func TestAcceptedImageNeverFailsAPull(t *testing.T) {
	d, _ := imageShop{isPulled: true}.start(t)
	d.Runnerd.Registry = needsLogin
	d.moveWith("--accept", "no-updates").ExpectError(t, exit.OK, "has moved")

	d.asCron()
	d.run("pull").ExpectError(t, exit.OK, "shop-web keeps its image", "colloid images login")
	d.run("up", "--wait=false", "--pull=always").Expect(t, exit.OK, "shop-web unchanged\n")
	if !slices.Equal(d.Runnerd.Unanswered, []string{webKey}) {
		t.Errorf("%q have an alarm", d.Runnerd.Unanswered)
	}

	d.Runnerd.Registry = nil
	d.expectUpdate()
}

// Docker Hub asks for a login if a name does not exist, and a stranger may publish that name later.
func TestMovedImageOfOnesOwnAsksForNoLogin(t *testing.T) {
	for name, s := range map[string]imageShop{
		"classic":    {},
		"containerd": {containerd: true},
		"never":      {isPulled: true, service: "pull_policy: never, image: " + privateName},
	} {
		t.Run(name, func(t *testing.T) {
			d, _ := s.start(t)
			d.Runnerd.Registry = needsLogin
			d.moveWith().ExpectError(t, exit.OK, "has moved")
			d.run("pull").ExpectError(t, exit.OK)

			d.asCron()
			d.Runnerd.Registry, d.Runnerd.Generation = nil, "stranger"
			asked := d.Runnerd.Asked
			d.run("pull").ExpectError(t, exit.OK)
			d.run("up", "--wait=false", "--pull=always").Expect(t, exit.OK, "shop-web unchanged\n")
			if d.Runnerd.Asked != asked || len(d.Runnerd.Unanswered) > 0 {
				t.Errorf("the registry was asked, or %q have an alarm", d.Runnerd.Unanswered)
			}
		})
	}
}

func TestMoveHasAPinnedImageBeforeDockerStops(t *testing.T) {
	s := imageShop{isPulled: true, service: "image: " + privateName + "@DIGEST"}
	t.Run("from the registry", func(t *testing.T) {
		d, digest := s.start(t)
		d.Runnerd.Registry = needsLogin
		d.moveWith().ExpectError(t, exit.Usage, "colloid images login example.org")
		d.expectChanges()

		d.Runnerd.Registry = nil
		d.moveWith().ExpectError(t, exit.OK, "has moved")
		if !slices.Equal(d.Runnerd.Pulled, []string{privateName + "@" + digest}) || d.Held(webKey).MovedImage != (workload.MovedImage{}) {
			t.Errorf("the host has pulled %q", d.Runnerd.Pulled)
		}
	})

	t.Run("from Docker", func(t *testing.T) {
		d, _ := s.start(t)
		d.Runnerd.LacksDigests = true
		d.moveWith().ExpectError(t, exit.OK, "has moved")

		d.asCron()
		d.run("up", "--wait=false").Expect(t, exit.OK, "shop-web unchanged\n")
		if !d.Held(webKey).RunsMovedImage() {
			t.Error("web has a digest that no host can get")
		}

		d.write("compose.yaml", "name: shop\nservices: {web: {image: "+privateName+"@"+digestOf("7")+"}}")
		d.run("up", "--wait=false").Expect(t, exit.OK, "shop-web updated\n")
	})
}

func TestMoveRunsNoOtherCodeThanDocker(t *testing.T) {
	const built = "build: ., image: " + privateName
	dropped := digestOf("2")

	t.Run("changed build", func(t *testing.T) {
		d, _ := imageShop{containerd: true, service: built, runs: dropped, runsManifest: digestOf("4")}.start(t)
		d.Runnerd.LacksDigests = true
		d.moveWith("--force").ExpectError(t, exit.Usage, "no longer has the image that shop-web-1 runs", "compose up -d")
		d.moveWith("--build").ExpectError(t, exit.Usage, "neither --build")
		d.expectChanges()
	})

	t.Run("unchanged build", func(t *testing.T) {
		d, _ := imageShop{containerd: true, service: built, runs: dropped, runsManifest: digestOf("3")}.start(t)
		d.Runnerd.LacksDigests = true
		d.write("broken-commit", "")
		d.moveWith().ExpectError(t, exit.OK, "has moved", "keeps the stopped container shop-web-1")

		log, _ := os.ReadFile(filepath.Join(d.directory, "log"))
		if text := string(log); !strings.Contains(text, "rename web shop-web-1-before-colloid-") || strings.Contains(text, "rm web") {
			t.Errorf("Docker got:\n%s", text)
		}
	})

	t.Run("in the registry", func(t *testing.T) {
		d, _ := imageShop{containerd: true, isPulled: true, runs: dropped}.start(t)
		d.moveWith().ExpectError(t, exit.OK, "has moved")
		if !slices.Equal(d.Runnerd.Pulled, []string{privateName + "@" + dropped}) {
			t.Errorf("the host has pulled %q", d.Runnerd.Pulled)
		}
	})

	t.Run("saved without a layer", func(t *testing.T) {
		d, digest := imageShop{containerd: true, isPulled: true}.start(t)
		d.write("image.tar", savedImage("one", map[string]string{
			"index.json": indexOf(digest, true), "manifest.json": `[{"Config": "config.json", "Layers": ["absent"]}]`,
		}))
		d.moveWith().ExpectError(t, exit.OK, "cannot save all layers", "has moved")
		if !slices.Equal(d.Runnerd.Pulled, []string{privateName + "@" + digest}) {
			t.Errorf("the host has pulled %q", d.Runnerd.Pulled)
		}
		d.expectUpdate()
	})

	t.Run("other tag", func(t *testing.T) {
		d, _ := imageShop{isPulled: true, service: "image: 'example.org/team/web:${TAG:-latest}'"}.start(t)
		d.moveWith("--force").ExpectError(t, exit.Usage, "runs the image "+privateName, "example.org/team/web:latest")
		d.expectChanges()
	})

	t.Run("never built", func(t *testing.T) {
		d, _ := imageShop{service: "image: " + privateName + "}, worker: {build: ."}.start(t)
		d.moveWith().ExpectError(t, exit.Usage, "Docker has no image of worker", "compose build worker")
		d.expectChanges()
	})
}

func TestPullPolicyNeverAsksNoRegistry(t *testing.T) {
	d := clitest.New(t)
	file := filepath.Join(t.TempDir(), "compose.yaml")
	if err := os.WriteFile(file, []byte("{name: shop, services: {web: {pull_policy: never, image: '"+pushedName+"'}}}"), 0o600); err != nil {
		t.Fatal(err)
	}

	runAsOperator(t, d, "", "apply", "-f", file).ExpectError(t, exit.Failed, "pull_policy: never", "colloid images push "+pushedName)
	runAsOperator(t, d, "", "images", "pull", pushedName).ExpectError(t, exit.OK)
	runAsOperator(t, d, "", "apply", "-f", file).Expect(t, exit.OK, "shop-web created\n")

	d.Runnerd.Generation = "newer"
	runAsOperator(t, d, "", "pull", "-f", file).Expect(t, exit.OK, "")
	runAsOperator(t, d, "", "apply", "-f", file, "--pull").Expect(t, exit.OK, "shop-web unchanged\n")
}

// An earlier version left out the digests about which it could not ask the registry.
func TestPullAsksAgainForAnEarlierVersionsImage(t *testing.T) {
	d := clitest.New(t)
	pull := func() clitest.Result { return runAsOperator(t, d, clitest.Web2, "apply", "-f", "-", "--pull") }
	pushFromDocker(t, d, "one", "example.org/web@"+digestOf("1"), nil)
	pull().Expect(t, exit.OK, "web created\n")

	var records []string
	_ = filepath.WalkDir(filepath.Dir(d.Socket), func(path string, _ os.DirEntry, _ error) error {
		if text, _ := os.ReadFile(path); strings.HasSuffix(path, ".json") && strings.Contains(string(text), `"registry_digests"`) {
			records = append(records, path)
			earlier, _, _ := strings.Cut(string(text), `,"registry_digests"`)
			return os.WriteFile(path, []byte(earlier+"}"), 0o600)
		}
		return nil
	})
	if len(records) != 1 {
		t.Fatalf("the records are %q", records)
	}

	d.Runnerd.Registry = needsLogin
	pull().ExpectError(t, exit.OK, "web keeps its image", "colloid images login example.org")
	if len(d.Runnerd.Unanswered) != 1 {
		t.Errorf("%q have an alarm", d.Runnerd.Unanswered)
	}

	d.Runnerd.Registry = nil
	pull().Expect(t, exit.OK, "web updated\n")
}

func TestImageThatNoHostHasIsNotUpToDate(t *testing.T) {
	d, _ := imageShop{isPulled: true}.start(t)
	d.moveWith().ExpectError(t, exit.OK, "has moved")
	moved := client.ImageDigest(d.Held(webKey))
	d.Adjust = func(s *api.Status) { s.Images = []api.PushedImage{{Digest: moved, Cells: []string{}}} }

	if r := d.run("pull"); r.Exit != exit.OK || strings.Contains(r.Output, "up to date") {
		t.Errorf("pull: %+v", r)
	}
	d.run("up", "--wait=false", "--pull=always").Expect(t, exit.OK, "shop-web updated\n")
	if d.Held(webKey).ImageDigest != d.Runnerd.Digest(privateName) {
		t.Error("web lacks the registry's image")
	}
}
