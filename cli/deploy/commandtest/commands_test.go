package commandtest

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/test/clitest"
)

func TestEveryCommandKeepsTheStateOfAWorkload(t *testing.T) {
	const key = "spread.shop-db"
	state := workload.State{Generation: 3, Incarnation: 4, RestoreID: 5, LastCells: []uint64{6}}

	for _, command := range []string{apply, apply + " --force", fromFile, rollback + " --yes", "scale shop-db=2 --wait=false"} {
		l := newLaptop(t)
		l.must(apply, service("db", ""))
		l.Runnerd.Volumes = []string{"/data"}
		l.Runnerd.Generation = "an image with a VOLUME"
		l.must(apply+" --pull", service("db", ""))
		l.Releases = l.Releases[:1]
		l.Releases[0].Number = 1

		old := l.Held(key)
		l.Drop(key)
		l.holdChanged(key, old, func(spec *workload.Spec) {
			spec.State = state
			spec.User = "1"
		})

		// The other side of the conflict has missed the restore, and has another image.
		if command == fromFile || strings.HasSuffix(command, "--force") {
			l.holdChanged(key, l.Held(key), func(spec *workload.Spec) {
				spec.State = workload.State{}
				spec.Image += "0"
				spec.ImageDigest[0]++
				spec.ImageVolumes = nil
			})
		}

		l.Runnerd.Generation = "the tag has moved"
		l.must(command, service("db", ""))
		got := l.Held(key)
		if !reflect.DeepEqual(got.State, state) || !slices.Equal(got.ImageVolumes, old.ImageVolumes) || got.ImageDigest != old.ImageDigest {
			t.Errorf("%s leaves %+v, %q and the image %.4x", command, got.State, got.ImageVolumes, got.ImageDigest)
		}
	}
}

func TestRollbackWithDataAfterARollbackNeedsANumber(t *testing.T) {
	l := newLaptop(t)
	for _, version := range []string{"1", "2", "3"} {
		l.must(apply, db("env V "+version))
	}
	l.must("rollback shop --yes", "")

	l.run("rollback shop --with-data --yes", "").
		ExpectError(t, exit.Usage, "`colloid rollback shop 2 --with-data`", "`colloid rollback shop 1 --with-data`")
}

func TestNoteAppearsWhenItsPartIsFirstDeployed(t *testing.T) {
	l := newLaptop(t)
	notes := []string{"sent to /etc/a", "sent to /etc/b", "opens 8080:80"}
	expect := func(command, mounts string, want ...string) {
		t.Helper()
		l.write("app/conf", fmt.Sprint(l.Writes))
		r := l.must(command, service("web", fmt.Sprintf("ports: ['8080:80'], volumes: [%s]", mounts)))
		for _, note := range notes {
			if strings.Contains(r.Errors, note) != slices.Contains(want, note) {
				t.Errorf("%s prints %q, want only %q", command, r.Errors, want)
			}
		}
	}

	const one, two = "'./conf:/etc/a:ro'", "'./conf:/etc/a:ro', './conf:/etc/b:ro'"
	expect(apply, one, notes[0], notes[2])
	expect(apply, one)
	expect(apply, two, notes[1])
	expect("restart shop", two)
	expect(apply+" --verbose", two, notes...)
}

func TestConflictKeepsNoOtherServiceFromStopping(t *testing.T) {
	l := newLaptop(t)
	l.must(apply, db("")+block("spread shop-web", "docker_compatible true; depends_on shop-db"))
	l.tear("spread.shop-web")
	l.run("stop shop", "").Expect(t, exit.Conflict, "shop-web conflict\nshop-db stopping\n")
}

// Each request costs a round trip over SSH. A service needs one for its validation, its last good revision and its write.
func TestRequestsForTenServices(t *testing.T) {
	const services, perService, perCommand = 10, 3, 17
	l := newLaptop(t)

	for version, command := range []string{apply, apply, apply, "rollback shop --yes"} {
		text := "name: shop\nservices:\n"
		for i := range services {
			text += fmt.Sprintf("  s%d: {image: '%s/web:%d'}\n", i, registry, version)
		}

		l.Requests = nil
		l.must(command, text)
		count := len(slices.DeleteFunc(l.Requests, func(r clitest.Request) bool { return r.Host != clitest.Hosts[0] }))
		t.Logf("%s: %d requests", command, count)
		if count > services*perService+perCommand {
			t.Errorf("%s sends %d requests to the first host", command, count)
		}
	}
}

func TestAFailedReleaseIsNoWayBack(t *testing.T) {
	stall := func(s *api.Status) {
		for i := range s.Workloads {
			s.Workloads[i].State, s.Workloads[i].Ready, s.Workloads[i].WasGood = api.WorkloadStalled, 0, false
		}
	}

	for _, wasGood := range []bool{true, false} {
		l := newLaptop(t)
		l.TakesSnapshots = true
		l.must(apply, db("env V 1"))
		l.AfterRelease = func() { l.Adjust = stall }
		if !wasGood {
			l.Releases[0].Outcome = api.ReleaseUnproven
			l.Adjust = stall
		}

		r := l.run(apply+" --wait", db("env V 2"))
		if r.Exit != exit.NeedsOperator || strings.Contains(r.Errors, "colloid rollback shop 1") != wasGood {
			t.Errorf("release 1 was good: %v, got %+v", wasGood, r)
		}
	}
}
