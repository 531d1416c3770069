package e2e

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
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
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// testedProject is a Compose project in testdata/applications.
type testedProject struct {
	name   string
	images projectImages
	// services are updated one by one, through $RELEASE_service. A project with one service uses $RELEASE instead.
	services []string
	// isUnchecked is set if its database has no health check, so that writes may fail while that starts.
	isUnchecked bool
	// isApart keeps the service db away from the service web.
	isApart bool
}

// isStack reports whether the project has a database server, which acknowledges a write only after fsync.
func (p testedProject) isStack() bool { return len(p.images) > 1 }

type projectImages map[string]func(testing.TB) v1.Image

func testedProjects() []testedProject {
	blog := projectImages{"nginx": debimage.OfficialNginx, "wordpress": debimage.OfficialWordPressFPM, "mariadb": debimage.OfficialMariaDB}
	forge := projectImages{"gitea": debimage.Gitea, "postgres": debimage.PostgreSQL}
	orders := projectImages{"orders": ordersImage, "redis": debimage.Redis, "postgres": debimage.PostgreSQL}

	return []testedProject{
		{name: "mosquitto", images: projectImages{"mosquitto": debimage.Mosquitto}},
		{name: "syncthing", images: projectImages{"syncthing": debimage.Syncthing}},
		{name: "radicale", images: projectImages{"radicale": debimage.Radicale}},
		{name: "gitea", images: projectImages{"gitea": debimage.Gitea}},
		{name: "node-red", images: projectImages{"node-red": debimage.NodeRED}},
		{name: "blog", images: blog, services: []string{"web", "wordpress", "db"}, isUnchecked: true},
		{name: "forge", images: forge, services: []string{"server", "db"}},
		{name: "orders", images: orders, services: []string{"web", "worker", "redis", "db"}},
		{name: "orders-apart", images: orders, isApart: true},
	}
}

func ordersImage(t testing.TB) v1.Image {
	directory := t.TempDir()
	if err := testenv.Build(directory, "colloid.net/test/e2e/orders"); err != nil {
		t.Fatal(err)
	}

	binary, err := os.ReadFile(directory + "/orders")
	if err != nil {
		t.Fatal(err)
	}

	layer := imagetest.TarWith(t, map[string]string{"orders": string(binary)}, tar.Header{Name: "orders", Mode: 0o755})
	return debimage.Image(t, v1.Config{Entrypoint: []string{"/orders"}}, layer)
}

