package runnerd_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/operator"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd"
	"colloid.net/runnerd/runnerdtest"
)

func TestPrefetchedImageStartsWithoutRegistry(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()
	spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}}, "sleep 1000")
	cold := client.Start("spread.cold", 0, c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}, Env: []string{"A=b"}}, "sleep 1000"))
	start := time.Now()
	client.Await(cold, ready)
	took := time.Since(start)

	id := client.Prepare("spread.web", 0, spec)
	if reason := client.AwaitPrepared(id, 1); reason != "" {
		t.Fatal(reason)
	}
	if client.Instance(id) != nil || strings.Contains(strings.Join(c.mounts(), " "), id.String()) {
		t.Error("something was started")
	}

	c.registry.Wrap(func(http.Handler) http.Handler { return http.NotFoundHandler() })
	asked := len(c.registry.Requests())
	start = time.Now()
	client.Start("spread.web", 0, spec)
	client.Await(id, ready)
	t.Logf("cold start took %v, prefetched start took %v", took, time.Since(start))
	if n := len(c.registry.Requests()) - asked; n > 0 {
		t.Errorf("the registry was asked %d times", n)
	}

	client.Prepare("spread.web", 0, spec) // the instance is already running
	if reason := client.AwaitPrepared(id, 2); reason != "" {
		t.Error(reason)
	}

	c.registry.Wrap(nil)
	absent := c.spec(v1.Config{}, "true")
	absent.Image = c.registry.Host + "/test/absent:1"
	absent.ImageDigest[0]++
	id = client.Prepare("spread.absent", 0, absent)

	reason := client.AwaitPrepared(id, 1)
	if !strings.HasPrefix(reason, fmt.Sprintf("pull %s@sha256:%.6x", absent.Image, absent.ImageDigest)) ||
		!strings.Contains(reason, "has no") || strings.Contains(reason, "\n") {
		t.Errorf("%q", reason)
	}

	c.replacePolicy("containers none")
	id = client.Prepare("spread.none", 0, spec)
	if i := client.Await(id, denied); !strings.Contains(i.Reason, "containers none") || client.Prepared(id) != 0 {
		t.Errorf("%v, %d answers", i, client.Prepared(id))
	}
}

func TestDeniedImageIsNotPrefetched(t *testing.T) {
	c := newContainers(t, "image_deny docker.io/*")
	client := c.connect()
	spec := c.spec(v1.Config{}, "true")
	spec.Image = "docker.io/library/busybox"
	id := client.Prepare("spread.denied", 0, spec)
	if i := client.Await(id, denied); !strings.Contains(i.Reason, "image_deny") || client.Prepared(id) != 0 {
		t.Errorf("%v", i)
	}
}

// The prefetch fails without evicting anything, and the queue continues.
func TestPrefetchOnFullDisk(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	disk := filepath.Dir(c.directory) + "/disk"
	if err := os.Mkdir(disk, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("small", disk, "tmpfs", 0, "size=256m,mode=755"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	c.directory = filepath.Join(disk, "state")
	client := c.connect()
	t.Cleanup(c.endContainers)
	here := c.spec(v1.Config{Env: []string{"A=here"}}, "true")

	id := client.Prepare("spread.here", 0, here)
	if reason := client.AwaitPrepared(id, 1); reason != "" {
		t.Fatal(reason)
	}

	var stat unix.Statfs_t
	if err := unix.Statfs(disk, &stat); err != nil {
		t.Fatal(err)
	}

	filler := filepath.Join(disk, "filler")
	if err := os.WriteFile(filler, make([]byte, int64(stat.Bavail)*stat.Bsize-4<<20), 0o600); err != nil {
		t.Fatal(err)
	}

	other := c.spec(v1.Config{Env: []string{"A=other"}}, "true")
	for n := range 2 {
		id = client.Prepare("spread.other", 0, other)
		if reason := client.AwaitPrepared(id, n+1); !strings.Contains(reason, "MiB left") || !strings.HasPrefix(reason, "pull ") {
			t.Errorf("%q", reason)
		}
	}

	id = client.Prepare("spread.here", 0, here)
	if reason := client.AwaitPrepared(id, 2); reason != "" {
		t.Error(reason)
	}
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}

	id = client.Prepare("spread.other", 0, other)
	if reason := client.AwaitPrepared(id, 3); reason != "" {
		t.Error(reason)
	}
}

// The queue is also dropped when the session closes.
func TestPrefetchQueueIsBounded(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	spec := c.spec(v1.Config{}, "true")
	held, release := make(chan struct{}, 10000), make(chan struct{})

	c.registry.Wrap(func(inner http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			held <- struct{}{}
			select {
			case <-release:
			case <-q.Context().Done():
			}
			inner.ServeHTTP(w, q)
		})
	})

	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()
	const many = 70
	ids := make([]runnerd.InstanceID, many)
	ids[0] = client.Prepare("spread.w0", 0, spec)
	<-held // the first pull has started

	for n := 1; n < many; n++ {
		ids[n] = client.Prepare(fmt.Sprintf("spread.w%d", n), 0, spec)
	}

	for n := 65; n < many; n++ {
		if reason := client.AwaitPrepared(ids[n], 1); !strings.Contains(reason, "64 prefetches") {
			t.Errorf("%d: %q", n, reason)
		}
	}

	client.Close()
	client = d.Connect()
	if id := client.Prepare("spread.w0", 0, spec); client.Prepared(id) != 0 {
		t.Error("received an answer meant for a previous session")
	}

	id := client.Prepare("spread.w69", 0, spec)
	close(release)
	for _, id := range []runnerd.InstanceID{ids[0], id} {
		if reason := client.AwaitPrepared(id, 1); reason != "" {
			t.Error(reason)
		}
	}

	for n := 1; n < many-1; n++ {
		if client.Prepared(ids[n]) != 0 {
			t.Errorf("%d was answered to another session", n)
		}
	}
}

