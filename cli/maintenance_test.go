package cli_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/client"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestRemovingAKeyWithoutAClusterFileFailsWhileAnOperatorLineRemains(t *testing.T) {
	l := newLaptop(t)
	remove := func(policy string, down ...string) clitest.Result {
		c := l.cluster()
		c.Applied = new(clusterfile.File) // the hosts have a shell
		c.Files = map[string]string{"/etc/colloid/runnerd.policy": policy}
		c.Down = down

		r := l.run(c, "trust rm ci --root-key root.key")
		if len(c.Signed) == 0 {
			t.Errorf("with %q, the roster is unchanged: %+v", policy, r)
		}
		return r
	}

	ci, other := trusttest.Key("ci"), trusttest.Key("other")
	remove(fmt.Sprint("operator cron ", ci)).ExpectError(t, exit.Failed, "can still run commands", "host1", "host3", "'operator cron'")
	remove(fmt.Sprint("operator ci ", other)).ExpectError(t, exit.Failed, "can still run commands", "'operator ci'")
	remove("", "host3").ExpectError(t, exit.Failed, "cannot read the policy of every host")

	if r := remove(fmt.Sprint("operator other ", other)); r.Exit != exit.OK || strings.Contains(r.Errors, "operator line") {
		t.Errorf("the line of another key yields %+v", r)
	}
}

func TestAPrefixNamesTheOtherProjectsThatItCovers(t *testing.T) {
	l := newLaptop(t)
	c := l.cluster()
	c.Adjust = func(status *api.Status) {
		status.Workloads = append(status.Workloads, api.WorkloadStatus{Key: "spread.shop-billing-web", Project: "shop-billing"})
	}

	add := fmt.Sprint("trust add cron ", trusttest.Key("cron"), " --prefix shop- --root-key root.key")
	l.run(c, add).ExpectError(t, exit.OK, "also workloads of shop-billing")
}

// Each move from Docker extends the key of root, whose cron jobs may be changing another project at that moment.
func TestOnlyALossOfRightsSignsTheWorkloadsAgain(t *testing.T) {
	l := newLaptop(t)
	c := l.cluster()
	add := func(flags string) (isNewEpoch bool) {
		t.Helper()
		epoch := c.Store.Epoch
		l.run(c, fmt.Sprint("trust add cron ", trusttest.Key("cron"), " --root-key root.key ", flags)).ExpectError(t, exit.OK)
		for _, s := range slices.SortedFunc(slices.Values(c.Signed), trust.Compare) {
			_, _ = c.Store.Add(s) // those that preceded their roster
		}
		return c.Store.Epoch != epoch
	}

	for _, flags := range []string{"--prefix a-", "--prefix a-,b-", "--prefix a-,b-", "--prefix c-,b-,a- --port 81 --host c.test"} {
		if add(flags) {
			t.Errorf("%s has begun an epoch", flags)
		}
	}
	if o, _ := c.Store.Operator(trusttest.Key("cron")); len(o.Prefixes) != 3 {
		t.Errorf("the entry is %+v", o)
	}

	for _, flags := range []string{"--prefix a-,b-,c- --port 81", "--prefix a-,b-,c-", "--prefix a-", "--prefix a- --max-memory 1gb"} {
		if !add(flags) {
			t.Errorf("%s has begun no epoch", flags)
		}
	}
}

func TestAStopEndsIfTheServiceIsStartedAgain(t *testing.T) {
	l := newLaptop(t)
	c := l.cluster()
	c.Adjust = func(status *api.Status) {
		web := client.FindWorkload(status, "spread.blog-web")
		web.Stopped, web.Replicas = false, 1
		web.Instances = []api.InstanceInfo{{Digest: web.Digest, State: api.InstanceReady}}
	}

	l.run(c, "stop blog-web --timeout 10s").ExpectError(t, exit.NeedsOperator, "was started again")
}

func TestAResumedRebootCountsOnTheHostThatItUncordons(t *testing.T) {
	l := newLaptop(t)
	first, busy := clitest.CellID("host1"), clitest.CellID("host2")

	for _, test := range []struct{ isResumed, suitsFirst bool }{{true, true}, {true, false}, {false, true}} {
		c := l.cluster()
		c.Applied = new(clusterfile.File) // the hosts have a shell
		c.Ranking = []api.RankedCell{{Cell: busy, Placed: true}, {Cell: first, Closed: test.suitsFirst}}
		c.Adjust = func(status *api.Status) {
			for i, cell := range status.Cells {
				status.Cells[i].Drained = cell.ID != busy
			}
			status.Workloads = []api.WorkloadStatus{{Key: "stateful.db", Instances: []api.InstanceInfo{{Cell: busy}}}}
			status.Volumes = []api.VolumeStatus{{Name: "db-0", State: "ok", Owner: busy, Workloads: []string{"stateful.db"}}}
			status.Alarms = []api.Alarm{{Code: api.AlarmWorkloadNoFailover, Workload: "stateful.db"}}
		}

		contexts, _ := json.Marshal(map[string]any{
			"current":  "default",
			"contexts": map[string]any{"default": map[string]any{"cluster": clitest.ClusterID, "cells": clitest.Hosts[:3]}},
			"reboots":  map[string]client.Reboot{first: {Drained: test.isResumed}},
		})
		l.write(contextsFile, string(contexts))

		r := c.RunRemotely(l.variables, "", "cells", "reboot", "--dry-run")
		canMove := test.isResumed && test.suitsFirst
		if warns := strings.Contains(r.Output+r.Errors, "cannot move"); r.Exit != exit.OK || warns == canMove {
			t.Errorf("%+v: %+v", test, r)
		}
	}
}
