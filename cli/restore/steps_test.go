package restore

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/volumes"
	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
)

var errKilled = errors.New("killed")

// modelCluster is a project in which a workload runs unless it is held, and whose data is the name of the code that fits it.
type modelCluster struct {
	t     *testing.T
	specs map[string]*workload.Spec
	data  map[string]string // by volume
	saved map[string]string

	running      map[string]bool // by key; a held workload exits only when it is awaited
	hasRestarted bool
	placedFirst  []string // the keys that ran when a placement was awaited

	steps     int    // that a command may still take
	atReplace func() // runs once, before the next replacement is checked
}

func newModel(t *testing.T) (*modelCluster, *restorePlan) {
	specs := func(text string) (map[string]*workload.Spec, map[string][]byte) {
		blocks, err := workload.Parse("test", []byte(text))
		if err != nil {
			t.Fatal(err)
		}

		decoded, encoded := map[string]*workload.Spec{}, map[string][]byte{}
		for _, b := range blocks {
			decoded[b.Key()] = b.Spec
			encoded[b.Key()], _ = workload.Encode(b.Spec)
		}
		return decoded, encoded
	}

	present, previous := specs(`stateful db { process /new; volume a /a }; stateful files { process /new; volume b /b }
		spread web { process /new }; spread worker { process /new }`)
	_, target := specs(`stateful db { process /old; volume a /a }; stateful files { process /old; volume b /b }
		spread web { process /old }; stateful wiki { process /old; volume c /c }`)

	c := &modelCluster{t: t, specs: present, data: map[string]string{"db-0": "/new", "files-0": "/new"}, saved: map[string]string{},
		running: map[string]bool{}}
	for key := range present {
		c.running[key] = true
	}

	old := volumes.Source{Snapshot: "/old"}
	return c, &restorePlan{Project: "shop", ID: 7, Previous: previous, Target: target,
		Volumes: []VolumeChange{{Name: "db-0", Source: old}, {Name: "files-0", Source: old}, {Name: "wiki-0", Source: old, IsNew: true}}}
}

func (c *modelCluster) step() error {
	if c.steps == 0 {
		return errKilled
	}
	c.steps--
	return nil
}

func (c *modelCluster) read(keys []string) (map[string][]*workload.Spec, error) {
	values := map[string][]*workload.Spec{}
	for _, key := range keys {
		if spec := c.specs[key]; spec != nil {
			values[key] = []*workload.Spec{spec}
		}
	}
	return values, nil
}

func (c *modelCluster) write(changes []write) error {
	for _, w := range changes {
		if err := c.step(); err != nil {
			return err
		}

		c.specs[w.key] = w.spec
		if w.spec == nil {
			delete(c.specs, w.key)
		} else if !w.spec.IsBeingRestored() {
			c.start(w.key)
		}
	}
	return nil
}

func (c *modelCluster) start(key string) {
	c.running[key], c.hasRestarted = true, true
	code := c.specs[key].Image

	for other, spec := range c.specs {
		if spec.Image != code {
			c.t.Errorf("%s starts with %s while %s has %s", key, code, other, spec.Image)
		}
		for volume, data := range c.data {
			if spec.IsVolumeGroup(other, volume) && data != code {
				c.t.Errorf("%s starts with %s while %s has the data of %s", key, code, volume, data)
			}
		}
	}
}

func (c *modelCluster) awaitExit(_ context.Context, keys []string) error {
	for _, key := range keys {
		if err := c.step(); err != nil {
			return err
		}
		if c.specs[key].IsBeingRestored() {
			delete(c.running, key)
		}
	}
	return nil
}

func (c *modelCluster) awaitPlacement(context.Context, []string) {
	c.placedFirst = slices.Sorted(maps.Keys(c.running))
}

func (c *modelCluster) save(_ context.Context, _ *restorePlan, v VolumeChange) error {
	if err := c.step(); err != nil {
		return err
	}
	if len(c.running) > 0 {
		c.t.Errorf("%s is saved while %v run", v.Name, c.running)
	}
	if c.saved[v.Name] == "" {
		c.saved[v.Name] = c.data[v.Name]
	}
	return nil
}

func (c *modelCluster) persist(_ context.Context, step func() error) error { return step() }

