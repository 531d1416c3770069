package plan

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// goalOf returns the goal of applying a native file, whose blocks need no image.
func goalOf(t *testing.T, text string) (goal Goal) {
	t.Helper()
	blocks, err := workload.Parse("test", []byte(strings.ReplaceAll(text, "{", "{ image example.com/db@sha256:"+strings.Repeat("1", 64)+";")))
	if err != nil {
		t.Fatal(err)
	}

	for _, block := range blocks {
		goal.Workloads = append(goal.Workloads, Desired{Key: block.Key(), Spec: block.Spec})
	}
	return goal
}

// viewOf returns a cluster to which files have been applied concurrently.
func viewOf(t *testing.T, texts ...string) *View {
	t.Helper()
	v := &View{Workloads: map[string]Stored{}, Status: new(api.Status)}
	for _, text := range texts {
		for _, d := range goalOf(t, text).Workloads {
			v.add(t, d.Key, d.Spec)
		}
	}
	return v
}

const storedDigest = "00000000000000aa"

func (v *View) add(t *testing.T, key string, spec *workload.Spec) {
	t.Helper()
	encoded, err := workload.Encode(spec)
	if err != nil {
		t.Fatal(err)
	}

	stored := v.Workloads[key]
	stored.Digest = storedDigest
	stored.Entries = append(stored.Entries, api.EntryValue{Value: encoded})
	stored.Specs = append(stored.Specs, spec)
	v.Workloads[key] = stored
}

func has(p *Plan, code Code) bool {
	return slices.ContainsFunc(p.Findings, func(f Finding) bool { return f.Code == code })
}

func messagesOf(p *Plan) (text string) {
	for _, f := range p.Findings {
		text += f.String() + "\n"
	}
	return text
}

// Two hosts' plans are made at once, from the same goal and the same workloads.
func TestMakeChangesNoArgument(t *testing.T) {
	arguments := func() (*View, Goal) {
		view := viewOf(t, "spread web { depends_on db }\nspread idle { docker_compatible true }")
		view.Operator = trust.Operator{MaxMemory: 64, MaxVolumeSize: 1024}
		view.Status = threeNearCells()
		view.Status.Workloads = []api.WorkloadStatus{{Key: "spread.idle", Instances: []api.InstanceInfo{{Cell: "a"}}}}
		view.Workloads["spread.idle"].Specs[0].LastCells = []uint64{1}

		goal := goalOf(t, "stateful db { volume data /data; project p; mount /srv/a /a host=a }\nspread web { depends_on db; env V 2 }")
		goal.Workloads[0].AwaitsImport = true
		goal.Edits = Edits(Stop, []string{"spread.idle"})
		return view, goal
	}

	view, goal := arguments()
	if p := Make(view, goal); len(p.At(LevelRefuse)) > 0 {
		t.Fatal(messagesOf(p))
	}
	if wantView, wantGoal := arguments(); !reflect.DeepEqual(view, wantView) || !reflect.DeepEqual(goal, wantGoal) {
		t.Error("the view or the goal has changed")
	}
}

func TestHostsMustAgreeOnEffectsButNotOnTexts(t *testing.T) {
	goal := goalOf(t, "stateful db { volume data /data }\nspread web { port 80:80 }")
	conclude := func(change func(*api.Status)) any {
		view := viewOf(t, "spread other { port 80:80 }")
		view.Status = threeNearCells()
		change(view.Status)
		return Make(view, goal).Conclusion()
	}

	for name, test := range map[string]struct {
		change func(*api.Status)
		agrees bool
	}{
		"another note":  {func(s *api.Status) { setRoundTrips(s, 2, 2) }, true},
		"another write": {func(s *api.Status) { s.SyncCells = nil }, false},
		"a refusal":     {func(s *api.Status) { s.ClusterNetwork = new(api.ClusterNetwork) }, false},
	} {
		if reflect.DeepEqual(conclude(test.change), conclude(func(*api.Status) {})) != test.agrees {
			t.Errorf("%s: want agreement to be %t", name, test.agrees)
		}
	}
}

