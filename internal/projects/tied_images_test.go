package projects

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestServiceIsTiedWhileOneHostHasItsImage(t *testing.T) {
	for name, c := range map[string]struct {
		change          func(*api.Status)
		isTied, isShort bool
	}{
		"one copy":           {func(*api.Status) {}, true, true},
		"two copies":         {func(s *api.Status) { s.Images[0].Cells = []string{"a", "b"} }, false, false},
		"in its registry":    {func(s *api.Status) { s.Images[0].InRegistry = true }, false, true},
		"of an old release":  {func(s *api.Status) { s.Images[0].Workloads = nil }, false, false},
		"no host to take it": {func(s *api.Status) { s.Cells[1].State = api.MemberDead }, false, false},
	} {
		status := &api.Status{
			Workloads: []api.WorkloadStatus{{Key: "spread.web"}},
			Images:    []api.PushedImage{{Cells: []string{"a"}, Workloads: []string{"spread.web"}}},
		}
		for _, id := range []string{"a", "b"} {
			status.Cells = append(status.Cells, api.CellInfo{ID: id, State: api.MemberAlive, Runtimes: []string{"oci"}})
		}

		c.change(status)
		if tied, short := TiedServices(status), ImagesOnOneHost(status); (len(tied) > 0) != c.isTied || (len(short) > 0) != c.isShort {
			t.Errorf("%s: %v are tied, and %v lack a copy", name, tied, short)
		}
	}
}
