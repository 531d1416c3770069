package move

import (
	"os"
	"slices"
	"testing"

	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
)

func TestOnlyCurrentFilesCountAsDockersData(t *testing.T) {
	full, empty := t.TempDir(), t.TempDir()
	os.WriteFile(full+"/rows", nil, 0o600)

	var c engine.Container
	c.Config.Labels = map[string]string{engine.LabelProject: "shop", engine.LabelOneOff: "False"}
	c.Mounts = []engine.Mount{{Type: "bind", Source: full, RW: true}, {Type: "bind", Source: empty}}
	volumes := map[string]engine.Volume{
		"shop_db":    {Name: "shop_db", Driver: "local", Mountpoint: full},
		"shop_cache": {Name: "shop_cache", Driver: "local", Mountpoint: empty},
	}

	q := dockerQuery{Project: "shop", Volumes: []string{"shop_cache", "shop_db", "shop_new"}, HasData: true}
	for name, test := range map[string]struct {
		containers []engine.Container
		moved      movedlist.List
		want       []string
	}{
		"running":    {containers: []engine.Container{c}, want: []string{"the volume shop_db", full}},
		"after down": {want: []string{"the volume shop_db"}},
		"moved":      {containers: []engine.Container{c}, moved: movedlist.List{{Name: "shop", Volumes: []string{"shop_db"}}}},
	} {
		if got := q.answer(engine.Inventory{Containers: test.containers, Volumes: volumes}, test.moved).Data; !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}