func (c *modelCluster) queue(context.Context, []*restorePlan, func(*restorePlan) error) {}

func (c *modelCluster) cancel(context.Context, *restorePlan, VolumeChange) error { return nil }

func (c *modelCluster) record(*restorePlan, workload.RestorePhase) error { return nil }

func (c *modelCluster) saveOthers(context.Context, *restorePlan) {}

func (c *modelCluster) findSaved(_ context.Context, _ *restorePlan, v VolumeChange) (volumes.Source, bool, error) {
	return volumes.Source{Snapshot: c.saved[v.Name]}, c.saved[v.Name] != "", nil
}

func (c *modelCluster) replace(_ context.Context, _ *restorePlan, v VolumeChange, check func() error) error {
	if interfere := c.atReplace; interfere != nil {
		c.atReplace = nil
		interfere()
	}
	if err := errors.Join(check(), c.step()); err != nil {
		return err
	}

	if len(c.running) > 0 || c.hasRestarted {
		c.t.Errorf("%s is replaced while %v run", v.Name, c.running)
	}
	c.data[v.Name] = v.Source.Snapshot
	if decoded, err := hex.DecodeString(v.Source.Snapshot); err == nil {
		c.data[v.Name] = string(decoded)
	}
	return nil
}

// run plays a command that is killed after some steps, or never if that number is negative.
func (c *modelCluster) run(p *restorePlan, outcome workload.RestorePhase, steps int) error {
	c.steps = steps
	var run uint32
	for _, spec := range c.specs {
		run = max(run, spec.Restore.Run+1)
	}

	r := &procedure{cluster: c, plans: []*restorePlan{p}, outcome: outcome, run: run, results: results{}}
	r.execute(c.t.Context())
	return r.results.err()
}

func (c *modelCluster) isHeld() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(c.specs)), (*workload.Spec).IsBeingRestored)
}

func (c *modelCluster) expect(outcome workload.RestorePhase) {
	want := "[spread.web stateful.db stateful.files stateful.wiki] /old /old /old"
	if outcome == workload.RestoreUndone {
		want = "[spread.web spread.worker stateful.db stateful.files] /new /new /new"
	}

	got := fmt.Sprint(slices.Sorted(maps.Keys(c.running)), " ", c.specs["spread.web"].Image, " ", c.data["db-0"], " ", c.data["files-0"])
	if got != want || c.isHeld() {
		c.t.Errorf("got %s, want %s", got, want)
	}
}

// The first command and a second are each killed at every step. A third then finishes or goes back.
func TestRestoreCanBeKilledAtEveryStep(t *testing.T) {
	testenv.Full(t)
	outcomes := []workload.RestorePhase{workload.RestoreDone, workload.RestoreUndone}
	const stepsMax = 28
	for i := range stepsMax * stepsMax * 4 {
		first, second, tried, wanted := i/4%stepsMax, i/4/stepsMax, outcomes[i%2], outcomes[i/2%2]
		c, p := newModel(t)
		err := c.run(p, workload.RestoreDone, first)
		if first == stepsMax-1 && err != nil {
			t.Fatalf("the restore takes more than %d steps: %v", first, err)
		}
		if !c.isHeld() {
			continue
		}

		if c.run(p, tried, second) == nil {
			c.expect(tried)
		}
		if !c.isHeld() {
			continue
		}

		// Only a release takes the choice away.
		err = c.run(p, wanted, -1)
		if errors.Is(err, errReleased) && c.hasRestarted {
			wanted = outcomes[1-i/2%2]
			err = c.run(p, wanted, -1)
		}
		if err != nil {
			t.Error(err)
		}

		c.expect(wanted)
		if t.Failed() {
			t.Fatalf("after %d steps, and %d towards phase %d, on the way to phase %d", first, second, tried, wanted)
		}
	}
}

func TestRestoreThatWasTakenOverLeavesTheDataAlone(t *testing.T) {
	for _, outcome := range []workload.RestorePhase{workload.RestoreDone, workload.RestoreUndone} {
		c, p := newModel(t)
		c.atReplace = func() {
			if err := c.run(p, outcome, -1); err != nil {
				t.Fatal(err)
			}
		}

		if err := c.run(p, workload.RestoreDone, -1); !errors.Is(err, errTakenOver) {
			t.Errorf("got %v", err)
		}
		c.expect(outcome)
	}
}

