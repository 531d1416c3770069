package workloads

import (
	"cmp"
	"errors"
	"strings"
	"testing"

	"colloid.net/cli/compose"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

func TestUnusedGroupsSupplyOnlyTheProjectsOwnVolumes(t *testing.T) {
	b := boundary{project: "shop", confined: []trust.Operator{{Prefixes: []string{"shop-pr-"}}, {Prefixes: []string{"preview-"}}}}
	for _, c := range []struct{ having, unreadable, want string }{
		{"shop-cache", "", "shop-cache"},
		{"preview-1 shop-pr-1", "shop-pr-2 blog", "new"},
		{"preview-1 shop-pr-1 shop-data", "", "shop-data"},
		{"shop-cache shop-data", "", "refused"},
		{"removed-key", "", "new"},
		{"", "shop-cache", "refused"},
	} {
		status := new(api.Status)
		for group := range strings.FieldsSeq(c.having + " " + c.unreadable) {
			status.Volumes = append(status.Volumes, api.VolumeStatus{Name: group + "-0"})
		}

		found := b.findVolumes([]compose.Resource{{Name: "shop-data"}}, status, func(group string) ([]string, error) {
			if strings.Contains(c.unreadable, group) {
				return nil, errors.New("not served")
			}
			return []string{"shop-data"}, nil
		})

		got := cmp.Or(found.groups["shop-data"], "new")
		if len(found.problems)+len(found.unread) > 0 {
			got = "refused"
		}
		if got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