func TestQueuedPrefetchRechecksPolicy(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	first := c.spec(v1.Config{}, "true")
	later := *first
	later.Image = c.registry.Host + "/test/later:1"
	later.ImageDigest[0]++
	held, release := make(chan struct{}, 100), make(chan struct{})

	c.registry.Wrap(func(inner http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			held <- struct{}{}
			<-release
			inner.ServeHTTP(w, q)
		})
	})

	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()
	ids := []runnerd.InstanceID{client.Prepare("spread.first", 0, first)}
	<-held // the pull has started
	ids = append(ids, client.Prepare("spread.later", 0, &later))
	client.AwaitAcknowledged(client.Send(&runnerpb.Command{})) // it is queued before the policy changes
	text, _ := os.ReadFile(c.policy)
	c.replacePolicy(string(text) + "\nimage_deny " + c.registry.Host + "/test/later\n")
	client.AwaitAcknowledged(client.Send(&runnerpb.Command{Body: &runnerpb.Command_List{List: &runnerpb.List{}}}))
	close(release)
	if reason := client.AwaitPrepared(ids[0], 1); reason != "" {
		t.Error(reason)
	}

	if reason := client.AwaitPrepared(ids[1], 1); !strings.Contains(reason, "image_deny") {
		t.Errorf("%q", reason)
	}

	for _, line := range c.registry.Requests() {
		if strings.Contains(line, "/test/later/") {
			t.Errorf("it asked %s", line)
		}
	}
}

// An explicit rm still removes it.
func TestPruneKeepsPrefetchedImage(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	c.images = []string{runnerdtest.Static(t)}
	supervisor := c.open()
	h := &operatorHost{host: c.host, socket: filepath.Join(filepath.Dir(c.policy), operator.SocketName)}
	if err := supervisor.ServeOperators(h.socket); err != nil {
		t.Fatal(err)
	}

	client := runnerdtest.Attach(t, supervisor)
	spec := c.spec(v1.Config{}, "true")
	id := client.Prepare("spread.web", 0, spec)
	if reason := client.AwaitPrepared(id, 1); reason != "" {
		t.Fatal(reason)
	}
	if replies, err := h.do(operator.OperationPrune, "", nil); err != nil || len(images(replies)) != 0 {
		t.Errorf("%+v, %v", images(replies), err)
	}
	if _, err := h.do(operator.OperationRemove, spec.Image, nil); err != nil {
		t.Error(err)
	}

	if reason := client.AwaitPrepared(id, 2); !strings.Contains(reason, "removed here by an operator") {
		t.Errorf("meshd received %q", reason)
	}
	if replies, err := h.do(operator.OperationList, "", nil); err != nil || len(images(replies)) != 0 {
		t.Errorf("%+v, %v", images(replies), err)
	}
}

func TestWithdrawnPrefetchUnblocksQueue(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	spec := c.spec(v1.Config{}, "true")
	wrong := *spec
	wrong.Image = c.registry.Host + "/test/wrong:1"
	wrong.ImageDigest[0]++
	held := make(chan struct{}, 100)

	c.registry.Wrap(func(inner http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if strings.Contains(q.URL.Path, "/test/wrong/") {
				held <- struct{}{}
				<-q.Context().Done() // never respond
				return
			}
			inner.ServeHTTP(w, q)
		})
	})

	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()
	id := client.Prepare("spread.web", 0, &wrong)
	<-held
	right := client.Prepare("spread.web", 0, spec)
	client.Withdraw(id)
	if reason := client.AwaitPrepared(right, 1); reason != "" {
		t.Error(reason)
	}

	if client.Prepared(id) != 0 {
		t.Error("a withdrawn prefetch got a reply")
	}
}

