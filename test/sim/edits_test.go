package sim

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/trusttest"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
)

const editedKey = "spread.web"

// editWorld has three signed cells, and a container with files on two of them.
type editWorld struct {
	*World
	t *testing.T
}

func newEditWorld(t *testing.T) editWorld {
	w := editWorld{form(t, Options{Seed: 1, Cells: 3, Releases: true}), t}
	if !w.RequireSignatures() {
		t.Fatal("the cells are not admitted")
	}

	w.AddChecker(checkEdits())
	w.AddChecker(checkEnvironments())
	w.AddChecker(checkConflictIsSeen())
	w.run(5 * time.Second)
	w.up(0, "/bin/a")
	w.run(2 * time.Minute)
	return w
}

func (w editWorld) run(d time.Duration) { w.t.Helper(); run(w.t, w.World, d) }

func (w editWorld) up(node int, program string) {
	w.Apply(Fault{Verb: Write, Node: node, Key: editedKey, Replicas: 2, Image: programRegistry + program, Rollback: true, Shape: Shape{Files: true}})
}

// edit sends an edit, and returns it as stored on that cell.
func (w editWorld) edit(node int, content string) *workload.Spec {
	w.t.Helper()
	before := w.spec(node)
	if obstacle := w.Node(node).Edit(editedKey, []byte(content)); obstacle != "" {
		w.t.Fatal(obstacle)
	}
	until(w.t, w.World, time.Minute, "the edit", func() bool { return w.spec(node).EnvironmentDigest != before.EnvironmentDigest })
	return w.spec(node)
}

func (w editWorld) spec(node int) *workload.Spec {
	spec, _ := w.Node(node).stored(editedKey)
	return spec
}

func (w editWorld) containers() (all []*instance) {
	for _, n := range w.nodes {
		all = append(all, n.host.sorted()...)
	}
	return all
}

// expectFiles fails unless two containers run, with the revision and the files of a spec.
func (w editWorld) expectFiles(spec *workload.Spec) {
	w.t.Helper()
	differs := func(i *instance) bool { return i.id.Digest != spec.InstanceDigest() || i.edit != spec.EditID() }
	if all := w.containers(); len(all) != 2 || slices.ContainsFunc(all, differs) {
		w.t.Fatalf("%d containers run, or they have other files than %.4x", len(all), spec.EnvironmentDigest)
	}
}

func (w editWorld) expectObstacle(node int, text string) {
	w.t.Helper()
	if got := w.Node(node).editState(editedKey).Obstacle; !strings.Contains(got, text) || (got == "") != (text == "") {
		w.t.Errorf("the obstacle is %q, want %q", got, text)
	}
}

// isolate cuts the last cell off.
func (w editWorld) isolate() { w.Partition(func(i int) int { return i / 2 }) }

func TestEditRestartsNothingAndRecordsNothing(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	before, release := w.containers(), w.spec(0)

	var edited *workload.Spec
	for n := range 3 {
		edited = w.edit(n, fmt.Sprint(n))
		if state := w.Node(n).editState(editedKey); state.Files != edited.EnvironmentDigest || state.Pending == 0 {
			t.Errorf("at once after the edit: %+v", state)
		}
		until(t, w.World, time.Second, "the delivery", func() bool { return w.Node(n).editState(editedKey).Pending == 0 })
		w.expectFiles(edited)
		w.run(time.Second)
	}

	w.run(20 * time.Minute)
	_, hasHistory := w.Node(0).cell.Store().Get([]byte(schema.RolloutKey("web", schema.RolloutRevisions)))
	if !slices.Equal(before, w.containers()) || hasHistory || len(w.Node(0).releases("web")) != 1 {
		t.Error("the edits have replaced a container, or were recorded as revisions")
	}
	if bodies := w.Node(0).Bodies(); bodies != 3 {
		t.Errorf("%d bodies, want those of the release, its files and the last edit", bodies)
	}

	lost := before[0].node
	lost.PowerOff()
	w.run(time.Minute)
	w.expectFiles(edited)

	other := (lost.Index + 1) % 3
	w.Apply(Fault{Verb: Revert, Node: other, Key: editedKey})
	w.run(time.Second)
	w.expectFiles(release)
}

func TestReleaseOfAnEditStaysWithoutItsRecord(t *testing.T) {
	t.Parallel()
	w := editWorld{form(t, Options{Seed: 1, Cells: 2}), t}
	w.up(0, "/bin/a")
	w.run(time.Minute)

	release := blobs.ID{Workload: "web", Digest: w.edit(0, "new").ReleaseEnvironment()}
	w.run(30 * time.Minute)
	if w.Node(1).disk.bodies[release] == nil {
		t.Error("the files of the release are gone")
	}
}

func TestEditLosesToADeployAcrossAPartition(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	w.isolate()
	w.up(2, "/bin/b")
	w.run(time.Minute)
	w.expectObstacle(2, "cut off")

	edited, deployed := w.edit(0, "lost"), w.spec(2)
	w.Unite()
	w.run(5 * time.Minute)
	w.expectFiles(deployed)
	if state := w.Node(0).editState(editedKey); state.Obstacle != "" || !slices.Equal(state.Dropped, [][32]byte{edited.EnvironmentDigest}) {
		t.Errorf("after the race: %+v", state)
	}
}

