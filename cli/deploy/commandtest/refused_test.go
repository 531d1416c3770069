package commandtest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/exit"
)

func TestRefusalThatNoFlagLiftsStartsTheStoredRelease(t *testing.T) {
	web := fmt.Sprintf("  web: {image: '%s/a:1', tmpfs: [/data], volumes: ['data:/media']}\n", registry)
	pinned := fmt.Sprintf("  new: {image: '%s/a:1@sha256:%064d'}", registry, 1)
	good := service("db", "") + web

	for _, c := range []struct{ command, text, name string }{
		{up, service("db", "scale: 2") + web, "volume-scaled"},
		{up + " --scale db=2", good, "volume-scaled"},
		{up, service("db", "volumes: ['data:/media']") + web, "volume-merged"},
		{up, service("db", "environment: {UMASK: 022}") + web, "unquoted-value"},
		{up, good + pinned, "image-unread"},
	} {
		l := withVolume(t, "")
		l.must(up, good)
		l.must(down, good)

		l.Runnerd.LacksDigests = c.name == "image-unread"
		l.run(c.command, c.text).ExpectError(t, exit.Failed, "previous release has been started")
		if replicas := l.Held(database).Replicas; replicas != 1 || !slices.Equal(l.Releases[0].Refused, []string{c.name}) {
			t.Errorf("%s has left %d replicas, and recorded %q", c.name, replicas, l.Releases[0].Refused)
		}
	}
}

func TestMistakeInTheFileStartsNothing(t *testing.T) {
	l := withVolume(t, "")
	l.must(down, service("db", ""))

	l.run(up, service("db", "privileged: true")).ExpectError(t, exit.Usage, "privileged")
	if l.Held(database).Replicas > 0 {
		t.Error("the service has been started")
	}
}

func TestVolumeIsFoundByTheNameThatHasTakenItOver(t *testing.T) {
	l := withVolume(t, "")
	l.must(up, service("db", "volumes: ['data:/data']"))

	l.write("compose.yaml", service("db", ""))
	for _, name := range []string{"shop-db-data", "shop-data", "shop_data", "shop-data-0", "data"} {
		if r := l.run("volumes rm "+name, ""); r.Exit != exit.OK || !strings.Contains(r.Output, "shop-db-data-0") {
			t.Errorf("%s: %+v", name, r)
		}
	}
}
