package commandtest

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/trust/trustfile"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/version"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// updatableHost is like deployedHost in a cluster whose hosts are all up, and know the marks of a spec.
func updatableHost(t *testing.T) *editedHost {
	h := newEditedHost(t)
	h.Adjust = func(s *api.Status) {
		s.Cell.Format = version.Format
		s.Cells = slices.DeleteFunc(s.Cells, func(c api.CellInfo) bool { return c.State != api.MemberAlive })
		s.Cells[0].Self = true
	}

	h.up().ExpectError(t, exit.OK, "release 1")
	return h
}

// update moves the tag of the host's project, and runs `colloid update`. It returns the output.
func (h *editedHost) update(flags ...string) string {
	h.Runnerd.Generation = "next"
	h.Signed = nil

	var said bytes.Buffer
	streams := client.Environment{Input: strings.NewReader(""), Output: &said, Errors: &said, Root: true}
	h.Main(streams, h.variables, append([]string{"update", "site", "--watch", "0s", "--deadline", "1s"}, flags...)...)
	return said.String()
}

func TestUpdateSignsNothingThatTheDaemonHasMadeUp(t *testing.T) {
	forge := func(change func(*workload.Spec)) func(*editedHost) {
		return func(h *editedHost) {
			spec := h.Held(proxyKey)
			change(spec)
			forged := *h.Store.Heads[proxyKey][0]
			forged.Value, _ = workload.Encode(spec)
			h.Store.Heads[proxyKey][0] = &forged
		}
	}

	lies := map[string]func(*editedHost){
		"another image":   forge(func(spec *workload.Spec) { spec.Image = "example.org/planted:1" }),
		"another command": forge(func(spec *workload.Spec) { spec.Environment = []string{"PLANTED=1"} }),
		// Marks are no part of the definition, so the release still matches.
		"another mark": forge(func(spec *workload.Spec) { spec.Marks.DeadlineSeconds = 1 }),
		"another root": func(h *editedHost) {
			h.write(filepath.Join(h.records, "..", trustfile.PolicyName), string(trustfile.WithRoot(nil, trusttest.Key("other"))))
		},
	}

	for _, flags := range [][]string{nil, {"--no-rehearsal"}, {"--nightly"}} {
		honest := updatableHost(t)
		if said := honest.update(flags...); len(honest.Signed) == 0 {
			t.Fatalf("update %q signs nothing for an honest daemon either:\n%s", flags, said)
		}

		for name, lie := range lies {
			h := updatableHost(t)
			lie(h)
			if said := h.update(flags...); len(h.Signed) > 0 {
				t.Errorf("update %q has signed for %s:\n%s", flags, name, said)
			}
		}
	}
}

func TestRehearsalGetsNoFilesThatTheDaemonHasMadeUp(t *testing.T) {
	h := updatableHost(t)
	planted := &workload.Environment{Files: []workload.File{{Path: "/cert.pem", Content: []byte("a")}, {Path: "/planted"}}}
	h.Bodies[h.Held(proxyKey).EnvironmentDigest], _ = workload.EncodeEnvironment(planted)

	if said := h.update(); len(h.Signed) > 0 || !strings.Contains(said, "cannot be copied") {
		t.Errorf("it has signed %d statements:\n%s", len(h.Signed), said)
	}
}

func TestMovedServiceFollowsItsTag(t *testing.T) {
	d, _ := imageShop{isPulled: true}.start(t)
	adjust := d.Adjust
	d.Adjust = func(s *api.Status) {
		adjust(s)
		s.Cell.Format = version.Format
	}

	d.moveWith().ExpectError(t, exit.OK, "has moved")
	if source := d.Held("spread.shop-web").Marks.Source; source != workload.SourceTag {
		t.Errorf("its image has the source %v", source)
	}
}

// The host offers its own copy of a moved image when the registry fails.
func TestCheckOfAMovedImageNamesTheRegistrysFailure(t *testing.T) {
	d, _ := imageShop{isPulled: true}.start(t)
	d.moveWith().ExpectError(t, exit.OK, "has moved")

	d.Runnerd.Registry = needsLogin
	d.RunWith("", d.variables, "images", "outdated").ExpectError(t, exit.Failed, "cannot check", needsLogin.Text, "colloid images login")
}

func TestNightlyUpdatesWarnOfARegistryThatFails(t *testing.T) {
	const warning = "warning: cannot check"
	if said := updatableHost(t).update("--nightly", "--no-rehearsal"); strings.Contains(said, warning) {
		t.Errorf("the registry works, but it says:\n%s", said)
	}

	h := updatableHost(t)
	h.Runnerd.Registry = needsLogin
	if said := h.update("--nightly", "--no-rehearsal"); !strings.Contains(said, warning) || !strings.Contains(said, "this host updates site") {
		t.Errorf("the registry needs a login, but it says:\n%s", said)
	}
}
