package commandtest

import (
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func addOlderHost(s *api.Status) {
	s.Cells[0].Version = "0.2.0"
	s.Cells = append(s.Cells, api.CellInfo{ID: "00000000000000ff", State: api.MemberAlive, Version: "0.1.0"})
}

func TestNewSettingsWaitForTheEndOfAnUpgrade(t *testing.T) {
	for _, c := range []struct {
		settings, says string
		declared       []string
	}{
		{"", "an anonymous volume at /data", []string{"/data"}},
		{"volumes: [/libs]", "an anonymous volume at /libs", nil},
		{"restart: 'on-failure:2'", "a limit of restarts", nil},
		{"logging: {driver: none}", "the log driver none", nil},
	} {
		l := newLaptop(t)
		l.Runnerd.Volumes = c.declared
		l.Adjust = addOlderHost
		l.run(apply, service("db", c.settings)).ExpectError(t, exit.Usage, c.says, "colloid cells upgrade")
		if keys := l.WorkloadKeys(); len(keys) > 0 {
			t.Errorf("with %s, the cluster has got %s", c.says, keys)
		}

		// A service that has the setting can be updated during a later upgrade.
		l.Adjust = nil
		l.must(apply, service("db", c.settings))
		l.Adjust = addOlderHost
		l.must(apply, strings.Replace(service("db", c.settings), "image:", "user: nobody, image:", 1))
	}
}

func TestAnOlderHostCanRunTheUpdateOfAnEarlierService(t *testing.T) {
	const key = "spread.shop-db"
	l := newLaptop(t)
	l.must(apply, service("db", "restart: on-failure"))
	l.change(key, func(spec *workload.Spec) { spec.Edition = 0 })

	l.Adjust = addOlderHost
	l.run(apply, service("db", "restart: 'on-failure:3', logging: {driver: none}, user: nobody")).ExpectError(t, exit.OK, "finish the upgrade")
	if spec := l.Held(key); spec.User != "nobody" || spec.RestartLimit != 0 || spec.DiscardsOutput {
		t.Errorf("the cluster has %+v", spec)
	}
}