func TestEditLosesToADeletion(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	w.isolate()
	w.Node(2).Delete(editedKey)
	w.edit(0, "lost")
	w.Unite()
	w.run(2 * time.Minute)
	if len(w.containers()) != 0 || len(w.Node(0).status().Workloads) != 0 {
		t.Fatalf("the workload still exists: %+v", w.Node(0).status().Workloads)
	}

	w.Node(0).Set(editedKey, Spec(1, "/bin/a"), api.ExpectAbsent, nil)
	until(t, w.World, time.Minute, "the new workload", func() bool { return len(w.containers()) == 1 })
}

// An old deploy that returns with its host must not replace a newer one, only because that has been edited since.
func TestEditHidesNoConflictOfDeploys(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	w.isolate()
	w.up(2, "/bin/old")
	w.run(time.Minute)
	w.Node(2).PowerOff()
	w.up(0, "/bin/new")
	w.run(2 * time.Minute)
	edited := w.edit(0, "edited")
	w.run(time.Second)
	w.expectFiles(edited)

	w.Unite()
	w.Node(2).Boot()
	w.run(2 * time.Minute)
	w.expectObstacle(0, "conflicting")
}

func TestAutomaticRollbackReturnsToTheEdit(t *testing.T) {
	t.Parallel()
	for _, pause := range []time.Duration{0, time.Minute} {
		w := newEditWorld(t)
		first := w.edit(0, "first")
		w.run(time.Minute)
		second := w.edit(0, "second")
		w.run(pause)

		w.up(0, imageCrashes)
		w.run(50 * time.Millisecond)
		w.expectObstacle(0, "being updated")
		w.run(5 * time.Minute)
		w.expectObstacle(0, "rolled back")

		// A deploy at once after an edit may have named the one before it.
		if pause == 0 && w.containers()[0].edit == first.EditID() {
			second = first
		}
		w.expectFiles(second)
	}
}

func TestRestoreKeepsTheEditAndAdmitsNoOther(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	spec := w.edit(0, "edited")
	for _, phase := range []workload.RestorePhase{workload.RestoreReplacing, workload.RestoreDone, workload.RestoreNone} {
		spec.RestoreID, spec.Restore.Phase = 1, phase
		w.Node(0).replace(editedKey, spec, api.ExpectAny)
		w.run(30 * time.Second)
		if phase != workload.RestoreNone {
			w.expectObstacle(1, "holds it")
		}
	}

	w.expectFiles(spec)
	w.expectObstacle(1, "")
}

func TestEditOfVariablesIsRefused(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	var response cell.Response
	w.Node(0).Environment(editedKey, (&Shape{Files: true, Secret: 1}).environment(), true, func(digest [32]byte) {
		value, _ := workload.Encode(w.spec(0).Edited(digest, true))
		w.Node(0).next(func() { w.Node(0).Set(editedKey, value, api.ExpectAny, func(r cell.Response) { response = r }) })
	})

	w.run(5 * time.Second)
	if !strings.Contains(response.Text, "can change only files") || w.spec(0).HasEdit() {
		t.Errorf("the answer is %q", response.Text)
	}
}

func TestContainerOfAnEarlierVersionNeedsARestartForEdits(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	w.containers()[0].takesNoEdits = true
	w.edit(0, "edited")
	w.run(20 * time.Minute)
	for _, n := range w.nodes {
		state := n.editState(editedKey)
		if state.Pending != 0 || state.NeedsRestart != 1 || !alarmed(t, n, "an earlier version") || alarmed(t, n, "has not got") {
			t.Errorf("n%d: %+v, and the alarms %v", n.Index, state, n.status().Alarms)
		}
	}

	restarted := w.spec(0)
	restarted.Generation++
	w.Node(0).replace(editedKey, restarted, api.ExpectAny)
	w.run(time.Minute)
	w.expectFiles(restarted)
	if alarmed(t, w.Node(0), "an earlier version") {
		t.Error("the alarm outlasts the restart")
	}
}

func TestUndeliveredEditRaisesAnAlarm(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	n := w.containers()[0].node
	n.host.EditError = "no memory"
	w.edit(0, "edited")

	w.run(14 * time.Minute)
	early := alarmed(t, n, "no memory")
	w.run(2 * time.Minute)
	if early || !alarmed(t, n, "has not got its edited files: no memory") || w.Node(0).editState(editedKey).Pending != 1 {
		t.Errorf("early: %v; the alarms are %v", early, n.status().Alarms)
	}
}

// A restarted runnerd needs the files of a container again, although the cluster has moved on.
func TestFilesOfAContainerAreKept(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	w.edit(0, "first")
	w.run(time.Second)

	w.containers()[0].node.host.IgnoresEdits = true
	w.edit(0, "second")
	w.run(30 * time.Minute)
}

