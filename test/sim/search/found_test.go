package search

import (
	"testing"
	"time"

	"colloid.net/internal/testenv"
)

// These cases have failed before. The gate plays only some pairs and no triple, and any new event changes their waits.
func TestCasesThatFoundBugs(t *testing.T) {
	testenv.Full(t)
	for bug, line := range map[string]string{
		"a database stays where it crashes":                 "shop on three-hosts with seed 1: crash-db next, wait 1s, drain home for 10s",
		"services excuse each other's failure to launch":    "blog on three-hosts with seed 1: cannot-launch next, wait 1s, drain home",
		"a restarted container makes way for a bad one":     "shop on three-hosts with seed 1: restart-web, wait 7s, bad-web",
		"a retired restart leaves nothing to restore":       "shop on three-hosts with seed 1: restart-web, wait 7s, bad-web, wait 40s, drain home",
		"a retired release leaves nothing to restore":       "shop on three-hosts with seed 1: release, wait 12s, bad-web, wait 40s, power-cut home",
		"a host without runnerd holds up another's start":   "blog on three-hosts with seed 732: half-boot home, wait 7.6s, release-all",
		"a new version stays where nothing can launch":      "blog on three-hosts with seed 15: release-db, wait 3.6s, cannot-launch home",
		"a volume stays on a slow disk behind a cut link":   "shop on three-hosts with seed 1: cut-link home, wait 1s, slow-disk home",
		"a volume stays on a full disk behind a cut link":   "shop on three-hosts with seed 1: cut-link home, wait 5s, full-disk home",
		"a new volume waits for a dead host":                "shop on three-hosts with seed 1: power-cut next, wait 20s, add-service",
		"a reservation is made and released in a loop":      "shop on two-hosts with seed 1: full-disk next, wait 3s, reboot home for 30s",
		"a volume flees to a host where it crashes":         "blog on two-hosts with seed 0: cannot-launch home, wait 1.3s, slow-disk next",
		"a volume flees to a full disk, and comes back":     "blog on no-witness with seed 6: slow-disk home, wait 12.3s, full-disk next",
		"a start that a stopping host ignores counts":       "shop on three-hosts with seed 2: release-all, wait 3.3s, slow-reboot home for 50s",
		"a stopping owner outruns its successor":            "blog on no-witness with seed 0: slow-disk home, wait 5s, reboot home for 30s",
		"a voter without meshd does not count":              "shop on three-hosts with seed 10: kill-meshd next, wait 1.7s, full-disk home",
		"a stopping host asks for its volume back":          "blog on three-hosts with seed 10: reboot home for 30s, wait 1.7s, kill-meshd next",
		"a member that follows its lead restarts in a loop": "shop on three-hosts with seed 4: restart-web, wait 1.9s, full-disk home",
		"so does one that was replaced on a third host":     "blog on three-hosts with seed 13: cut-link home, wait 1.4s, drain home for 3s",
		"a slow spare slows every commit":                   "shop on two-hosts with seed 1: slow-disk next",
		"a volume stays with a host without meshd":          "shop on three-hosts with seed 1: kill-meshd home",
		"a drained survivor takes no work":                  "shop on two-hosts with seed 1: drain next, wait 5s, power-cut home",
		"a drained lone host starts nothing":                "shop on one-host with seed 1: drain home, wait 5s, reboot home for 30s",
		"a host reserves and releases without end":          "shop on no-witness with seed 3: crash-db home, wait 3s, outage next for 40s",
	} {
		t.Run(bug, func(t *testing.T) {
			t.Parallel()
			if v := parse(t, line).Run(nil); v.Err != nil || v.Exception != "" {
				t.Errorf("-case '%s': %+v", line, v)
			}
		})
	}
}

func TestADeployWhileAHostIsOffRaisesOneAlarm(t *testing.T) {
	testenv.Full(t)
	c := parse(t, "shop on three-hosts with seed 1: power-cut next, wait 20s, add-service, wait 1s, release")
	j, err := c.setUp(nil)
	if err != nil {
		t.Fatal(err)
	}

	j.alarms = watchAlarms(j.cluster, c.Events[0])
	if err := j.play(c.Events).Err; err != nil {
		t.Fatal(err)
	}
}

func TestASpareThatBootsAloneStartsTheWholeProject(t *testing.T) {
	testenv.Full(t)
	c := parse(t, "shop on two-hosts with seed 5: power-cut home, wait 10ms, power-cut next for 20s")
	if v := c.Run(nil); v.Err != nil || v.Downtime > 30*time.Second {
		t.Errorf("got %+v, want every service back within 30 s of the boot", v)
	}
}

func TestAVolumeStaysMountedUnderContainersThatCannotBeStopped(t *testing.T) {
	testenv.Full(t)
	v := parse(t, "blog on three-hosts with seed 0: kill-runnerd home, wait 1s, drain home").Run(nil)
	if v.Err != nil || v.Downtime > 0 {
		t.Errorf("got %+v, want no downtime", v)
	}
}
