package live_test

import (
	"errors"
	"io"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/live"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestThePlanSaysWhetherAttachingRestartsServices(t *testing.T) {
	const here, there = "00000000000000a1", "00000000000000b2"
	for _, test := range []struct {
		name     string
		volume   api.VolumeStatus
		obstacle error
		restarts bool
	}{
		{name: "away", volume: api.VolumeStatus{Owner: there}, restarts: true},
		{name: "here", volume: api.VolumeStatus{Owner: here}},
		{name: "stopped", volume: api.VolumeStatus{Owner: there, State: api.VolumeStopped}},
		{name: "with its other directory", volume: api.VolumeStatus{Owner: there, AttachedTo: []string{there}}},
		{name: "cannot be live", volume: api.VolumeStatus{Owner: there}, obstacle: errors.New("it is a single file")},
	} {
		c := clitest.New(t)
		c.Locked(func() {
			test.volume.Name, test.volume.Workloads = "shop-db-0", []string{"spread.shop-db"}
			c.Status.Cell = api.CellSelf{ID: here, State: api.PhaseActive}
			c.Status.Workloads = []api.WorkloadStatus{{Key: "spread.shop-db", Project: "shop"}}
			c.Status.Volumes = []api.VolumeStatus{test.volume}
		})

		candidate := live.Candidate{Obstacle: test.obstacle}
		candidate.Group = "shop-db-0"

		var line string
		err := appOf(t, c).With(func(s *client.Session) (err error) {
			line, err = live.DescribeRecall(s, "shop", []live.Candidate{candidate})
			return err
		})
		if err != nil || strings.Contains(line, "restarts") != test.restarts {
			t.Errorf("%s: DescribeRecall() = %q, %v", test.name, line, err)
		}
	}
}

func appOf(t *testing.T, c *clitest.Cluster) *client.App {
	variables := map[string]string{"COLLOID_SOCKET": c.Socket, paths.EnvironmentDirectory: t.TempDir()}
	return &client.App{Environment: client.Environment{Errors: io.Discard, Variable: func(name string) string { return variables[name] }}}
}

func TestRecallBringsAProjectToItsDirectories(t *testing.T) {
	const here, there = "00000000000000a1", "00000000000000b2"
	for _, test := range []struct {
		name, project, owner string
		refusal              error
		requests             int
		failure              string
	}{
		{name: "away", project: "shop", owner: there, requests: 1},
		{name: "here", project: "shop", owner: here},
		{name: "another project is away", project: "blog", owner: there},
		{name: "refused", project: "shop", owner: there, refusal: clitest.Refusal(api.ErrorBusy, "cut off"), requests: 1,
			failure: "colloid cluster rebalance"},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := clitest.New(t)
			c.Locked(func() {
				c.Refuse[api.CodeRebalance] = test.refusal
				c.Adjust = func(status *api.Status) {
					owner := test.owner
					for _, r := range c.Requests {
						if r.Code == api.CodeRebalance && r.Payload[0] == api.RebalanceOnlyReturns {
							owner = here
						}
					}

					status.Cell = api.CellSelf{ID: here, State: api.PhaseActive}
					status.Workloads = []api.WorkloadStatus{{Key: "spread.shop-db", Project: "shop", State: api.WorkloadOK}}
					status.Volumes = []api.VolumeStatus{{Name: "shop-db-0", Workloads: []string{"spread.shop-db"}, Owner: owner, AttachedTo: []string{here}}}
				}
			})

			err := appOf(t, c).With(func(s *client.Session) error { return live.Recall(t.Context(), s, test.project) })

			if (err == nil) != (test.failure == "") || err != nil && !strings.Contains(err.Error(), test.failure) {
				t.Errorf("Recall() = %v, want a failure with %q", err, test.failure)
			}
			if got := len(c.Payloads(api.CodeRebalance)); got != test.requests {
				t.Errorf("%d requests for a return, want %d", got, test.requests)
			}
		})
	}
}
