package daemon

import (
	"bytes"
	"context"
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/daemon/apiserver"
	"colloid.net/meshd/daemon/reactor"
	"colloid.net/meshd/mesh/seal"
)

// running is an in-process daemon with a real socket and state directory.
type running struct {
	t       testing.TB
	options Options
	daemon  *Daemon
	cancel  context.CancelFunc
	done    chan error
}

// startDaemon starts a daemon on a free loopback port.
func startDaemon(t testing.TB, driver string) *running {
	t.Helper()
	return launchWith(t, driver, reactor.Options{
		QueueEntries: 256, ReceiveBuffers: 128, SendQueue: 64, ReceiveBuffer: 1 << 20,
	})
}

// launchWith is like startDaemon with custom reactor sizes.
func launchWith(t testing.TB, driver string, sizes reactor.Options) *running {
	t.Helper()
	address := testenv.UnusedAddress(t)
	directory := t.TempDir()

	r := &running{t: t, options: Options{
		Directory: filepath.Join(directory, "state"), Socket: filepath.Join(directory, "s", "colloid.sock"),
		Bind: address, Driver: driver, Software: "test", JoinToken: &seal.Key{1}, LauncherFD: -1, Quiet: true,
		Reactor: sizes,
	}}

	r.start()
	t.Cleanup(r.stop)
	return r
}

func (r *running) start() {
	r.t.Helper()
	d, err := Open(r.options)
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	r.daemon, r.cancel, r.done = d, cancel, make(chan error, 1)
	go func() { r.done <- d.Run(ctx) }()
}

func (r *running) stop() {
	if r.daemon == nil {
		return
	}
	r.cancel()
	if err := <-r.done; err != nil {
		r.t.Errorf("run: %v", err)
	}
	r.daemon = nil
}

func (r *running) join(seed *running) {
	r.t.Helper()
	client, err := api.Dial(r.options.Socket)
	if err != nil {
		r.t.Fatal(err)
	}
	defer client.Close()

	if _, err := client.Do(api.CodeConnect, append([]byte{0}, seed.options.Bind.String()...)); err != nil {
		r.t.Fatal(err)
	}
}

func (r *running) inspect(f func(c *cell.Cell)) {
	r.t.Helper()
	if !r.daemon.Inspect(f) {
		r.t.Fatal("the daemon has stopped")
	}
}

// allSee holds once each cell knows n live cells and has synced with them, before which it refuses writes and streams.
func allSee(cells []*running, n int) func() bool {
	return func() bool {
		for _, r := range cells {
			ready := false
			r.inspect(func(c *cell.Cell) { ready = c.AliveCount() == n && c.Phase() != cell.Booting })
			if !ready {
				return false
			}
		}
		return true
	}
}

// With real sockets and files on both drivers, cells join, a write replicates, and a restarted daemon rejoins with its
// state (BOOT-1, BOOT-2).
// Covers: BOOT-1, BOOT-2, F4.
func TestCellsOfOneProcess(t *testing.T) {
	for _, driver := range []string{reactor.DriverAuto, reactor.DriverEpoll} {
		t.Run(driver, func(t *testing.T) {
			cells := []*running{startDaemon(t, driver), startDaemon(t, driver), startDaemon(t, driver)}
			cells[1].join(cells[0])
			cells[2].join(cells[1])
			testenv.Eventually(t, "three cells see each other", allSee(cells, 3))
			writeEverywhere(t, cells, "spread.first")

			var id uint64
			cells[1].inspect(func(c *cell.Cell) { id = c.ClusterID() })
			cells[1].stop()
			cells[1].start()
			testenv.Eventually(t, "the restarted cell is back", allSee(cells, 3))

			cells[1].inspect(func(c *cell.Cell) {
				if c.ClusterID() != id {
					t.Errorf("cluster %x before, %x after", id, c.ClusterID())
				}
				if _, found := c.Store().Get([]byte("spread.first")); !found {
					t.Error("the restarted cell lost its state")
				}
			})

			writeEverywhere(t, cells, "spread.second")
		})
	}
}

