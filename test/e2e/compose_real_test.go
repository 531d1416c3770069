package e2e

import (
	"os"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// TestRealApplications uses each project of testdata/applications through its own interface, redeploys it, and powers off
// the host that has its data. A project's client.sh defines the shell functions write and verify.
func TestRealApplications(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	type images = map[string]func(testing.TB) v1.Image

	for name, images := range map[string]images{
		"wordpress": {"wordpress": debimage.OfficialWordPress, "mariadb": debimage.OfficialMariaDB},
		"adminer":   {"adminer": debimage.OfficialAdminer, "postgres": debimage.OfficialPostgreSQL},
		"registry":  {"registry": debimage.OfficialRegistry, "redis": debimage.OfficialRedis, "nginx": debimage.OfficialNginx},
	} {
		t.Run(name, func(t *testing.T) {
			f := startThreeHosts(t)
			f.n.reportOnFailure(name)
			for repository, build := range images {
				f.n.registry.Push(t, repository+":latest", build(t))
			}

			f.check(os.CopyFS(f.path(name), os.DirFS("testdata/applications/"+name)))
			f.environment = append(f.environment, "IMAGES="+f.n.in(""))
			useApplication(f, name)
		})
	}
}

func useApplication(f remoteFixture, name string) {
	// The site has one name, whichever host answers.
	client := func(call string) string {
		return "(cd " + name + `; site=http://localhost:8080
			web() { curl -sSfL -m 60 -b cookies -c cookies --connect-to ::` + f.n.Running()[0].Address.String() + `: "$@"; }
			. ./client.sh; ` + call + " && echo succeeded)"
	}

	for _, release := range []string{"1", "2"} {
		output := f.shell("cd " + name + "; RELEASE=" + release + " colloid up --wait")
		f.t.Logf("lines of warnings: %d", strings.Count(output, "warning:"))
		if strings.Count(output, "warning:") > 3 {
			f.t.Errorf("too many warnings for an ordinary project:\n%s", output)
		}
		f.shell(client("write "+release), "succeeded")
	}

	f.shell(client("verify 1 && verify 2"), "succeeded")
	owner, err := cluster.WaitVolume(f.t.Context(), f.n.Cells, name+"-data-0", "ok")
	f.check(err)
	f.check(owner.PowerOff())

	f.until(client("verify 1 && verify 2"), "succeeded")
	f.shell(client("write 3 && verify 3"), "succeeded")
}
