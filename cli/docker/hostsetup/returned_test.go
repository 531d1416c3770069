package hostsetup

import (
	"strings"
	"testing"

	"colloid.net/cli/docker/movedlist"
)

func TestRefusalCallsOnlyReturnedVolumesChanged(t *testing.T) {
	r := &removal{Project: &movedlist.Project{}}
	members := []string{"shop-data", "shop-db"}

	if text := r.describeExport("shop-data-0", members, nil); strings.Contains(text, "changed") {
		t.Errorf("nothing was copied back, but the refusal is:\n%s", text)
	}

	text := r.describeExport("shop-data-0", members, movedlist.Returned{"shop-db": "hash"})
	if !strings.Contains(text, "current files of shop-data, shop-db\n") || !strings.Contains(text, "The files of shop-db have changed") {
		t.Errorf("only shop-db was copied back, but the refusal is:\n%s", text)
	}
}
