package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// TestApplicationsUnderFaults uses projects of testdata/applications on three provisioned hosts while they are updated,
// drained, rebooted and lose power. A project's client.sh defines these shell functions:
//
//	setup        prepares the new application
//	visit        makes a request that is safe to repeat
//	write N      stores something
//	verify N...  checks that those writes are there
func TestApplicationsUnderFaults(t *testing.T) {
	testenv.Soak(t)
	needProvisioning(t)
	f := startHosts(t, 3)
	f.shell("colloid init root@host1 --packages v1")
	f.shell("colloid cells add root@host2 root@host3")

	for _, project := range []struct {
		name  string
		image func(testing.TB) v1.Image
	}{
		{"mosquitto", debimage.Mosquitto}, {"syncthing", debimage.Syncthing}, {"radicale", debimage.Radicale},
		{"gitea", debimage.Gitea}, {"node-red", debimage.NodeRED},
	} {
		var isInterrupted bool
		t.Run(project.name, func(t *testing.T) {
			laptop := *f.laptop
			laptop.t = t
			a := &usedApplication{hostsFixture: hostsFixture{&laptop, f.hosts}, name: project.name}
			a.install(project.image(t))

			isInterrupted = true
			a.during("update", func(*cluster.Host) { a.shell(a.inProject("RELEASE=2 colloid apply --wait")) })
			a.during("drain", func(h *cluster.Host) { a.shell("colloid cells drain " + h.Name + "; colloid cells uncordon " + h.Name) })
			a.during("reboot", func(h *cluster.Host) { a.check(h.Reboot(t.Context())) })
			a.during("power cut", a.cutPower)
			a.shell(a.inProject("colloid delete -f compose.yaml"))
			isInterrupted = false
		})
		if isInterrupted {
			return // a host may be down
		}
	}
}

// usedApplication is a project with its clients.
type usedApplication struct {
	hostsFixture
	name string

	mutex        sync.Mutex
	attempts     int
	acknowledged []acknowledgedWrite
}

type acknowledgedWrite struct {
	number int
	began  time.Time
}

// unsyncedPeriod is for how long a write that its program has not synced may be lost in a power cut, with a margin.
const unsyncedPeriod = 15 * time.Second

func (a *usedApplication) inProject(script string) string { return "cd " + a.name + "; " + script }

func (a *usedApplication) install(image v1.Image) {
	tag, err := name.NewTag("localhost/" + a.name)
	a.check(err)
	a.check(tarball.WriteToFile(a.path("image.tar"), tag, image))
	a.shell("colloid image load image.tar; rm image.tar")

	a.t.Cleanup(func() {
		if a.t.Failed() {
			ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
			defer cancel()

			command := a.command(ctx, "colloid ps; colloid logs --tail 30 "+a.name)
			command.Stdout, command.Stderr = a.t.Output(), a.t.Output()
			_ = a.cluster.AtOperator(command.Run) // its errors are in the output
		}
	})

	a.check(os.CopyFS(a.path(a.name), os.DirFS("testdata/applications/"+a.name)))
	a.shell(a.inProject("RELEASE=1 colloid apply --wait"), "is synchronous")
	a.check(a.call(a.hosts.All[0], "setup"))
}

// call runs a function of client.sh, whose requests go to a host.
func (a *usedApplication) call(edge *cluster.Host, function string) error {
	ctx, cancel := context.WithTimeout(a.t.Context(), 2*waitTimeout)
	defer cancel()

	command := a.command(ctx, a.inProject(fmt.Sprintf(`set +e; site=http://%s.test edge=%s
		web() { curl -sSfL -m 120 --connect-to "::$edge:" "$@"; }
		lost() { echo "write $1 is lost"; false; }
		. ./client.sh; %s`, a.name, edge.Address, function)))

	var output strings.Builder
	command.Stdout, command.Stderr = &output, &output
	if err := a.cluster.AtOperator(command.Run); err != nil {
		return fmt.Errorf("%.40s: %w: %.1000s", function, err, &output)
	}
	return nil
}