func TestSenderRaisesAlarms(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	note := func(problems ...api.EditProblem) {
		payload, _ := json.Marshal(api.EditNote{Key: editedKey, Problems: problems})
		w.Node(0).Command(cell.Request{Code: api.CodeNoteEdits, Payload: payload}, func(cell.Response) {})
	}

	for _, end := range []func(){func() { note() }, func() { w.run(11 * time.Minute) }} {
		note(api.EditProblem{Source: "/a", Text: "/a is\nmissing", Hint: "Restore it."})
		wasRaised := alarmed(t, w.Node(0), "/a is?missing")
		end()
		if !wasRaised || alarmed(t, w.Node(0), "missing") {
			t.Errorf("raised: %v; the alarms are %v", wasRaised, w.Node(0).status().Alarms)
		}
	}
}

// storeBody stores the files of a deploy or an edit, which differ from all others.
func storeBody(t *testing.T, w *World, key string, isEdit bool, size int) (response cell.Response) {
	content := fmt.Append(make([]byte, size-32), w.now)
	plain, _ := workload.EncodeEnvironment(&workload.Environment{Files: []workload.File{{Path: editedPath, Content: content}}})
	request := api.EnvironmentRequest{Store: true, IsEdit: isEdit, Key: key, Plain: plain}
	w.Node(0).Command(cell.Request{Code: api.CodeEnvironment, Payload: request.Append(nil)}, func(r cell.Response) { response = r })
	run(t, w, time.Second)
	return response
}

func TestLargeEditsLeaveRoomForSmallOnes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 1})
	expect := func(key string, isEdit bool, size int) {
		t.Helper()
		if r := storeBody(t, w, key, isEdit, size); r.Status != api.OK {
			t.Fatalf("%d bytes for %s: %s", size, key, r.Text)
		}
	}

	// One site keeps changing, and then many do.
	for range 20 {
		expect(editedKey, true, workload.FileSizeMax)
	}
	for n := 0; storeBody(t, w, fmt.Sprint("spread.site", n), true, workload.FileSizeMax).Errno != api.ErrorQuota; n++ {
		if n > blobs.Quota/workload.FileSizeMax {
			t.Fatal("edits have no limit")
		}
	}

	for n := range 20 {
		expect(fmt.Sprint("spread.proxy", n), true, 1000<<10)
	}
	expect("spread.blog", false, workload.FileSizeMax)

	run(t, w, 15*time.Minute)
	expect("spread.shop", true, workload.FileSizeMax)
}

// The key of the docker link has all projects of a host.
func TestEditsLeaveTheQuotaOfADeployKeyToItsOtherProjects(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	w := form(t, Options{Seed: 1, Cells: 1})
	root := trusttest.Key("root")
	n := w.Node(0)
	n.Input(func(now clock.Instant) { n.cell.Do(now, func() { n.cell.Authority().SetPin(root, nil) }) })
	for _, s := range trusttest.Roster("root", trust.ID(w.cluster), 1, "web") {
		n.Command(cell.Request{Code: api.CodeStatement, Payload: s.Encode()}, func(cell.Response) {})
	}
	run(t, w, time.Minute)
	if n.cell.Authority().QuotaOf("web-site") == nil {
		t.Fatal("no deploy key has the name")
	}

	const size = 7 << 20
	for range 10 {
		storeBody(t, w, "spread.web-site", true, size)
	}
	for _, isEdit := range []bool{true, false} {
		if r := storeBody(t, w, "spread.web-shop", isEdit, size); r.Status != api.OK {
			t.Errorf("an edit: %v: %s", isEdit, r.Text)
		}
	}
}

func TestEditReachesAFailedReleaseWhichTriesAgain(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	w.Apply(Fault{Verb: Write, Key: editedKey, Replicas: 2, Image: programRegistry + imageCrashes, Shape: Shape{Files: true}})
	hasFailed := func() bool { return new(w.Node(0).status()).HasAlarm(api.AlarmWorkloadUpdateFailed) }
	until(t, w.World, time.Hour, "the failure", hasFailed)

	w.expectObstacle(0, "")
	corrected := w.edit(0, "corrected")
	until(t, w.World, time.Minute, "another attempt with the files", func() bool {
		return !hasFailed() && slices.ContainsFunc(w.containers(), func(i *instance) bool { return i.runs.EnvironmentDigest == corrected.EnvironmentDigest })
	})
}

func TestEditedProgramRaisesAnAlarm(t *testing.T) {
	t.Parallel()
	w := newEditWorld(t)
	n := w.containers()[0].node
	n.host.OldProgram = "/entrypoint.sh"
	w.edit(0, "edited")
	w.run(time.Minute)
	if state := n.editState(editedKey); !alarmed(t, n, "still has its old /entrypoint.sh") || state.Pending+state.NeedsRestart > 0 {
		t.Errorf("%+v, and the alarms %v", state, n.status().Alarms)
	}
}

func TestEditsUnderRandomFaults(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	examined := 0
	for _, n := range seeds(4) {
		result := Small(n*editsOneIn + editsRemainder).Run(nil)
		examined += result.Examined["EDIT"]
		if result.Failure != nil {
			t.Error(result.Failure)
		}
	}
	t.Logf("the rule was examined %d times", examined)
}
