package commandtest

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/ipc/operator"
	"colloid.net/test/clitest"
)

func TestOnlyTheOperatorsOwnPushChangesAnImage(t *testing.T) {
	d := clitest.New(t)
	anna, bob := map[string]string{"HOME": t.TempDir()}, map[string]string{"HOME": t.TempDir()}
	load := func(operator map[string]string, content string) {
		d.Runnerd.Generation, d.Runnerd.References = content, []string{"example.org/web:1"}
		d.RunWith(content, operator, "image", "load", "-").ExpectError(t, exit.OK)
	}

	load(anna, "one")
	d.RunWith(clitest.Web2, bob, "apply", "-f", "-").ExpectError(t, exit.Failed, "was not pushed from this machine")
	d.RunWith(clitest.Web2, anna, "apply", "-f", "-").Expect(t, exit.OK, "web created\n")

	load(bob, "two")
	asked := d.Runnerd.Asked
	d.RunWith(clitest.Web2, anna, "apply", "-f", "-").Expect(t, exit.OK, "web unchanged\n")
	d.RunWith(clitest.Web2, bob, "apply", "-f", "-").ExpectError(t, exit.OK, "use --pull")
	d.RunWith(clitest.Web2, bob, "apply", "-f", "-", "--pull").Expect(t, exit.OK, "web updated\n")
	d.RunWith(clitest.Web2, anna, "apply", "-f", "-", "--pull").Expect(t, exit.OK, "web unchanged\n")
	if d.Runnerd.Asked != asked {
		t.Error("a cell was asked what the tag means")
	}

	load(bob, "three")
	d.Run(clitest.Web2, "apply", "-f", "-", "--pull").Expect(t, exit.OK, "web unchanged\n")
}

// A tag is resolved at apply time, and moves only with --pull.
// Covers: F84.
func TestApplyPinsATag(t *testing.T) {
	d := clitest.New(t)
	r := d.Run(clitest.Web2, "apply", "-f", "-")
	r.Expect(t, exit.OK, "web created\n")
	digest := d.Runnerd.Digest("example.org/web:1")
	r.ExpectError(t, exit.OK, fmt.Sprintf("web: example.org/web:1 is sha256:%x", digest))
	if held := d.Held("spread.web"); held.ImageDigest != digest || held.Architecture != "" {
		t.Errorf("stored %x, arch %q", held.ImageDigest, held.Architecture)
	}

	d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, exit.OK, "web unchanged\n")
	d.Runnerd.Generation = "later"
	d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, exit.OK, "web unchanged\n")
	d.Runnerd.Refuse = "the registry is down"
	d.Run(clitest.Web2, "apply", "-f", "-").Expect(t, exit.OK, "web unchanged\n")
	d.Runnerd.Refuse = ""
	d.Run(clitest.Web2, "apply", "--pull", "-f", "-").Expect(t, exit.OK, "web updated\n")

	if held := d.Held("spread.web"); held.ImageDigest != d.Runnerd.Digest("example.org/web:1") {
		t.Error("the tag moved and the digest did not")
	}

	before := d.Runnerd.Asked
	pinned := fmt.Sprintf("spread web {\n image example.org/web:1@sha256:%x\n replicas 2\n}\n", digest)
	d.Run(pinned, "apply", "-f", "-").Expect(t, exit.OK, "web updated\n")
	if d.Runnerd.Asked != before {
		t.Error("an image with a digest was resolved")
	}
}

// Covers: F84.
func TestATagThatCannotBeResolvedWritesNothing(t *testing.T) {
	d := clitest.New(t)
	d.Runnerd.Refuse = "example.org cannot be reached: no route"
	r := d.Run(clitest.Web2+clitest.API1, "apply", "-f", "-")
	r.ExpectError(t, exit.Failed, "web", "api", "no route", "image example.org/web:1@sha256:DIGEST", "nothing was written")
	d.Run("spread built { image localhost/built }", "apply", "-f", "-").ExpectError(t, exit.Failed, "add --build")
	if len(d.WorkloadKeys()) != 0 || d.Writes != 0 {
		t.Error("something was written")
	}
	if err := os.Remove(filepath.Join(filepath.Dir(d.Socket), operator.SocketName)); err != nil {
		t.Fatal(err)
	}

	d.Run(clitest.Web2, "apply", "-f", "-").ExpectError(t, exit.Failed, "runnerd is not running", "@sha256:")
}

// Covers: F77.
func TestApplyRecordsTheOnlyArchitecture(t *testing.T) {
	d := clitest.New(t)
	d.Runnerd.Architectures = []string{"arm64", "s390x"}
	d.Run(clitest.Web2, "apply", "-f", "-").ExpectError(t, exit.OK, "for arm64 only")
	if held := d.Held("spread.web"); held.Architecture != "arm64" {
		t.Errorf("arch %q", held.Architecture)
	}

	d.Run("spread web {\n image a.org/b\n arch amd64\n}\n", "apply", "-f", "-").
		ExpectError(t, exit.Failed, `available for ["arm64" "s390x"]`, "arch amd64")
	d.Runnerd.Architectures = []string{"riscv64"}
	d.Run("spread web { image a.org/c }", "apply", "-f", "-").ExpectError(t, exit.Failed, "riscv64", "amd64 or arm64")
}
