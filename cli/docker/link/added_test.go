package link

import (
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/compose"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/internal/workload"
)

// addedTo returns the additions of a host whose Docker has the container album-old-web-1.
func addedTo(specs map[string]*workload.Spec) *additions {
	return &additions{
		specs:   func() map[string]*workload.Spec { return specs },
		dockers: func() []dockersContainer { return []dockersContainer{{"0123456789abcdef", "album-old-web-1"}} },
		file:    func(*movedlist.Project, string) *compose.Project { return nil },
	}
}

// grownAlbum has the workloads of album some time after its move.
func grownAlbum() map[string]*workload.Spec {
	key := func(name string) string { return workload.Key(workload.KindSpread, name) }
	return map[string]*workload.Spec{
		key("album-db"):             {Project: "album", Replicas: 1},
		key("album-web"):            {Project: "album", Replicas: 2},
		key("album-my-cache"):       {Project: "album", Aliases: []workload.Alias{{Name: "my_cache"}}, Volumes: []workload.Volume{{Name: "album-cache"}}},
		key("album-old-web"):        {Project: "album", Replicas: 1},
		key("album-web-run-abcdef"): {Project: "album", Replicas: 1, Job: true},
		key("other-web"):            {Project: "other", Replicas: 1},
	}
}

func TestAddedContainersAreListed(t *testing.T) {
	listed := newRouter("/", nil).list
	got := listing{list: addedTo(nil).complete(listed, grownAlbum())}.names()

	want := []string{"album_db", "album-web-1", "album-my_cache-1", "colloid-album-old-web-1", "album-web-2", "forge"}
	if !slices.Equal(got, want) || len(listed[0].Containers) != 2 {
		t.Errorf("got %v, and the list has become %v", got, listed)
	}
}

func TestAddedContainersAreRouted(t *testing.T) {
	for line, want := range map[string]string{
		"stop album_db album-web-1 album-web-2": "colloid stop@album album_db album-web-1 album-web-2",
		"stop album-old-web-1":                  "docker stop album-old-web-1",
		"cp album-my_cache-1:/a b":              "colloid cp@album -- album-my_cache-1:/a b",
		"inspect album-web-2":                   "inspect [album-web-2]",
		"ps -q -f name=cache":                   "ID of [album-my_cache-1]",
		"export album-web-2":                    "refuse: container album-web-2",
		"run --rm -v album_cache:/data box":     "refuse: volume album_cache of project album exists only in Colloid",
		"run --rm -v album_other:/data box":     "docker run",
	} {
		r := newRouter("/", nil)
		r.added = addedTo(grownAlbum())
		if steps := r.route("docker", strings.Fields(line)); len(steps) != 1 || !strings.HasPrefix(describe(steps[0]), want) {
			t.Errorf("%s: got %d steps, of which the first is %s", line, len(steps), describe(steps[0]))
		}
	}
}

func TestDockersOwnContainersNeedNoCluster(t *testing.T) {
	for _, line := range []string{"exec album-old-web-1 ls", "stop 0123456789ab album_db", "cp album-old-web-1:/a b", "run -v data:/data box"} {
		r := newRouter("/", nil)
		r.added.specs = func() map[string]*workload.Spec {
			t.Errorf("%s has asked the cluster", line)
			return nil
		}
		r.route("docker", strings.Fields(line))
	}
}