func TestAProjectFailsAloneUnlessItRestoresASharedVolume(t *testing.T) {
	for volume, isShared := range map[string]bool{"preview-0": false, "wiki-0": true} {
		c, shop := newModel(t)
		c.steps = -1
		preview := &restorePlan{Project: "preview", Target: map[string][]byte{"spread.preview": {0}}, Volumes: []VolumeChange{{Name: volume}}}

		r := &procedure{cluster: c, plans: []*restorePlan{preview, shop}, outcome: workload.RestoreDone, results: results{}}
		r.execute(t.Context())

		err := r.results.err()
		if !strings.Contains(fmt.Sprint(err), "project preview: ") || errors.Is(err, ErrPartial) == isShared || c.hasRestarted == isShared {
			t.Errorf("with volume %s, the shop has started: %v, and the error is %v", volume, c.hasRestarted, err)
		}
	}
}

func TestAProjectThatLackedRoomStartsLast(t *testing.T) {
	c, shop := newModel(t)
	c.steps = -1
	preview := &restorePlan{Project: "preview", ID: shop.ID, StartsLast: true, Target: map[string][]byte{"spread.preview": shop.Target["spread.web"]}}

	r := &procedure{cluster: c, plans: []*restorePlan{preview, shop}, outcome: workload.RestoreDone, results: results{}}
	r.execute(t.Context())

	want := slices.Sorted(maps.Keys(shop.Target))
	if err := r.results.err(); err != nil || !slices.Equal(c.placedFirst, want) || !c.running["spread.preview"] {
		t.Errorf("%v got their room first, %v run, and the error is %v", c.placedFirst, c.running, err)
	}
}

// The restore and a --finish are each killed at every step.
func TestARestoreWithoutUndoIsNotAbortedOnceDataMayBeGone(t *testing.T) {
	testenv.Full(t)
	const stepsMax = 28
	for i := range stepsMax * stepsMax {
		c, p := newModel(t)
		p.Volumes[0].NoUndo = true
		p.Volumes[0].Source.Snapshot = hex.EncodeToString([]byte("/old"))

		var mayBeGone bool
		c.atReplace = func() { mayBeGone = true }
		first, second := i/stepsMax, i%stepsMax
		c.run(p, workload.RestoreDone, first)
		c.run(p, workload.RestoreDone, second)
		if !mayBeGone || c.hasRestarted {
			continue
		}

		if err := c.run(p, workload.RestoreUndone, -1); !errors.Is(err, errDiscarded) {
			t.Fatalf("after %d and %d steps, going back gets %v", first, second, err)
		}
	}
}

func TestTheSmallestProjectStartsFirst(t *testing.T) {
	filling := func(project, volume string, bytes uint64) *restorePlan {
		return &restorePlan{Project: project, Volumes: []VolumeChange{{Name: volume, Source: volumes.Source{Bytes: bytes}}}}
	}

	_, shop := newModel(t)
	shop.Volumes = nil
	plans := []*restorePlan{
		{Project: "older", IsOlder: true}, filling("photos", "photos-0", 100), filling("db", "db-0", 3), filling("wiki", "wiki-0", 3),
		shop, filling("blog", "blog-0", 5),
	}

	var got string
	for _, group := range groupsOf(plans) {
		for _, p := range group {
			got += p.Project + " "
		}
		got += "| "
	}
	if want := "blog | db wiki shop | photos | older | "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNoProjectWaitsForTheDownloadOfALargerOne(t *testing.T) {
	c, shop := newModel(t)
	c.steps = -1
	photos := &restorePlan{Project: "photos", Volumes: []VolumeChange{{Name: "photos-0", Source: volumes.Source{Backup: "b1", Bytes: 9}}}}
	photos.prepare = func() error {
		if !c.hasRestarted {
			t.Error("the download precedes the restore of the shop")
		}
		return errKilled
	}

	r := &procedure{cluster: c, plans: []*restorePlan{photos, shop}, outcome: workload.RestoreDone, results: results{}}
	r.execute(t.Context())
	if !errors.Is(r.results.err(), ErrPartial) || photos.hasBegun {
		t.Errorf("got %v", r.results.err())
	}
}