// settle waits until the application is ready and its volume has all its replicas, and returns the host that runs it.
func (a *usedApplication) settle() (owner *cluster.Host) {
	ctx := a.t.Context()
	a.check(cluster.WaitFor(ctx, 3*waitTimeout, a.name+" to be healthy", func(context.Context) error {
		var status api.Status
		output := a.shell("colloid status -o json 2>/dev/null || true")
		if err := json.Unmarshal([]byte(output), &status); err != nil {
			return err
		}

		w := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Project == a.name })
		if w < 0 || status.Workloads[w].State != api.WorkloadOK {
			return fmt.Errorf("got %+v", status.Workloads)
		}

		group := status.Workloads[w].VolumeGroup + "-0"
		v := slices.IndexFunc(status.Volumes, func(v api.VolumeStatus) bool { return v.Name == group })
		isAway := func(c api.CellInfo) bool { return c.State != api.MemberAlive || !c.InPlacement }
		if v < 0 || status.Volumes[v].State != "ok" || slices.ContainsFunc(status.Cells, isAway) {
			return fmt.Errorf("got %+v and %+v", status.Volumes, status.Cells)
		}

		c := slices.IndexFunc(status.Cells, func(c api.CellInfo) bool { return c.ID == status.Volumes[v].Owner })
		owner = a.hosts.All[slices.IndexFunc(a.hosts.All, func(h *cluster.Host) bool { return h.Name == status.Cells[c].Hostname })]
		return nil
	}))

	return owner
}

// clientResult is what one client has seen during an event.
type clientResult struct {
	failures []error
	longest  time.Duration
}

// repeat calls a function until stop is closed.
func repeat(stop <-chan struct{}, f func() error) (r clientResult) {
	for {
		start := time.Now()
		if err := f(); err != nil {
			r.failures = append(r.failures, err)
		}
		r.longest = max(r.longest, time.Since(start))

		select {
		case <-stop:
			return r
		case <-time.After(time.Second):
		}
	}
}

// during lets an event happen to the application's host, while a visitor and a writer use another one.
func (a *usedApplication) during(event string, happen func(*cluster.Host)) {
	owner := a.settle()
	edge := a.hosts.All[(slices.Index(a.hosts.All, owner)+1)%len(a.hosts.All)]
	a.check(a.write(edge))

	var visits, writes clientResult
	var clients sync.WaitGroup
	stop := make(chan struct{})
	clients.Go(func() { visits = repeat(stop, func() error { return a.call(edge, "visit") }) })
	clients.Go(func() { writes = repeat(stop, func() error { return a.write(edge) }) })

	a.t.Cleanup(func() {
		if a.t.Failed() && len(writes.failures) > 0 {
			a.t.Logf("%s: the last write that failed: %v", event, writes.failures[len(writes.failures)-1])
		}
	})

	func() {
		defer clients.Wait()
		defer close(stop)
		happen(owner)
		a.settle()
	}()

	a.t.Logf("%s: %d failed visits, %d failed writes, longest wait %.1f s", event, len(visits.failures), len(writes.failures),
		max(visits.longest, writes.longest).Seconds())

	// A write that has reached the instance when that stops is not safe to repeat.
	if len(visits.failures) > 0 || len(writes.failures) > 1 {
		a.t.Errorf("%s: visitors saw errors: %v, writers saw %v", event, visits.failures, writes.failures)
	}

	verify := "verify"
	for _, w := range a.acknowledged {
		verify += " " + strconv.Itoa(w.number)
	}
	if err := a.call(edge, verify); err != nil {
		a.t.Errorf("%s: %v", event, err)
	}
}

func (a *usedApplication) write(edge *cluster.Host) error {
	a.attempts++
	start := time.Now()
	if err := a.call(edge, fmt.Sprint("write ", a.attempts)); err != nil {
		return err
	}

	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.acknowledged = append(a.acknowledged, acknowledgedWrite{a.attempts, start})
	return nil
}

// cutPower turns a host off until the application serves elsewhere.
func (a *usedApplication) cutPower(h *cluster.Host) {
	unsynced := time.Now().Add(-unsyncedPeriod)
	a.check(h.PowerOff())
	cut := time.Now()

	a.check(cluster.WaitFor(a.t.Context(), waitTimeout, "a write after the power cut", func(context.Context) error {
		a.mutex.Lock()
		defer a.mutex.Unlock()

		isUncertain := func(w acknowledgedWrite) bool { return w.began.After(unsynced) && !w.began.After(cut) }
		a.acknowledged = slices.DeleteFunc(a.acknowledged, isUncertain)
		if !slices.ContainsFunc(a.acknowledged, func(w acknowledgedWrite) bool { return w.began.After(cut) }) {
			return errors.New("none has succeeded")
		}
		return nil
	}))

	a.check(h.PowerOn(a.t.Context()))
}