func TestNoFaultBlocksAStopOrADeletion(t *testing.T) {
	const faulty = `{ replicas 1; group db; volume data /data; port 80:80; project p; mount /srv/a /a host=lost; vip 10.0.0.1:80 target=81
		ingress a.example port=80 forward_auth=missing:80/; depends_on migrate }
		`
	const file = "stateful a " + faulty + "stateful b " + faulty
	keys := []string{"stateful.a", "stateful.b"}

	view := viewOf(t, file)
	view.Status.ClusterNetwork = new(api.ClusterNetwork)
	view.Status.Workloads = []api.WorkloadStatus{
		{Key: keys[0], State: api.WorkloadStalled},
		{Key: keys[1], State: api.WorkloadHeld, Desired: "1"}, // and its last good revision is lost
		{Key: "job.migrate", State: api.WorkloadFailed},
	}

	for name, goal := range map[string]Goal{
		"stop":   {Edits: Edits(Stop, keys)},
		"scale":  {Edits: Edits(Scale, keys)},
		"apply":  goalOf(t, strings.ReplaceAll(file, "replicas 1", "replicas 0")),
		"delete": {Delete: keys},
	} {
		if p := Make(view, goal); len(p.At(LevelNote)) < len(p.Findings) {
			t.Errorf("%s: %s", name, messagesOf(p))
		}
	}
}

func TestUpdateAwaitsEveryDependencyThatIsWrittenWithIt(t *testing.T) {
	for result, stored := range map[Result]string{
		Created: "", Updated: "spread api { env V 1 }", Retried: "spread api { env V 2 }", Unchanged: "spread api { env V 2 }",
	} {
		view := viewOf(t, stored, "spread web { env V 1 }")
		view.Rollouts = map[string]Rollout{"spread.api": {HasFailed: result == Retried}}

		steps := Make(view, goalOf(t, "spread web { depends_on api }\nspread api { env V 2 }")).Steps
		if d := steps[1].Spec.DependsOn[0]; steps[0].Result != result || (d.Outdated == 0) != (result == Unchanged) {
			t.Errorf("%s: got %s and %+v", result, steps[0].Result, d)
		}
	}
}

func TestRenamedServiceIsValidatedWithoutTheRouteThatItTakesOver(t *testing.T) {
	view := viewOf(t, "spread old { ingress a.example port=80 }")
	goal := goalOf(t, "spread web { ingress a.example port=80; ingress b.example port=80 }")
	goal.Delete = []string{"spread.old"}
	p := Make(view, goal)

	validated := p.Steps[0].WithoutRoutesOf(view.Workloads["spread.old"].Specs)
	if len(validated.Ingress) != 1 || validated.Ingress[0].Host != "b.example" {
		t.Errorf("the cell is asked about %+v", validated.Ingress)
	}
	if len(p.Steps[0].Spec.Ingress) != 2 || !p.Deletions[0].HasSuccessor {
		t.Errorf("the plan has %+v after %+v", p.Steps[0].Spec.Ingress, p.Deletions)
	}
}

func TestForceIsAdvisedOnlyIfItHelps(t *testing.T) {
	view := viewOf(t, "stateful db { group shop-data; volume data /data }")
	for group, helps := range map[string]bool{"shop-data": true, "shop-other": false} {
		p := Make(view, goalOf(t, "stateful db { group "+group+"; volume other /data }"))
		if !has(p, CodeMountChanged) || strings.Contains(messagesOf(p), "--force") != helps {
			t.Errorf("in group %s: %s", group, messagesOf(p))
		}
	}
}

func TestProjectsThatShareANetworkAreFound(t *testing.T) {
	const database = "spread %s-db { project %[1]s; network %s; alias db }"
	view := viewOf(t, fmt.Sprintf(database, "shop", "shopnet"))

	for network, isShared := range map[string]bool{"shopnet": true, "copy-default": false} {
		goal := goalOf(t, fmt.Sprintf(database, "copy", network))
		goal.CopyOf = "shop"
		if p := Make(view, goal); has(p, CodeSharedName) != isShared || has(p, CodeSourceNetwork) != isShared {
			t.Errorf("in %s: %s", network, messagesOf(p))
		}
	}
	if p := Make(view, goalOf(t, fmt.Sprintf(database, "shop", "shopnet"))); len(p.Findings) > 0 {
		t.Errorf("a project meets itself: %s", messagesOf(p))
	}
}