func TestUpdateDoesNotWaitForAnotherWorkloadsImage(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	spec := c.spec(v1.Config{}, "true")
	stalled := *spec
	stalled.Image = c.registry.Host + "/test/stalled:1"
	stalled.ImageDigest[0]++
	held := make(chan struct{}, 100)

	c.registry.Wrap(func(inner http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if strings.Contains(q.URL.Path, "/test/stalled/") {
				held <- struct{}{}
				<-q.Context().Done()
				return
			}
			inner.ServeHTTP(w, q)
		})
	})

	d := c.daemon(0)
	d.Run(t)
	client := d.Connect()
	standby := client.Prepare("spread.standby", 0, &stalled)
	<-held
	starting := client.Start("spread.starting", 0, &stalled)

	id := client.Prepare("spread.web", 0, spec) // at first only for a failover
	m := runnerdtest.StartOf(t, "spread.web", 0, spec)
	m.PrepareOnly, m.StartsSoon = true, true
	client.Send(&runnerpb.Command{Body: &runnerpb.Command_Start{Start: m}})

	if reason := client.AwaitPrepared(id, 1); reason != "" || client.Prepared(standby) > 0 {
		t.Errorf("the update has waited for the stalled pull, or failed: %q", reason)
	}

	client.Stop(starting, 0)
	client.AwaitGone(starting)
}

// This holds for queued prefetches too. Running instances are unaffected.
func TestWithdrawnPrefetchIsPruned(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	c.images = []string{runnerdtest.Static(t)}
	supervisor := c.open()
	h := &operatorHost{host: c.host, socket: filepath.Join(filepath.Dir(c.policy), operator.SocketName)}
	if err := supervisor.ServeOperators(h.socket); err != nil {
		t.Fatal(err)
	}

	client := runnerdtest.Attach(t, supervisor)
	spec := c.spec(v1.Config{Entrypoint: []string{"sh", "-c"}}, "sleep 1000")
	id := client.Prepare("spread.web", 0, spec)
	if reason := client.AwaitPrepared(id, 1); reason != "" {
		t.Fatal(reason)
	}

	runs := client.Start("spread.runs", 0, spec)
	client.Await(runs, ready)
	client.Withdraw(id)
	client.Withdraw(runs)
	client.Prepare("spread.other", 0, spec) // commands are ordered, so this reply covers the earlier ones
	client.AwaitPrepared(client.Prepare("spread.other", 0, spec), 1)
	if client.Instance(runs).GetState() != ready {
		t.Error("an instance was stopped")
	}

	client.Withdraw(client.Prepare("spread.other", 0, spec))
	client.Stop(runs, 0)
	client.AwaitGone(runs)
	if replies, err := h.do(operator.OperationPrune, "", nil); err != nil || len(images(replies)) != 1 {
		t.Errorf("pruned: %+v, %v", images(replies), err)
	}
}

// Starting and stopping the instance also cancels its prefetch.
func TestWithdrawCancelsActivePrefetch(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	spec := c.spec(v1.Config{}, "true")
	held, gone := make(chan struct{}, 100), make(chan struct{}, 100)

	c.registry.Wrap(func(http.Handler) http.Handler {
		return http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
			held <- struct{}{}
			<-q.Context().Done()
			gone <- struct{}{}
		})
	})

	client := c.connect()
	for _, starts := range []bool{false, true} {
		id := client.Prepare("spread.web", 0, spec)
		<-held
		if starts {
			client.Start("spread.web", 0, spec)
			client.Await(id, runnerpb.InstanceState_INSTANCE_STARTING)
			client.Stop(id, 0)
			client.AwaitGone(id)
		} else {
			client.Withdraw(id)
		}

		select {
		case <-gone:
		case <-time.After(10 * time.Second):
			t.Fatalf("it is still being fetched (started: %v)", starts)
		}
	}

	c.registry.Wrap(nil)
	if reason := client.AwaitPrepared(client.Prepare("spread.next", 0, spec), 1); reason != "" {
		t.Error(reason)
	}
}

func TestFrozenDiskDoesNotKeepApplyFromResolvingImages(t *testing.T) {
	testenv.Full(t)
	c := newContainers(t, "allow_unlimited true")
	testenv.MountDisk(t, c.directory)
	spec := c.spec(v1.Config{}, "true")
	c.images = []string{runnerdtest.Static(t)}
	h := &operatorHost{host: c.host, socket: filepath.Join(filepath.Dir(c.policy), operator.SocketName)}
	if err := c.open().ServeOperators(h.socket); err != nil {
		t.Fatal(err)
	}

	thaw := testenv.Freeze(t, c.directory)
	defer thaw()

	for _, reference := range []string{spec.Image, fmt.Sprintf("%s@sha256:%x", spec.Image, spec.ImageDigest)} {
		if _, err := h.do(operator.OperationResolve, reference, nil); err != nil {
			t.Errorf("%s: %v", reference, err)
		}
	}
}
