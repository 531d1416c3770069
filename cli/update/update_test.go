package update

import (
	"net/url"
	"slices"
	"testing"
	"time"

	"colloid.net/cli/deploy"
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