func TestEditThatWouldWaitForeverIsRefused(t *testing.T) {
	failed := api.WorkloadStatus{Key: "job.migrate", State: api.WorkloadFailed}
	stopped := api.WorkloadStatus{Key: "job.migrate", Stopped: true}
	running := api.WorkloadStatus{Key: "job.migrate", State: api.WorkloadOK}

	const key = "spread.web"
	grow := []Edit{{Key: key, Action: Scale, Replicas: 3}}
	shrink := []Edit{{Key: key, Action: Scale, Replicas: 1}}

	for name, test := range map[string]struct {
		dependency            api.WorkloadStatus
		edits                 []Edit
		hasStarted, isRefused bool
	}{
		"restart":                     {dependency: failed, edits: Edits(Restart, []string{key}), hasStarted: true, isRefused: true},
		"restart with the dependency": {dependency: failed, edits: Edits(Restart, []string{key, failed.Key})},
		"grow behind a failure":       {dependency: failed, edits: grow, isRefused: true},
		"grow behind a stop":          {dependency: stopped, edits: grow, isRefused: true},
		"grow behind a running job":   {dependency: running, edits: grow},
		"grow what has started":       {dependency: failed, edits: grow, hasStarted: true},
		"shrink":                      {dependency: failed, edits: shrink},
	} {
		view := viewOf(t, "spread web { replicas 2; depends_on migrate }\njob migrate { replicas 1 }")
		web := api.WorkloadStatus{Key: key, Replicas: 2, Digest: fmt.Sprintf("%016x", view.Workloads[key].latest().InstanceDigest())}
		if test.hasStarted {
			web.Instances = []api.InstanceInfo{{Digest: web.Digest}}
		}

		view.Status.Workloads = []api.WorkloadStatus{web, test.dependency}
		if p := Make(view, Goal{Edits: test.edits}); has(p, CodeWouldWait) != test.isRefused {
			t.Errorf("%s: got %q", name, messagesOf(p))
		}
	}
}

func TestPathKeepsTheCellThatHadItsData(t *testing.T) {
	old := goalOf(t, "spread old { project p; mount /srv/db /a host=one }").Workloads[0]
	old.Spec.HostMounts[0].Cell = 1
	view := viewOf(t)
	view.add(t, old.Key, old.Spec)
	view.Status.Cells = []api.CellInfo{{ID: "1", Hostname: "one", State: api.MemberGone}, {ID: "2", Hostname: "one"}}

	for path, want := range map[string]uint64{"/srv/db": 1, "/srv/db/logs": 1, "/srv/new": 2} {
		for _, name := range []string{"spread old", "job new"} {
			p := Make(view, goalOf(t, name+" { project p; mount "+path+" /a host=one }"))
			if got := p.Steps[0].Spec.HostMounts[0].Cell; got != want {
				t.Errorf("%s of %s: got cell %d, want %d", path, name, got, want)
			}
		}
	}
}

func TestAdviceForTheDatabaseOfASite(t *testing.T) {
	database := &workload.Spec{
		Project: "shop", Image: "docker.io/library/postgres:17@sha256:00", DockerCompatible: true, Volumes: []workload.Volume{{Name: "data"}},
	}
	web := &workload.Spec{Project: "shop"}
	steps := []*Step{{Key: "stateful.shop-db", Spec: database}, {Key: "spread.shop-web", Spec: web}}

	expect := func(wantsCheck, wantsDependency bool) {
		t.Helper()
		got := strings.Join(adviseOnDatabase(&judge{planner: &planner{Steps: steps}}, steps[0]), "\n")
		if strings.Contains(got, "pg_isready") != wantsCheck || strings.Contains(got, "depends_on: {db:") != wantsDependency {
			t.Errorf("got %q", got)
		}
	}

	expect(false, false)
	web.Ingress = []workload.Ingress{{Host: "shop.test"}}
	expect(true, true)

	worker := &workload.Spec{Project: "shop", DependsOn: []workload.Dependency{{Name: "shop-db"}}}
	steps = append(steps, &Step{Key: "spread.shop-worker", Spec: worker})
	expect(true, true)
	web.DependsOn = []workload.Dependency{{Name: "shop-worker"}}
	expect(true, false)

	web.DependsOn = []workload.Dependency{{Name: "shop-db"}}
	expect(true, false)
	database.Health.Kind = workload.HealthExec
	expect(false, false)
}

