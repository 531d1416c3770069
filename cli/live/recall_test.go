package live_test

import (
	"io"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/live"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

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

			variables := map[string]string{"COLLOID_SOCKET": c.Socket, paths.EnvironmentDirectory: t.TempDir()}
			a := &client.App{Environment: client.Environment{Errors: io.Discard, Variable: func(name string) string { return variables[name] }}}
			err := a.With(func(s *client.Session) error { return live.Recall(t.Context(), s, test.project) })

			if (err == nil) != (test.failure == "") || err != nil && !strings.Contains(err.Error(), test.failure) {
				t.Errorf("Recall() = %v, want a failure with %q", err, test.failure)
			}
			if got := len(c.Payloads(api.CodeRebalance)); got != test.requests {
				t.Errorf("%d requests for a return, want %d", got, test.requests)
			}
		})
	}
}
