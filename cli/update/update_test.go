package update

import (
	"net/url"
	"slices"
	"testing"
	"time"

	"colloid.net/cli/deploy"
	"colloid.net/cli/restore"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

func TestCleanUpSparesWhatIsNotSurelyTheCopy(t *testing.T) {
	mounts := []workload.Volume{{Name: "data"}}
	specs := map[string]*workload.Spec{
		"stateful.shop-db":            {Project: "shop", Group: "shop-data", Volumes: mounts},
		"stateful.shop-rehearsal-db":  {Project: "shop-rehearsal", Group: "shop-rehearsal-data", Volumes: mounts, IsRehearsal: true},
		"stateful.shop-rehearsal-own": {Project: "shop-rehearsal", Group: "shop-rehearsal-taken", Volumes: mounts},
		"spread.blog-rehearsal-web":   {Project: "blog-rehearsal", IsRehearsal: true},
	}

	keys, names := leftOvers("shop-rehearsal", specs, []string{"shop-data-0", "shop-old-0", "shop-rehearsal-data-0", "shop-rehearsal-taken-0"})
	if !slices.Equal(keys, []string{"stateful.shop-rehearsal-db"}) || !slices.Equal(names, []string{"shop-rehearsal-data-0"}) {
		t.Errorf("it would delete %q and %q", keys, names)
	}
	if _, names := leftOvers("shop-rehearsal", specs, nil); len(names) > 0 {
		t.Errorf("without a record, it would delete %q", names)
	}
}

func TestTimerWaitsForAnImageToAge(t *testing.T) {
	began := time.Date(2027, 1, 1, 3, 0, 0, 0, time.UTC)
	var c record
	isRipe := func(days int, deployed, available string) bool {
		now := began.Add(time.Duration(days) * day)
		c.observe(now, []Image{{Deployed: deployed, Available: available}}, func(Image) string { return "web" })
		return c.Seen["web"].isRipe(now, day)
	}

	if isRipe(0, "a", "b") || !isRipe(1, "a", "b") {
		t.Error("an image is not ripe after exactly one day")
	}
	for days := 2; days < 9; days++ {
		if isRipe(days, "b", string(rune('a'+days))) {
			t.Errorf("a tag that moves daily is taken on day %d", days)
		}
	}
	if !isRipe(9, "b", "z") {
		t.Error("a tag that moves daily is never taken")
	}
}

func TestTimerRestsLongerAfterAFailure(t *testing.T) {
	now := time.Date(2027, 1, 10, 3, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		record record
		want   bool
	}{
		{record{}, true},
		{record{Tried: now.Add(-3 * time.Hour)}, false},
		{record{Tried: now.Add(-21 * time.Hour)}, true},
		{record{Failed: now.Add(-6 * day)}, false},
		{record{Failed: now.Add(-week + 3*time.Hour)}, true},
		{record{Tried: now.Add(week), Failed: now.Add(week)}, true},
	} {
		if got := c.record.hasRested(now); got != c.want {
			t.Errorf("%+v: got %t", c.record, got)
		}
	}
}

func TestRehearsalMayLoseNoPage(t *testing.T) {
	for _, c := range []struct {
		before, after int
		want          bool
	}{{200, 204, true}, {200, 302, false}, {200, 401, false}, {200, 0, false}, {302, 401, true}, {302, 404, false}, {404, 500, false}, {502, 0, true}} {
		if got := isAsGood(api.PortAnswer{Status: c.after}, api.PortAnswer{Status: c.before}); got != c.want {
			t.Errorf("%d after %d: got %t", c.after, c.before, got)
		}
	}
}

func TestRedirectsAreFollowedWithinTheProject(t *testing.T) {
	r := &run{history: &deploy.History{Stored: map[string]*workload.Spec{
		"spread.proxy": {Ports: []workload.Port{{Host: 8080, Container: 80}, {Host: 443, Container: 8443}}},
		"spread.api":   {Ingress: []workload.Ingress{{Host: "api.example", Port: 3000}}},
	}}}

	from := target{key: "spread.proxy", port: 80, url: url.URL{Scheme: "http", Host: "localhost"}}
	for location, want := range map[string]target{
		"http://localhost/login":  {key: "spread.proxy", port: 80},
		"https://shop.example/":   {key: "spread.proxy", port: 8443},
		"https://api.example/v1":  {key: "spread.api", port: 3000},
		"http://localhost:9000/":  {key: "spread.proxy", port: 9000},
		"http://foreign.example/": {},
	} {
		to, _ := url.Parse(location)
		if got := r.follow(from, to); got.key != want.key || got.port != want.port {
			t.Errorf("%s leads to port %d of %q", location, got.port, got.key)
		}
	}
}

func TestCopiesShareTheFreeSpace(t *testing.T) {
	copyOf := func(key, group string, volumes ...workload.Volume) restore.Definition {
		return restore.Definition{Key: key, Spec: &workload.Spec{Group: group, Replication: workload.ReplicationSync, Volumes: volumes}}
	}
	p := &copyPlan{definitions: []restore.Definition{
		copyOf("stateful.db", "large", workload.Volume{Name: "tables"}, workload.Volume{Name: "log"}),
		copyOf("stateful.dump", "large", workload.Volume{Name: "tables"}),
		copyOf("stateful.cache", "small", workload.Volume{Name: "cache", SizeMiB: 100}),
		copyOf("stateful.files", "generous", workload.Volume{Name: "files", SizeMiB: 50000}),
	}}
	p.limitVolumes(map[string]uint64{"large-0": 736, "small-0": 36, "generous-0": 36}, 10000)

	var sizes []uint32
	for _, d := range p.definitions {
		for _, v := range d.Spec.Volumes {
			sizes = append(sizes, v.SizeMiB)
		}
	}
	if want := []uint32{4000, 4000, 4000, 100, 1000}; !slices.Equal(sizes, want) {
		t.Errorf("the sizes are %d, want %d", sizes, want)
	}
}

func TestOnlyAServiceWithoutDataIsRolledBack(t *testing.T) {
	for name, c := range map[string]struct {
		spec    workload.Spec
		hasData bool
	}{
		"nothing":            {workload.Spec{}, false},
		"a read-only volume": {workload.Spec{Volumes: []workload.Volume{{Name: "data", ReadOnly: true}}}, false},
		"a volume":           {workload.Spec{Volumes: []workload.Volume{{Name: "data"}}}, true},
		"a host path":        {workload.Spec{HostMounts: []workload.HostMount{{Path: "/srv/scans", Target: "/scans"}}}, true},
		"a job":              {workload.Spec{Job: true}, true},
	} {
		r := &run{history: &deploy.History{Stored: map[string]*workload.Spec{"spread.app": &c.spec}}}
		if got := r.mayHaveChangedData(&approval{Images: []Image{{Workload: "app"}}}); got != c.hasData {
			t.Errorf("with %s, it may have changed data: %t", name, got)
		}
	}
}

func TestCopyWritesNothingOfProduction(t *testing.T) {
	original := &workload.Spec{
		Group: "shop-data", Volumes: []workload.Volume{{Name: "shop-data"}},
		HostMounts: []workload.HostMount{{Path: "/srv/scans", Target: "/scans"}},
	}
	p := &copyPlan{original: "shop", project: "shop-rehearsal", sources: map[string]string{}}

	spec := new(*original)
	p.emptyHostPaths(spec)
	err := p.copyVolumes(spec, original, "stateful.shop-db", &api.Status{Volumes: []api.VolumeStatus{{Name: "shop-data-0"}}})
	if err != nil || len(spec.HostMounts) > 0 || p.sources["shop-rehearsal-data-0"] != "shop-data-0" {
		t.Errorf("the copy has the paths %v and the volumes %v: %v", spec.HostMounts, p.sources, err)
	}
}

func TestCopyWaitsForTheDatabaseOfItsMigration(t *testing.T) {
	after := func(name string) []workload.Dependency { return []workload.Dependency{{Name: name}} }
	app := &workload.Spec{DependsOn: after("shop-migrate")}
	project := map[string]*workload.Spec{"job.shop-migrate": {Job: true, DependsOn: after("shop-db")}, "stateful.shop-db": {}}

	var spec workload.Spec
	(&copyPlan{original: "shop", project: "shop-rehearsal"}).addDependencies(&spec, app, project)
	if want := slices.Concat(after("shop-rehearsal-migrate"), after("shop-rehearsal-db")); !slices.Equal(spec.DependsOn, want) {
		t.Errorf("it depends on %v", spec.DependsOn)
	}
}