func TestAnEditAfterAnAutomaticRollbackKeepsTheGuards(t *testing.T) {
	const key = "spread.web"
	const site, admin, other = "; ingress a.example port=80", "; ingress a.example/admin port=80", "; ingress b.example port=80"
	const office, home = " allow=192.0.2.1", " allow=192.0.2.2"
	specOf := func(routes string) *workload.Spec {
		return goalOf(t, "spread web { port 80"+routes+" }").Workloads[0].Spec
	}

	for name, test := range map[string]struct{ good, failed, want string }{
		"added":             {site, site + office, site + office},
		"changed":           {site + home, site + office, site + office},
		"removed":           {site + home, site, site + home},
		"added to a path":   {site, site + admin + office, site + admin + office},
		"open path removed": {site + office + admin, site + office, site + office + admin + office},
		"wider route":       {admin + home, site + office, admin + home},
		"another host":      {site, site + other + office, site},
	} {
		view := viewOf(t, "spread web { port 80; env V 2"+test.failed+" }")
		view.Status.Workloads = []api.WorkloadStatus{{Key: key, State: api.WorkloadHeld, Desired: "failed"}}
		view.Rollouts = map[string]Rollout{key: {HasFailed: true, Good: specOf(test.good)}}

		for _, action := range []Action{Scale, Stop, Restart} {
			p := Make(view, Goal{Edits: []Edit{{Key: key, Action: action, Replicas: 2}}})
			if got := p.Steps[0].Spec; len(p.At(LevelRefuse)) > 0 || !workload.SameDefinition(got, specOf(test.want)) {
				t.Errorf("%s, action %d: got the routes %v %s", name, action, got.Ingress, messagesOf(p))
			}
		}
	}
}

func TestTheSourceDecidesWhetherAVolumeIsAFile(t *testing.T) {
	const directory, file = "stateful db { volume data /data }", "stateful db { volume data /data file=true }"
	presumed := workload.Fill{IsFile: true}

	for name, test := range map[string]struct {
		deployed string
		source   Source
		want     bool
	}{
		"a file":                            {"", Source{Type: SourceFile}, true},
		"a directory with a file's name":    {"", Source{Fill: presumed, Type: SourceDirectory}, false},
		"a missing file":                    {"", Source{Fill: presumed}, true},
		"a file that this machine lacks":    {file, Source{}, true},
		"a directory that this one lacks":   {directory, Source{Fill: presumed}, false},
		"a file that was out of reach once": {directory, Source{Type: SourceFile}, true},
	} {
		view, goal := viewOf(t, test.deployed), goalOf(t, directory)
		if test.deployed != "" {
			view.Status.Volumes = []api.VolumeStatus{{Name: "db-0"}}
		}
		goal.Workloads[0].Sources = map[string]Source{"data": test.source}

		if got := Make(view, goal).Steps[0].Spec.Volumes[0].IsFile; got != test.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestALaterDeployKeepsWhatWasAccepted(t *testing.T) {
	p := Make(viewOf(t, "spread web {\naccepted no-updates\n}"), goalOf(t, "spread web {\n}"))
	if st := p.Steps[0]; st.Result != Unchanged || len(st.Spec.Accepted) != 1 {
		t.Errorf("web is %s, and has accepted %q", st.Result, st.Spec.Accepted)
	}
}