func writeEverywhere(t *testing.T, cells []*running, key string) {
	t.Helper()
	value, err := workload.Encode(&workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/true"})
	if err != nil {
		t.Fatal(err)
	}

	client, err := api.Dial(cells[1].options.Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	write := api.WriteRequest{Expect: api.ExpectAbsent, Key: key, Value: value}
	if _, err := client.Do(api.CodeSet, write.Append(nil)); err != nil {
		t.Fatal(err)
	}

	testenv.Eventually(t, key+" is everywhere", func() bool {
		all := true
		for _, r := range cells {
			r.inspect(func(c *cell.Cell) {
				register, found := c.Store().Get([]byte(key))
				if !found {
					all = false
					return
				}
				got, _ := register.Live()
				all = all && bytes.Equal(got, value)
			})
		}

		return all
	})
}

// A daemon joins its configured seed, even if the seed starts later.
// Covers: F4.
func TestSeedsAreTriedUntilOneAnswers(t *testing.T) {
	testenv.Full(t)
	seed, joiner := startDaemon(t, ""), startDaemon(t, "")
	joiner.stop()
	seed.stop()
	target, err := apiserver.ParseTarget(seed.options.Bind.String())
	if err != nil {
		t.Fatal(err)
	}

	joiner.options.Join = []apiserver.Target{target}
	joiner.start()
	time.Sleep(300 * time.Millisecond)
	seed.start()
	testenv.Eventually(t, "two cells", allSee([]*running{seed, joiner}, 2))
}

// Stopping during startup succeeds and unlocks the directory.
func TestStopDuringStartup(t *testing.T) {
	r := startDaemon(t, "")
	for range 20 {
		r.stop() // fails the test on an error
		r.start()
	}

	r.stop()
	d, err := Open(r.options)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := d.Run(ctx); err != nil {
		t.Errorf("stopped before it ran: %v", err)
	}
}

// Only one daemon may use a directory, and the error names the holder.
func TestDirectoryIsLocked(t *testing.T) {
	r := startDaemon(t, "")
	options := r.options
	options.Bind = netip.AddrPortFrom(options.Bind.Addr(), options.Bind.Port()+1)
	if d, err := Open(options); err == nil {
		d.close()
		t.Fatal("two daemons share a directory")
	}
	testenv.Eventually(t, "the first one lives on", allSee([]*running{r}, 1))
}

func TestStatusNamesDriverAndDirectory(t *testing.T) {
	r := startDaemon(t, reactor.DriverEpoll)
	client, err := api.Dial(r.options.Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	raw, err := client.Do(api.CodeStatus, []byte{0})
	if err != nil {
		t.Fatal(err)
	}

	var status api.Status
	if err := json.Unmarshal(raw, &status); err != nil {
		t.Fatal(err)
	}
	if status.Cell.Driver != "epoll" || status.Cell.StateDirectory != r.options.Directory ||
		status.Cell.Address != r.options.Bind.String() || status.Cell.State != "active" {
		t.Errorf("%+v", status.Cell)
	}
	if entries, err := os.ReadDir(r.options.Directory); err != nil || len(entries) == 0 {
		t.Errorf("state directory: %v %v", entries, err)
	}
}

// Covers: F59.
func TestLoadOfThisHost(t *testing.T) {
	before := readCPUTime()
	for end := time.Now().Add(60 * time.Millisecond); time.Now().Before(end); {
	}

	now := readCPUTime()
	if now.total <= before.total || now.since(before) <= 0 || now.since(before) > 10000 {
		t.Errorf("processor: %+v, %+v: %d", before, now, now.since(before))
	}
	if m := memoryInUse(); m <= 0 || m >= 10000 {
		t.Errorf("memory: %d", m)
	}
	if d := diskInUse(t.TempDir()); d < 0 || d > 10000 {
		t.Errorf("disk: %d", d)
	}
}

// A running daemon recreates its deleted state directory and API socket, reports both in status, and loses no writes.
// Covers: F135, F157.
func TestEverythingIsDeletedUnderARunningDaemon(t *testing.T) {
	testenv.Full(t)
	r := startDaemon(t, reactor.DriverAuto)
	set := func(key string) {
		t.Helper()
		spec := workload.Spec{Runtime: workload.RuntimeProcess, Image: "/bin/true", Replicas: 1}
		encoded, err := workload.Encode(&spec)
		if err != nil {
			t.Fatal(err)
		}

		request := api.WriteRequest{Key: key, Value: encoded}
		response := r.daemon.Command(cell.Request{Code: api.CodeSet, Payload: request.Append(nil)})
		if response.Status != api.OK {
			t.Fatalf("%s: %+v", key, response)
		}
	}

	testenv.Eventually(t, "active", func() bool {
		phase := cell.Booting
		r.inspect(func(c *cell.Cell) { phase = c.Phase() })
		return phase == cell.Active
	})

	var id string
	r.inspect(func(c *cell.Cell) { id = c.Self().String() })
	set("spread.before")
	if err := os.RemoveAll(r.options.Directory); err != nil {
		t.Log(err) // the daemon is recreating files concurrently
	}
	if err := os.RemoveAll(filepath.Dir(r.options.Socket)); err != nil {
		t.Fatal(err)
	}

	testenv.Eventually(t, "both alarms over the socket", func() bool {
		client, err := api.Dial(r.options.Socket)
		if err != nil {
			return false
		}
		defer client.Close()

		raw, err := client.Do(api.CodeStatus, []byte{0})
		if err != nil {
			return false
		}

		var status api.Status
		if err := json.Unmarshal(raw, &status); err != nil {
			t.Fatal(err)
		}

		found := 0
		for _, alarm := range status.Alarms {
			if alarm.Severity == "critical" && (strings.Contains(alarm.Text, "restored") || strings.Contains(alarm.Text, "recreated")) {
				found++
			}
		}

		return found == 2 && status.NeedsHuman
	})

	set("spread.after")
	r.stop()
	r.start()

	r.inspect(func(c *cell.Cell) {
		if c.Self().String() != id {
			t.Errorf("%s has become %v", id, c.Self())
		}
		for _, key := range []string{"spread.before", "spread.after"} {
			if _, found := c.Store().Get([]byte(key)); !found {
				t.Errorf("%s is lost", key)
			}
		}
	})
}
