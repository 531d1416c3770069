package hostsetup

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
)

func TestListingTakesNoNameFromOthers(t *testing.T) {
	entry := &movedlist.Project{Name: "shop", Containers: []movedlist.Container{{Name: "db"}, {Name: "shop-web-1"}}}
	inDocker := func(name, label, value string) []engine.Container {
		c := engine.Container{Name: name}
		c.Config.Labels = map[string]string{label: value}
		return []engine.Container{c}
	}

	for _, row := range []struct {
		list       movedlist.List
		containers []engine.Container
		want       string
	}{
		{nil, inDocker("blog-web-1", engine.LabelProject, "blog"), "<nil>"},
		{nil, inDocker("db", engine.LabelPlaceholder, "shop"), "<nil>"},
		{nil, inDocker("shop_old_1", engine.LabelProject, "shop"), "Docker has a project shop"},
		{nil, inDocker("db", "", ""), "Docker has a container db"},
		{movedlist.List{{Name: "blog", Containers: []movedlist.Container{{Name: "db"}}}}, nil, "the project blog has a container db"},
	} {
		if got := fmt.Sprint(checkNames(entry, row.list, row.containers)); !strings.Contains(got, row.want) {
			t.Errorf("got %s, want %s", got, row.want)
		}
	}
}
