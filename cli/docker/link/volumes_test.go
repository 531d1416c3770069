package link

import (
	"strings"
	"testing"

	"colloid.net/internal/livedir"
)

func TestOnlyAForegroundRunGetsALiveVolume(t *testing.T) {
	const path = "/var/lib/docker/volumes/album_data/_data"
	for line, isAdmitted := range map[string]bool{
		"run --rm -v album_data:/d box tar c /d":              true,
		"run -it --mount src=album_data,dst=/d box ls -d /d":  true,
		"container run --detach=false -v " + path + ":/d box": true,
		"run -udaemon --restart no -v album_data:/d box":      true,
		"volume inspect -f {{.Mountpoint}} album_data":        true,
		"inspect album_data":                                  true,
		"run -d -v album_data:/d box":                         false,
		"run -itdv album_data:/d box":                         false,
		"run -v album_data:/d --detach box":                   false,
		"run --restart=always -v album_data:/d box":           false,
		"run --rm -v album_data:/d --link album_db box":       false,
		"create -v album_data:/d box":                         false,
		"volume rm album_data":                                false,
	} {
		r := newRouter("/srv/album", nil)
		if got := describe(r.route("docker", strings.Fields(line))[0]); !strings.HasPrefix(got, "refuse") {
			t.Errorf("without a live directory, %s: %s", line, got)
		}

		r.live = livedir.List{{Path: path, DockerVolume: "album_data"}}
		if got := describe(r.route("docker", strings.Fields(line))[0]); (got == "docker "+line) != isAdmitted {
			t.Errorf("%s: %s", line, got)
		}
	}
}
