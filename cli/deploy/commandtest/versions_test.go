package commandtest

import (
	"testing"

	"colloid.net/ipc/api"
)

func addOlderHost(s *api.Status) {
	s.Cells[0].Version = "0.2.0"
	s.Cells = append(s.Cells, api.CellInfo{ID: "00000000000000ff", State: api.MemberAlive, Version: "0.1.0"})
}

func TestSettingsOfThePreviousFormatDeployDuringAnUpgrade(t *testing.T) {
	l := newLaptop(t)
	l.Runnerd.Volumes = []string{"/data"}
	l.Adjust = addOlderHost
	l.must(apply, service("db", "restart: 'on-failure:2', logging: {driver: none}"))

	if spec := l.Held("stateful.shop-db"); spec.RestartLimit != 2 || !spec.DiscardsOutput {
		t.Errorf("the cluster has %+v", spec)
	}
}
