package runnerd_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/runnerdtest"
)

func TestALayerIsNotMountedAfterItsReplicaHasRunElsewhere(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	client := c.connect()
	spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}, StopSignal: "SIGKILL"}, "printf x >>/users; echo runs=$(cat /users).; sleep 1000")
	spec.DockerCompatible = true

	// run starts the replica, checks how many runs its layer has seen, and stops it after a call of meanwhile.
	run := func(ranElsewhere time.Time, want string, meanwhile func()) {
		t.Helper()
		m := runnerdtest.StartOf(t, "spread.web", 0, spec)
		m.RanElsewhereUnixSeconds = uint64(ranElsewhere.Unix())
		client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}})

		id := runnerdtest.IDOf(m.Id)
		testenv.Eventually(t, "output", func() bool { return strings.Contains(c.log(id), "runs=") })
		if got := c.log(id); !strings.Contains(got, "runs="+want+".") {
			t.Fatalf("got %q, want the runs %s", got, want)
		}

		meanwhile()
		client.Stop(id, 0)
		client.AwaitGone(id)
	}
	nothing := func() {}

	before, after := time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	run(before, "x", nothing)
	run(before, "xx", nothing)

	var left []string
	run(after, "x", func() {
		left, _ = filepath.Glob(c.directory + "/kept/*/0/layer-*/left-*/upper")
		client.Until("the path of the older files", func() bool {
			return len(left) == 1 && slices.ContainsFunc(client.Hello.Alarms, func(a *runnerpb.Alarm) bool { return strings.Contains(a.Hint, left[0]) })
		})
	})
	run(after, "xx", nothing)
	if users, err := os.ReadFile(left[0] + "/users"); string(users) != "xx" {
		t.Errorf("the older file has %q: %v", users, err)
	}

	// A layer of an earlier version has no time.
	os.Remove(filepath.Join(left[0], "../../used"))
	run(after.Add(time.Hour), "xxx", nothing)

	spec.Recreation++
	run(after, "x", func() { awaitNoFiles(t, left[0]) })
}
