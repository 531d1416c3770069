package commandtest

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
	"colloid.net/internal/version"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

// newOlderShop returns a project that an earlier version has moved. Its entry in the list has some further fields.
func newOlderShop(t *testing.T, fields string) *dockerShop {
	d := newDockerShop(t)
	d.run("up", "--from-docker=shop").ExpectError(t, exit.OK)
	d.write("moved.json", fmt.Sprintf(`[{"name": "shop", "directory": %q, "engine": %q%s}]`, d.directory, d.variables["DOCKER_HOST"], fields))
	d.Adjust = func(status *api.Status) { status.Cell.Version = version.String() }
	return d
}

func TestUpdateBringsAProjectToItsDirectories(t *testing.T) {
	d := newOlderShop(t, "")
	hasReturned := func() bool {
		return slices.ContainsFunc(d.Requests, func(r clitest.Request) bool { return r.Code == api.CodeRebalance })
	}
	d.Adjust = func(status *api.Status) {
		v := api.VolumeStatus{Name: "shop-db-0", Workloads: []string{"spread.shop-db"}, Owner: clitest.CellID("host2"), AttachedTo: []string{status.Cell.ID}}
		if hasReturned() && d.Refuse[api.CodeRebalance] == nil {
			v.Owner = status.Cell.ID
		}
		status.Cell.Version, status.Volumes = version.String(), append(status.Volumes, v)
	}

	d.run("moved", "update").ExpectError(t, exit.Usage, "bring shop to this host, which restarts its services", "--yes")
	if hasReturned() {
		t.Fatal("the services have restarted without consent")
	}

	d.Refuse[api.CodeRebalance] = clitest.Refusal(api.ErrorBusy, "cut off")
	d.run("moved", "update", "--yes").ExpectError(t, exit.Failed, "cannot bring shop to this host", "repeat the command")

	d.Refuse[api.CodeRebalance], d.Requests = nil, nil
	d.run("moved", "update", "--yes").ExpectError(t, exit.OK, "bringing shop to this host")
}

func TestUpdateStartsOnlyWhatAKilledOneHasStopped(t *testing.T) {
	d := newOlderShop(t, `, "stopped": ["spread.shop-db", "spread.shop-gone"]`)
	d.run("stop", "--wait=false").ExpectError(t, exit.OK)

	d.run("moved", "update", "--yes").ExpectError(t, exit.OK, "start shop-db, which an interrupted update has stopped")
	if db, web := d.Held("spread.shop-db").Replicas, d.Held("spread.shop-web").Replicas; db != 1 || web != 0 {
		t.Errorf("db has %d replicas, and web %d", db, web)
	}
	if listed := d.RunWith("", d.variables, "moved", "ls", "-o", "json").Output; strings.Contains(listed, `"stopped"`) {
		t.Errorf("the list is %s", listed)
	}
}

func TestListingFailsWithoutTheGrant(t *testing.T) {
	d := newDockerShop(t)
	d.variables["COLLOID_SOCKET"] = d.Socket
	a := &client.App{Errors: io.Discard, Variable: func(name string) string { return d.variables[name] }}

	project, err := compose.Open(compose.Options{Files: []string{filepath.Join(d.directory, "compose.yaml")}, Name: "blog"})
	if err != nil {
		t.Fatal(err)
	}

	d.Locked(func() { d.Refuse[api.CodeTrust] = clitest.Refusal(api.ErrorInvalid, "no roster") })
	err = a.With(func(s *client.Session) error { return hostsetup.EnsureListed(t.Context(), s, project) })

	var said strings.Builder
	if code := exit.Report(&said, err); code != exit.Failed || !strings.Contains(said.String(), "colloid moved update") {
		t.Errorf("exit %d: %s", code, &said)
	}

	// Docker must not start the project in any case.
	if listed := d.RunWith("", d.variables, "moved", "ls").Output; !strings.Contains(listed, "blog") {
		t.Errorf("the list is %s", listed)
	}
}