// TestApplicationsUnderFaults uses projects of testdata/applications on three provisioned hosts while they are updated,
// drained, rebooted and lose power. A project's client.sh defines these shell functions:
//
//	setup        prepares the new application
//	visit        makes a request that is safe to repeat
//	write N      stores something
//	verify N...  checks that those writes are there, and in a stack that no write is there twice
func TestApplicationsUnderFaults(t *testing.T) {
	testenv.Suite(t, "test-apps")
	needProvisioning(t)
	f := startHosts(t, 3)
	f.shell("colloid init root@host1 --packages v1")
	f.shell("colloid cells add root@host2 root@host3 --accept open-ports")

	for _, project := range testedProjects() {
		var isInterrupted bool
		t.Run(project.name, func(t *testing.T) {
			laptop := *f.laptop
			laptop.t = t
			a := &usedApplication{hostsFixture: hostsFixture{&laptop, f.hosts}, testedProject: project}
			a.install()

			isInterrupted = true
			a.playEvents()
			t.Log(a.shell("colloid events " + a.name + " | grep -E 'is down|outage' || true"))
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
	testedProject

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

const powerCut = "power cut"

func (a *usedApplication) playEvents() {
	if a.isApart {
		for _, h := range a.hosts.All {
			a.settle()
			a.during(powerCut, h, a.cutPower)
		}
		return
	}

	update := func(variable string) func(*cluster.Host) {
		return func(*cluster.Host) { a.shell(a.inProject("echo " + variable + "=2 >>.env; colloid up --wait")) }
	}
	if len(a.services) == 0 {
		a.during("update", a.settle(), update("RELEASE"))
	}
	for _, service := range a.services {
		a.during("update of "+service, a.settle(), update("RELEASE_"+service))
	}

	a.during("drain", a.settle(), func(h *cluster.Host) { a.shell("colloid cells drain " + h.Name + "; colloid cells uncordon " + h.Name) })
	a.during("reboot", a.settle(), func(h *cluster.Host) { a.check(h.Reboot(a.t.Context())) })
	a.during(powerCut, a.settle(), a.cutPower)
}

func (a *usedApplication) install() {
	for repository, image := range a.images {
		tag, err := name.NewTag("localhost/" + repository)
		a.check(err)
		a.check(tarball.WriteToFile(a.path("image.tar"), tag, image(a.t)))
		a.shell("colloid images load image.tar; rm image.tar")
	}

	a.t.Cleanup(func() {
		if a.t.Failed() {
			ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
			defer cancel()

			command := a.command(ctx, "colloid ps; colloid logs --tail 30 "+a.name)
			command.Stdout, command.Stderr = a.t.Output(), a.t.Output()
			_ = a.cluster.AtOperator(command.Run) // its errors are in the output
		}
	})

	a.check(os.CopyFS(a.path(a.name), os.DirFS("testdata/applications/"+strings.TrimSuffix(a.name, "-apart"))))
	if a.isApart {
		a.shell(a.inProject("echo 'services: {db: {x-colloid: {avoid: web}}}' >compose.override.yaml"))
	}

	a.shell(a.inProject("colloid up --wait"), "is synchronous")
	a.check(a.call(a.hosts.All[0], "setup"))
}

// call runs a function of client.sh, whose requests go to a host.
func (a *usedApplication) call(edge *cluster.Host, function string) error {
	ctx, cancel := context.WithTimeout(a.t.Context(), 2*waitTimeout)
	defer cancel()

	command := a.command(ctx, a.inProject(fmt.Sprintf(`set +e; site=http://%s.test edge=%s
		web() { curl -sSfL -m 120 --connect-to "::$edge:" "$@"; }
		lost() { echo "write $1 is lost"; false; }
		distinct() { ! sort "$1" | uniq -d | sed 's/$/ was stored twice/' | grep '[0-9]'; }
		. ./client.sh; %s`, a.name, edge.Address, function)))

	var output strings.Builder
	command.Stdout, command.Stderr = &output, &output
	if err := a.cluster.AtOperator(command.Run); err != nil {
		return fmt.Errorf("%.40s: %w: %.1000s", function, err, &output)
	}
	return nil
}

// settle waits until the application is ready and its volumes have all their replicas. It returns the host of its
// first service with a volume, which is the database.
func (a *usedApplication) settle() (owner *cluster.Host) {
	ctx := a.t.Context()
	a.check(cluster.WaitFor(ctx, 3*waitTimeout, a.name+" to be healthy", func(context.Context) error {
		var status api.Status
		output := a.shell("colloid status -o json 2>/dev/null || true")
		if err := json.Unmarshal([]byte(output), &status); err != nil {
			return err
		}

		w := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Project == a.name && w.VolumeGroup != "" })
		isUnready := func(w api.WorkloadStatus) bool { return w.State != api.WorkloadOK }
		if w < 0 || slices.ContainsFunc(status.Workloads, isUnready) {
			return fmt.Errorf("got %+v", status.Workloads)
		}

		group := status.Workloads[w].VolumeGroup + "-0"
		v := slices.IndexFunc(status.Volumes, func(v api.VolumeStatus) bool { return v.Name == group })
		isAway := func(c api.CellInfo) bool { return c.State != api.MemberAlive || !c.InPlacement }
		isDegraded := func(v api.VolumeStatus) bool { return v.State != api.VolumeOK && len(v.Workloads) > 0 }
		if v < 0 || slices.ContainsFunc(status.Volumes, isDegraded) || slices.ContainsFunc(status.Cells, isAway) {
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
	calls    int
	failures []error
	longest  time.Duration
}

func (r *clientResult) add(start time.Time, err error) {
	r.calls++
	r.longest = max(r.longest, time.Since(start))
	if err != nil {
		r.failures = append(r.failures, fmt.Errorf("from %s for %.1f s: %w", start.Format("15:04:05.0"), time.Since(start).Seconds(), err))
	}
}

func (r *clientResult) String() string {
	return fmt.Sprintf("%d of %d failed, longest wait %.1f s", len(r.failures), r.calls, r.longest.Seconds())
}

const requestInterval = 200 * time.Millisecond

// repeat calls a function until stop is closed.
func repeat(stop <-chan struct{}, pause time.Duration, f func() error) (r clientResult) {
	for {
		start := time.Now()
		r.add(start, f())

		select {
		case <-stop:
			return r
		case <-time.After(pause):
		}
	}
}

// overlap starts a function every 200 ms until stop is closed, even while earlier calls wait, so that it misses no outage.
func overlap(stop <-chan struct{}, f func() error) (r clientResult) {
	var mutex sync.Mutex
	var calls sync.WaitGroup

	for ticks := time.Tick(requestInterval); ; {
		calls.Go(func() {
			start := time.Now()
			err := f()

			mutex.Lock()
			defer mutex.Unlock()
			r.add(start, err)
		})

		select {
		case <-stop:
			calls.Wait()
			return r
		case <-ticks:
		}
	}
}

// during lets an event happen to a host, while visitors and a writer use another one.
func (a *usedApplication) during(event string, host *cluster.Host, happen func(*cluster.Host)) {
	edge := a.hosts.All[(slices.Index(a.hosts.All, host)+1)%len(a.hosts.All)]
	a.check(a.write(edge))

	pause := time.Second
	if a.isStack() {
		pause = requestInterval
	}

	var visits, writes clientResult
	var clients sync.WaitGroup
	stop := make(chan struct{})
	clients.Go(func() { visits = overlap(stop, func() error { return a.call(edge, "visit") }) })
	clients.Go(func() { writes = repeat(stop, pause, func() error { return a.write(edge) }) })

	a.t.Cleanup(func() {
		if len(writes.failures) > 0 {
			a.t.Logf("%s: the last write that failed: %v", event, writes.failures[len(writes.failures)-1])
		}
	})

	func() {
		defer clients.Wait()
		defer close(stop)
		happen(host)
		a.settle()
	}()

	a.t.Logf("%s on %s: visits: %v; writes: %v", event, host.Name, &visits, &writes)
	if len(visits.failures) > 0 || len(writes.failures) > a.failedWritesMax(event) {
		a.t.Errorf("%s: visitors saw errors: %v, writers saw %v", event, visits.failures, writes.failures)
	}
	a.checkPlacement(event)

	verify := "verify"
	for _, w := range a.acknowledged {
		verify += " " + strconv.Itoa(w.number)
	}
	if err := a.call(edge, verify); err != nil {
		a.t.Errorf("%s: %v", event, err)
	}
}

// failedWritesMax returns how many writes an event may fail.
func (a *usedApplication) failedWritesMax(event string) int {
	switch {
	case a.isUnchecked:
		return math.MaxInt
	case a.isStack() && event != powerCut:
		return 0 // the writes of a stack are single short requests, for which a planned stop waits
	}

	return 1 // a write that has reached the instance when that stops is not safe to repeat
}

// checkPlacement checks that the services share a host, unless they were told not to.
func (a *usedApplication) checkPlacement(event string) {
	var status api.Status
	a.check(json.Unmarshal([]byte(a.shell("colloid status -o json 2>/dev/null || true")), &status))

	cells := map[string][]string{}
	for _, w := range status.Workloads {
		for _, i := range w.Instances {
			if w.Project == a.name && i.Placed {
				cells[i.Cell] = append(cells[i.Cell], w.Key)
			}
		}
	}

	if isApart := len(cells) > 1; isApart != a.isApart {
		a.t.Errorf("%s: the services run on %v\n%s", event, cells, a.shell("colloid events "+a.name+" | tail -n 60"))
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

		isUncertain := func(w acknowledgedWrite) bool { return !a.isStack() && w.began.After(unsynced) && !w.began.After(cut) }
		a.acknowledged = slices.DeleteFunc(a.acknowledged, isUncertain)
		if !slices.ContainsFunc(a.acknowledged, func(w acknowledgedWrite) bool { return w.began.After(cut) }) {
			return errors.New("none has succeeded")
		}
		return nil
	}))

	a.check(h.PowerOn(a.t.Context()))
}
