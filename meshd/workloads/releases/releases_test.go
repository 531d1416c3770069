package releases

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller/controllertest"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
)

type fixture struct {
	*controllertest.Host
	controller *Controller
	bodies     *blobs.Store
	inUse      map[string]bool
}

func (f *fixture) Save(_ blobs.ID, _ []byte, done func(error)) { done(nil) }
func (f *fixture) Remove(blobs.ID)                             {}
func (f *fixture) KeyQuota() (used, limit int)                 { return 0, 1 }

func (f *fixture) Write(name string, value []byte, done func(error)) {
	f.Publish(name, value)
	done(nil)
}

func newFixture() *fixture {
	f := &fixture{Host: controllertest.New(1), inUse: map[string]bool{"shop": true}}
	f.bodies = blobs.New(f, blobs.Config{Disk: f})
	f.bodies.Reset()
	f.controller = New(f, f.bodies, func() map[string]bool { return f.inUse })
	f.Register(f.controller.Registration())
	return f
}

// record adds a release with its own image and environment, and returns the latter.
func (f *fixture) record(t *testing.T, number byte, previous api.ReleaseOutcome) blobs.ID {
	digest, sealed := f.Seal("web", []byte{number})
	environment := blobs.ID{Workload: "web", Digest: digest}
	f.bodies.Keep(environment, sealed, func(error) {})

	spec, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeOCI, Image: "a/b", ImageDigest: [32]byte{number}, EnvironmentDigest: digest})
	for _, release := range []api.Release{
		{Project: "shop", ID: fmt.Sprintf("%016x", number-1), Outcome: previous},
		{Project: "shop", ID: fmt.Sprintf("%016x", number), Revisions: []api.Revision{{Key: "spread.web", Spec: spec}}},
	} {
		payload, _ := json.Marshal(release)
		if response := f.Call(api.CodeRecordRelease, payload); err != nil || response.Status != api.OK {
			t.Fatal(err, response.Text)
		}
		f.Run(0)
	}

	return environment
}

func (f *fixture) anHourLater() (numbers []uint32) {
	f.Instant = f.Instant.Add(time.Hour)
	f.controller.Sweep()
	f.Run(0)
	f.bodies.Sweep()

	var list []api.Release
	_ = json.Unmarshal(f.Call(api.CodeReleases, []byte("shop")).Payload, &list)
	for _, r := range list {
		numbers = append(numbers, r.Number)
	}
	return numbers
}

func TestTheLastGoodReleaseOutlivesAnyNumberOfFailures(t *testing.T) {
	f := newFixture()
	good := f.record(t, 1, "")
	dropped := f.record(t, 2, api.ReleaseGood)
	for number := byte(3); number <= 12; number++ {
		f.record(t, number, api.ReleaseFailed)
	}

	if got := fmt.Sprint(f.anHourLater()); got != "[12 11 10 9 8 7 6 5 1]" {
		t.Errorf("releases %s", got)
	}
	if !f.bodies.Has(good) || f.bodies.Has(dropped) {
		t.Error("the secrets that are kept are not those of the releases")
	}

	images := map[[32]byte]bool{}
	f.controller.AddImages(images)
	if len(images) != api.ReleasesRetained+1 || !images[[32]byte{1}] || images[[32]byte{5}] {
		t.Errorf("images %v", images)
	}
}

func TestReleasesGoWithTheirProject(t *testing.T) {
	f := newFixture()
	secrets := f.record(t, 1, "")
	clear(f.inUse)

	f.Local.Isolated = true
	if len(f.anHourLater()) != 1 {
		t.Error("an isolated cell has removed a release")
	}

	f.Local.Isolated = false
	if len(f.anHourLater()) != 0 || f.bodies.Has(secrets) {
		t.Error("the release or its secrets remain")
	}
}

// Any member can write a release.
func FuzzRelease(f *testing.F) {
	f.Add([]byte(`{"id":"0000000000000001","revisions":[{"key":"spread.web","spec":"AQ=="}]}`), byte(1))
	f.Fuzz(func(t *testing.T, body []byte, outcome byte) {
		cell := newFixture()
		digest, sealed := cell.Seal("shop", body)
		cell.bodies.Keep(blobs.ID{Workload: "shop", Digest: digest}, sealed, func(error) {})
		cell.Publish(schema.ReleaseKey("shop", "0000000000000001"), header{Body: digest, Outcome: outcome}.encode())
		if listed := cell.anHourLater(); len(listed) > 0 && !json.Valid(body) {
			t.Errorf("%q is listed as a release", body)
		}

		cell.Call(api.CodeRecordRelease, body)
		cell.Call(api.CodeKeepSecrets, body)
	})
}

func TestRefusalRaisesAnAlarmUntilTheNextOutcome(t *testing.T) {
	f := newFixture()
	f.record(t, 1, api.ReleaseGood)
	alarmsAfter := func(refused ...string) []api.Alarm {
		payload, _ := json.Marshal(api.Release{Project: "shop", ID: fmt.Sprintf("%016x", 1), Refused: refused})
		f.Call(api.CodeRecordRelease, payload)
		f.Run(0)

		status := &api.Status{Workloads: []api.WorkloadStatus{{Key: "spread.web", Project: "shop"}}}
		f.controller.statusPage(status, "")
		return status.Alarms
	}

	if alarms := alarmsAfter("old-files", "\x1b"); len(alarms) != 1 || !strings.Contains(alarms[0].Text, "(old-files)") {
		t.Errorf("a refusal raises %v", alarms)
	}
	if alarms := alarmsAfter(); len(alarms) > 0 {
		t.Errorf("%v has not cleared", alarms)
	}
}
