package e2e

import (
	"archive/tar"
	"fmt"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// libraryImage declares the VOLUME /data, and has a version of its libraries in /libs.
func libraryImage(t *testing.T, version string) v1.Image {
	layer := imagetest.TarWith(t, map[string]string{"libs/version": version + "\n"},
		tar.Header{Name: "data/", Typeflag: tar.TypeDir}, tar.Header{Name: "libs/", Typeflag: tar.TypeDir}, tar.Header{Name: "libs/version"})
	return debimage.Image(t, v1.Config{Cmd: []string{"sleep", "1000"}, Volumes: map[string]struct{}{"/data": {}}}, layer)
}

const libraryProject = `name: shop
services:
  db: {image: %q, stop_signal: SIGKILL, environment: [VERSION], deploy: {update_config: {monitor: 1s}}, %s}
volumes: {rows: {}, absent: {external: true}}
`

// The Compose file never mentions the path of the data.
func TestImageVolumeKeepsItsData(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	f := startThreeHosts(t)
	f.n.registry.Push(t, "db:1", libraryImage(t, "one"))
	write := func(settings string) { f.write("compose.yaml", fmt.Sprintf(libraryProject, f.n.in("db:1"), settings)) }
	const rows = "colloid exec db -- cat /data/rows"

	write("")
	f.shell("colloid up --wait; colloid exec db -- sh -c 'echo kept >/data/rows; sync'")
	f.shell("colloid run --rm db test ! -e /data/rows")
	f.shell("VERSION=2 colloid up --wait; colloid exec db -- rm /data/rows")
	f.shell("colloid rollback --with-data --yes --wait")
	f.until(rows, "kept")

	status, err := f.n.Cells[0].Status(t.Context())
	f.check(err)
	f.shell("colloid cells drain " + status.Workloads[0].Instances[0].Cell)
	f.until(rows, "kept")

	write("volumes: ['rows:/data']")
	f.shell("colloid up --wait; colloid run --rm db test -e /data/rows")
	f.shell("colloid delete -p shop; colloid up --wait")
	f.until(rows, "kept")
	f.shell("colloid down --volumes --yes; ! colloid volumes | grep shop")
}

func TestUpRefusesOldFilesAndMissingVolumes(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	n := startNetworked(t, cluster.Options{Cells: 1}, nil)
	n.reportOnFailure("shop")
	f := remoteFixture{n.signedOperator(""), n}
	write := func(settings string) { f.write("compose.yaml", fmt.Sprintf(libraryProject, n.in("db:1"), settings)) }
	expect := func(script string, texts ...string) {
		t.Helper()
		said := f.shell("{ " + script + " || echo exit $?; } 2>&1")
		for _, text := range texts {
			if !strings.Contains(said, text) {
				t.Errorf("%s did not say %q:\n%s", script, text, said)
			}
		}
	}
	const files = "echo $(colloid exec db -- cat /libs/version /data/rows)"

	n.registry.Push(t, "db:1", libraryImage(t, "one"))
	write("volumes: [/libs, 'absent:/in']")
	expect("colloid up -d", "external volume absent does not exist", "--accept new-volume", "exit 2")

	write("volumes: [/libs]")
	f.shell("colloid up --wait; colloid exec db -- sh -c 'echo kept >/data/rows'; colloid down; colloid up --wait")
	f.until(files, "one kept")

	n.registry.Push(t, "db:1", libraryImage(t, "two"))
	expect("colloid down && colloid pull && colloid up -d", "other files in /libs", "previous release has been started", "exit 1")
	f.until(files, "one kept")
	n.await(n.Cells[0], "the alarm", func(s *api.Status) bool { return s.HasAlarm(api.AlarmReleaseRefused) })

	f.shell("colloid up --wait -V")
	f.until(files, "two kept")
	n.await(n.Cells[0], "the end of the alarm", func(s *api.Status) bool { return !s.HasAlarm(api.AlarmReleaseRefused) })

	// The snapshot has the volume that -V has emptied.
	f.shell("colloid rollback --with-data --yes --wait")
	f.until(files, "one kept")
}
