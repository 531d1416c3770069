package restore

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/deploy"
	"colloid.net/cli/volumes"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestParseAt(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"90m":                       "2026-03-01T09:30:00Z",
		"2026-03-01 11:30":          "2026-03-01T10:30:00.999999999Z",
		"2026-03-01T10:30:07Z":      "2026-03-01T10:30:07.999999999Z",
		"2026-03-01T10:30:07.5Z":    "2026-03-01T10:30:07.5Z",
		"2026-03-01T11:30:00Z":      "", // the operator has meant local time
		"2d":                        "2026-02-27T11:00:00Z",
		"11:30":                     "2026-03-01T10:30:00.999999999Z",
		"2026-03-01":                "2026-02-28T23:00:00.999999999Z",
		"2026-03-01 10:30:07.25+00": "2026-03-01T10:30:07.25Z",
		"2026-03-01T10:30Z":         "2026-03-01T10:30:00.999999999Z",
		"2026-03-01 10:30:07.5 UTC": "2026-03-01T10:30:07.5Z",
		"2026-03-01 12:30:07 +0200": "2026-03-01T10:30:07.999999999Z",
		"-5m":                       "",
		"yesterday":                 "",
	} {
		at, err := ParseAt(text, now)
		if got := at.UTC().Format(time.RFC3339Nano); (err != nil) != (want == "") || (err == nil && got != want) {
			t.Errorf("%s: got %s, %v, want %s", text, got, err, want)
		}
	}
}

func TestStateBelongsToTheReleaseThatWroteIt(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	h := &deploy.History{Releases: []api.Release{{Number: 12, Time: at(120)}, {Number: 11, Time: at(110)}, {Number: 2, Time: at(20)}}}
	for _, c := range []struct {
		state State
		want  uint32
	}{
		{State{Time: at(125)}, 12},
		{State{Time: at(115)}, 11},
		{State{Time: at(121), release: 11}, 11}, // the operator's clock is behind
		{State{Time: at(50)}, 0},                // releases 3 to 10 are gone
		{State{Time: at(30), release: 2}, 2},
		{State{Time: at(10)}, 0},
	} {
		var got uint32
		if release := c.state.releaseIn(h); release != nil {
			got = release.Number
		}
		if got != c.want {
			t.Errorf("%+v: got release %d, want %d", c.state, got, c.want)
		}
	}
}

// An admin who finishes a restore signs whatever its plan contains.
func TestPlanOfADeployKeyStaysWithinItsRights(t *testing.T) {
	ci := trust.Operator{Name: "ci", Role: trust.RoleDeploy, Prefixes: []string{"pr-"}, Copies: []string{"shop"}}
	encode := func(spec workload.Spec) []byte {
		spec.Runtime, spec.Image, spec.Replicas = workload.RuntimeOCI, "a", 1
		encoded, err := workload.Encode(&spec)
		if err != nil {
			t.Fatal(err)
		}
		return encoded
	}
	gets := func(name, source string) []VolumeChange {
		return []VolumeChange{{Name: name, Source: volumes.Source{Volume: source, Snapshot: "aa"}}}
	}

	copied := restorePlan{From: "shop", Target: map[string][]byte{"spread.pr-web": encode(workload.Spec{})}, Volumes: gets("pr-db-0", "shop-db-0")}
	if err := copied.checkOperator(ci, workload.RestoreDone); err != nil {
		t.Error(err)
	}

	for name, p := range map[string]restorePlan{
		"another's workload":  {Target: map[string][]byte{"spread.bank": encode(workload.Spec{})}},
		"another's deletion":  {OneOff: []string{"spread.bank"}},
		"another's network":   {Target: map[string][]byte{"spread.pr-web": encode(workload.Spec{Networks: []string{"bank"}})}},
		"another's volume":    {Volumes: gets("bank-db-0", "bank-db-0")},
		"another's data":      {From: "shop", Volumes: gets("pr-db-0", "bank-db-0")},
		"an ungranted source": {From: "bank", Volumes: gets("pr-db-0", "bank-db-0")},
	} {
		if p.checkOperator(ci, workload.RestoreDone) == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

func FuzzParseAt(f *testing.F) {
	f.Add("2026-03-01 11:30")
	f.Fuzz(func(t *testing.T, text string) {
		now := time.Unix(2e9, 0)
		if at, err := ParseAt(text, now); err == nil && at.Sub(now) > clockSkewMax+time.Second {
			t.Errorf("%q is %v", text, at)
		}
	})
}

func TestRestoreWarnsOfARevokedHost(t *testing.T) {
	for _, isRevoked := range []bool{false, true} {
		status := &api.Status{Cells: []api.CellInfo{{ID: "0000000000000002", Hostname: "host2", Revoked: isRevoked}}}
		r := &Restore{plan: &restorePlan{Volumes: []VolumeChange{{Name: "db-0"}}}, history: &deploy.History{Status: status}}
		if text := fmt.Sprint(r.Describe()); strings.Contains(text, "a revoked host (host2)") != isRevoked {
			t.Errorf("got %s", text)
		}
	}
}

func TestSourcesFromDifferentTimesAreReported(t *testing.T) {
	now := time.Now()
	for gap, want := range map[time.Duration]bool{5 * time.Second: false, 6 * time.Hour: true} {
		r := &Restore{plan: &restorePlan{Volumes: []VolumeChange{{Name: "db-0"}, {Name: "uploads-0"}}}}
		r.state.Volumes = map[string]VolumeState{"db-0": {Time: now.Add(-gap)}, "uploads-0": {Time: now}}

		r.compareTimes()
		isNamed := strings.Contains(fmt.Sprint(r.changes), "db-0 is 6h")
		if r.mixesTimes != want || isNamed != want {
			t.Errorf("%v apart: the plan is %q", gap, r.changes)
		}
	}
}
