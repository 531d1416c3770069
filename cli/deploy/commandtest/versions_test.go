package commandtest

import (
	"slices"
	"testing"

	"colloid.net/internal/workload"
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

func TestADeployedServiceGetsTheDriverJournaldWithItsNextUpdate(t *testing.T) {
	const key, journald = "spread.shop-db", "logging: {driver: journald}"
	l := newLaptop(t)
	l.must(apply, service("db", ""))
	l.change(key, func(spec *workload.Spec) { spec.Edition = workload.EditionLimits })
	before := l.Held(key).InstanceDigest()

	l.must(apply, service("db", journald))
	if l.Held(key).InstanceDigest() != before {
		t.Error("a line that the file may have had all along has replaced the container")
	}

	l.Adjust = addOlderHost
	l.must(apply, service("db", journald+", user: nobody"))
	if spec := l.Held(key); spec.User != "nobody" || spec.Journal != (workload.Journal{}) {
		t.Errorf("during an upgrade, the cluster has got %+v", spec)
	}

	l.Adjust = nil
	l.must(apply, service("db", journald+", user: daemon"))
	if got := l.Held(key).Journal.Fields(0); !slices.Equal(got, []string{"CONTAINER_NAME=shop-db-1", "CONTAINER_TAG=shop-db-1"}) {
		t.Errorf("the fields are %q", got)
	}
}
