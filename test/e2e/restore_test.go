package e2e

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
)

// shopFixture runs two counters in a project, one on each kind of volume.
type shopFixture struct{ *backupFixture }

// file returns the definition of a project. A copy has ports of its own. The volumes are named as Compose names them.
func (f shopFixture) file(project, settings string) string {
	const service = "stateful %[1]s-%[2]s { process %[3]s; port %[4]d; project %[1]s; replication %[5]s; " +
		"volume %[1]s-%[2]s-data /data; update min_ready=1s; %[6]s }\n"
	ports := f.ports(project)
	text := fmt.Sprintf(service, project, "db", f.Program("hello"), ports[0], "sync", settings) +
		fmt.Sprintf(service, project, "files", f.Program("hello"), ports[1], "snapshot", "failover_after 5s; "+settings)

	path := filepath.Join(f.t.TempDir(), "shop.colloid")
	f.must(os.WriteFile(path, []byte(text), 0o600))
	return path
}

func (f shopFixture) ports(project string) [2]int {
	if project == "shop" {
		return [2]int{f.port, f.port + 1}
	}
	return [2]int{f.port + 2, f.port + 3}
}

// colloid runs a command on the first cell that is up, and checks its exit status and its output.
func (f shopFixture) colloid(exit int, pattern string, arguments ...string) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 5*time.Minute)
	defer cancel()

	began := time.Now()
	command := f.Running()[0].CLI(ctx, arguments...)
	output, err := command.CombinedOutput()
	f.t.Logf("colloid %s (%v)\n%s", strings.Join(arguments, " "), time.Since(began).Round(time.Millisecond), output)
	if command.ProcessState.ExitCode() != exit || !regexp.MustCompile("(?s)"+pattern).Match(output) {
		f.t.Fatalf("%v, want exit status %d and %q", err, exit, pattern)
	}
}

func (f shopFixture) apply(exit int, pattern, project, settings string, flags ...string) {
	f.t.Helper()
	f.colloid(exit, pattern, append([]string{"apply", "--wait", allowTemporary, "-f", f.file(project, settings)}, flags...)...)
}

// ask returns a counter, or -1 if no cell answers.
func (f shopFixture) ask(method string, port int) int {
	for _, cell := range f.Running() {
		if count, err := cell.Count(f.t.Context(), method, port); err == nil {
			return count
		}
	}
	return -1
}

func (f shopFixture) expect(method, project string, want int) {
	f.t.Helper()
	for _, port := range f.ports(project) {
		if got := f.ask(method, port); got != want {
			f.t.Fatalf("the counter of %s on port %d is %d, want %d", project, port, got, want)
		}
	}
}

// interrupt kills a command once it has printed a text.
func (f shopFixture) interrupt(text string, arguments ...string) {
	f.t.Helper()
	command := f.Running()[0].CLI(f.t.Context(), arguments...)
	output, err := command.StderrPipe()
	f.must(err, command.Start())

	var seen []byte
	for piece := make([]byte, 1); err == nil && !strings.Contains(string(seen), text); seen = append(seen, piece...) {
		_, err = output.Read(piece)
	}

	_ = command.Process.Kill()
	_ = command.Wait() // it was killed
	if err != nil {
		f.t.Fatalf("the command has ended with:\n%s", seen)
	}
}

// frameFilter selects frames that a command sends to its cell.
type frameFilter func(code api.Code, payload []byte) bool

func isRequest(operations ...volumepb.Operation) frameFilter {
	return func(code api.Code, payload []byte) bool {
		if code != api.CodeStreamData {
			return false
		}

		const handleSize = 4
		q := new(volumepb.Request)
		err := volumepb.NewConn(bytes.NewBuffer(payload[handleSize:])).Receive(q)
		return err == nil && slices.Contains(operations, q.Operation)
	}
}

// isStep selects the nth frame that changes a workload or a volume.
func isStep(n int) frameFilter {
	changesVolume := isRequest(volumepb.Operation_OPERATION_SNAPSHOT, volumepb.Operation_OPERATION_RESTORE)
	var count atomic.Int64
	return func(code api.Code, payload []byte) bool {
		return (code == api.CodeSignedWrite || changesVolume(code, payload)) && count.Add(1) == int64(n)
	}
}

// killAfter kills a command as soon as it has sent a certain frame. It reports false if the command has succeeded without one.
func (f shopFixture) killAfter(isLast frameFilter, arguments ...string) bool {
	f.t.Helper()
	path := filepath.Join(f.Directory, "proxy.sock")
	listener, err := net.Listen("unix", path)
	f.must(err)
	defer listener.Close()

	ctx, kill := context.WithCancel(f.t.Context())
	defer kill()

	cell := f.Running()[0]
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go forwardUntil(ctx, client, cell.Socket(), isLast, kill)
		}
	}()

	output, err := cell.CLI(ctx, append([]string{"--socket", path}, arguments...)...).CombinedOutput()
	f.t.Logf("colloid %s: %v\n%s", strings.Join(arguments, " "), err, output)
	if ctx.Err() == nil {
		f.must(err)
	}
	return ctx.Err() != nil
}

func forwardUntil(ctx context.Context, client net.Conn, socket string, isLast frameFilter, kill func()) {
	defer client.Close()
	cell, err := net.Dial("unix", socket)
	if err != nil {
		return
	}
	defer cell.Close()

	go func() {
		_, _ = io.Copy(client, cell)
		client.Close()
	}()

	for {
		code, payload, err := api.ReadFrame(client, api.RequestMax, nil)
		if err != nil || ctx.Err() != nil {
			return
		}

		if isLast(api.Code(code), payload) {
			kill()
		}
		if api.WriteFrame(cell, code, payload) != nil {
			return
		}
	}
}

// expectOneSnapshotPermitted has a cell without a signature try to restore each snapshot of a held volume, of which only one
// may succeed. It returns an open stream, and the request for that one.
func (f shopFixture) expectOneSnapshotPermitted(volume string) (kept *volumepb.Conn, named *volumepb.Request) {
	f.t.Helper()
	owner, err := cluster.WaitVolume(f.t.Context(), f.Running(), volume, "ok")
	f.must(err)
	id, err := strconv.ParseUint(f.id(owner), 16, 64)
	f.must(err)

	open := func() *volumepb.Conn {
		name := api.VolumeStreamOwn + volume
		stream, err := api.SocketDialer(f.Cells[1].Socket()).OpenStream(api.StreamOpen{Kind: api.StreamVolume, Cell: id, Name: name})
		f.must(err)
		f.t.Cleanup(func() { stream.Close() })
		return volumepb.NewConn(stream)
	}

	history, err := open().Call(&volumepb.Request{Operation: volumepb.Operation_OPERATION_HISTORY, Group: volume, Synchronous: true}, nil)
	f.must(err)

	var accepted []*volumepb.Request
	f.wait("the hold to reach the owner", func(context.Context) (err error) {
		for _, s := range history.Snapshots {
			q := &volumepb.Request{Operation: volumepb.Operation_OPERATION_RESTORE, Group: volume, Synchronous: true, Snapshot: s.Id, NoUndo: true}
			if _, err = open().Call(q, nil); err == nil {
				accepted = append(accepted, q)
			}
		}
		if len(accepted) > 0 {
			return nil
		}
		return err
	})

	if len(accepted) != 1 {
		f.t.Fatalf("a member has restored %d of %d snapshots, want only the one that the hold names", len(accepted), len(history.Snapshots))
	}
	return open(), accepted[0]
}

// expectNoMixture fails if, until stop is called, one service answers with restored data and the other then with later data.
func (f shopFixture) expectNoMixture(restored int) (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for hasSwitched := false; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			for _, port := range f.ports("shop") {
				count := f.ask(http.MethodGet, port)
				if count > restored && hasSwitched {
					f.t.Errorf("port %d serves the later data after the other has switched", port)
					return
				}
				hasSwitched = hasSwitched || count == restored
			}
		}
	}()

	return func() {
		cancel()
		<-done
	}
}

func TestProjectGoesBackWithItsData(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := shopFixture{startBackups(t, 3, syncHelpers...)}
	f.apply(0, "release 1", "shop", "")
	f.expect(http.MethodPost, "shop", 1)
	f.apply(0, "release 2", "shop", "env RELEASE 2")
	f.expect(http.MethodPost, "shop", 2)
	f.apply(3, "run `colloid rollback shop 2 --with-data`[.]\n  That discards the later writes[^\n]*\n$", "shop", "args -unknown")
	f.awaitStatus("an alarm that names the release to return to", func(status *api.Status) bool {
		return slices.ContainsFunc(status.Alarms, func(a api.Alarm) bool { return strings.Contains(a.Hint, "`colloid rollback shop 2`") })
	})

	f.colloid(0, "returns to release 2.*Later writes.*To undo this, run `colloid rollback shop 3", "rollback", "shop", "--with-data", "--yes", "--wait")
	f.expect(http.MethodPost, "shop", 3)
	f.colloid(0, `\n4 [^\n]* - +current, good +rollback to 2 with data\n3 [^\n]*:\d\d +failed`, "releases", "shop")
	f.apply(0, "unchanged.*unchanged", "shop", "env RELEASE 2")

	// The newest state is the restored one, and not what the failed release has left.
	const changesOnlyData = `^found snapshots on the hosts[^\n]*\n(  (REPLACE|  Later writes|warning: the data|  The volumes are)[^\n]*\n)+$`
	f.colloid(0, changesOnlyData, "restore", "shop", "--at", "0s", "--dry-run")

	// Both services switch together.
	stop := f.expectNoMixture(1)
	f.colloid(0, "", "rollback", "shop", "1", "--with-data", "--yes", "--wait")
	stop()
	f.expect(http.MethodGet, "shop", 1)

	// One volume has other data already when the command is killed.
	f.interrupt("volume shop-db-0 now has", "rollback", "shop", "4", "--with-data", "--yes")
	f.apply(1, "is being restored.*--finish.*--abort", "shop", "")
	f.colloid(1, "is being restored", "delete", "shop-db")
	f.colloid(1, "is being restored", "start", "shop-db")
	f.colloid(1, "is being restored", "volume", "restore", "shop-db", "--at", "0s", "--yes")
	saved := regexp.MustCompile(`(\w+) [^\n]*before restore`).FindStringSubmatch(f.run(f.Cells[0], 0, "volume", "history", "shop-db"))[1]
	f.colloid(1, "is being restored", "volume", "restore", "shop-db", saved)
	f.colloid(1, "is being restored", "volume", "rm-snapshot", "shop-db", saved)
	f.expect(http.MethodGet, "shop", -1)
	f.colloid(0, "as it was before", "restore", "shop", "--abort")
	f.expect(http.MethodGet, "shop", 1)

	// A member can neither choose the data of a held project, nor keep its chance until the project runs again.
	f.killAfter(isRequest(volumepb.Operation_OPERATION_RESTORE), "rollback", "shop", "4", "--with-data", "--yes")
	kept, named := f.expectOneSnapshotPermitted("shop-db-0")
	f.colloid(0, "as it was before", "restore", "shop", "--abort")
	if _, err := kept.Call(named, nil); err == nil {
		t.Error("a stream that was opened during the restore has overwritten the volume after it")
	}
	f.expect(http.MethodGet, "shop", 1)

	// The host of the database dies too.
	f.interrupt("is saved", "rollback", "shop", "4", "--with-data", "--yes")
	owner, err := cluster.WaitVolume(t.Context(), f.Running(), "shop-db-0", "ok")
	f.must(err)
	f.must(owner.PowerOff())
	f.colloid(0, "shop restored", "restore", "shop", "--finish")
	f.expect(http.MethodPost, "shop", 4)
	f.colloid(1, "no unfinished restore", "restore", "shop", "--finish")

	f.must(owner.PowerOn(t.Context()), cluster.WaitSyncCells(t.Context(), f.Cells))
	f.apply(0, "staging created", "staging", "", "--data-from", "shop")
	f.expect(http.MethodPost, "staging", 5)
	f.expect(http.MethodGet, "shop", 4)
	f.colloid(0, "staging-db-0 removed.*staging-files-0 removed", "delete", "-p", "staging", "--volumes")
	f.awaitStatus("the copy to go", func(s *api.Status) bool { return len(s.Workloads) == 2 })

	// The copy has left the newest snapshots.
	copied := time.Now().Format(time.RFC3339Nano)
	f.expect(http.MethodPost, "shop", 5)
	f.apply(0, "release 9", "shop", "env RELEASE 9")
	f.colloid(0, "found snapshots on the hosts.*returns to release 8", "restore", "shop", "--yes", "--at", copied)
	f.expect(http.MethodGet, "shop", 4)

	// The way back from a release that has added a volume can be undone too.
	f.applyText("stateful shop-extra { process %s; project shop; volume data /data; update min_ready=1s }", f.Program("hello"))
	_, err = cluster.WaitVolume(t.Context(), f.Running(), "shop-extra-0", "ok")
	f.must(err)
	f.colloid(0, "shop-extra is deleted.*To undo this, run `colloid rollback shop 11", "rollback", "shop", "10", "--with-data", "--yes", "--wait")
	f.colloid(0, "REPLACE the data of volume shop-extra-0", "rollback", "shop", "11", "--with-data", "--yes", "--wait")

	// Going back is impossible without saved data.
	f.interrupt("volume shop-db-0 now has", "rollback", "shop", "8", "--with-data", "--no-undo", "--yes")
	f.colloid(1, "been replaced with --no-undo", "restore", "shop", "--abort")
	f.colloid(0, "shop restored", "restore", "shop", "--finish")

}

// After each write and each request of a rollback, the command is killed, and perhaps a host dies. Another cell goes on.
func TestRestoreSurvivesAFailureAtEachStep(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy) // it has four clusters
	if !inPrivateMounts(t) {
		return
	}

	for _, name := range []string{"finish", "abort", "host-finish", "host-abort"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := shopFixture{startBackups(t, 3, syncHelpers...)}
			f.apply(0, "", "shop", "")

			count := 0
			for step, isKilled := 1, true; isKilled; step++ {
				t.Logf("step %d", step)
				count, isKilled = f.failAt(step, count, strings.HasPrefix(name, "host"), strings.HasSuffix(name, "abort"))
			}
		})
	}
}

// failAt makes a release and interrupts its rollback. It takes the present value of the counters, and returns the next.
func (f shopFixture) failAt(step, count int, losesHost, goesBack bool) (next int, isKilled bool) {
	f.apply(0, "", "shop", fmt.Sprint("env RELEASE ", step))
	f.expect(http.MethodPost, "shop", count+1)
	victim, err := cluster.WaitVolume(f.t.Context(), f.Running(), []string{"shop-db-0", "shop-files-0"}[step%2], "ok", "conflict")
	f.must(err)

	// Only a synchronous volume promises that a dead host takes no write with it.
	f.colloid(0, "", "volume", "snapshot", "shop-files")
	isKilled = f.killAfter(isStep(step), "rollback", "shop", "--with-data", "--yes", "--wait")
	if losesHost {
		f.must(victim.PowerOff())
	}

	other := f.Running()[1]
	end := func(flag string) (succeeds bool, text string) {
		output, err := other.CLI(f.t.Context(), "restore", "shop", flag).CombinedOutput()
		f.t.Logf("colloid restore shop %s: %v\n%s", flag, err, output)
		return err == nil, string(output)
	}

	hasGoneBack := false
	if goesBack {
		hasGoneBack, _ = end("--abort")
	}
	if !hasGoneBack {
		succeeds, text := end("--finish")
		if !succeeds && !strings.Contains(text, "no unfinished restore") {
			f.t.Fatal("the restore can be neither finished nor aborted")
		}

		// The only step may have died with its host.
		hasGoneBack = !succeeds && step == 1
	}

	if hasGoneBack {
		count++
	}
	for _, port := range f.ports("shop") {
		f.wait("the shop", func(context.Context) error {
			if f.ask(http.MethodGet, port) < 0 {
				return errors.New("it does not answer")
			}
			return nil
		})
	}

	f.expect(http.MethodPost, "shop", count+1)

	if losesHost {
		f.must(victim.PowerOn(f.t.Context()), cluster.WaitSyncCells(f.t.Context(), f.Cells))
	}
	if losesHost && hasGoneBack {
		f.chooseRelease(step)
	}
	if losesHost && step == 1 {
		f.abortLateRestore()
	}
	f.expect(http.MethodGet, "shop", count+1)

	// The next rollback would skip a release that has not passed its probation.
	f.awaitStatus("the end of the probation", func(s *api.Status) bool {
		return !slices.ContainsFunc(s.Workloads, func(w api.WorkloadStatus) bool { return !w.Good })
	})

	return count + 1, isKilled
}

// chooseRelease resolves the one conflict that a restore can leave: a host has died as the only one that knew of the first
// released workload, and the restore was then aborted.
func (f shopFixture) chooseRelease(number int) {
	f.colloid(0, "", "releases", "shop") // catches up with the host that has returned
	status, err := f.Running()[0].Status(f.t.Context())
	f.must(err)

	for _, conflict := range status.Conflicts {
		chosen := -1
		for i, v := range conflict.Values {
			spec, err := workload.Decode(v.Value)
			f.must(err)
			if spec.IsBeingRestored() {
				f.t.Fatalf("%s is in conflict with its own hold", conflict.Key)
			}
			if slices.Contains(spec.Environment, fmt.Sprint("RELEASE=", number)) {
				chosen = i
			}
		}

		f.colloid(0, "resolved", "resolve", conflict.Key, "--take", fmt.Sprint(chosen+1))
	}
}

// abortLateRestore ends a restore that a host has brought back, after it had died as the only one that knew of it.
// Status cannot tell whether there is one, because that host may not have heard yet that the restore has finished.
func (f shopFixture) abortLateRestore() {
	output, err := f.Running()[0].CLI(f.t.Context(), "restore", "shop", "--abort").CombinedOutput()
	if err != nil && !strings.Contains(string(output), "no unfinished restore") {
		f.t.Fatalf("abort a late restore: %v\n%s", err, output)
	}
}

// containerFile is like file for a deploy key, which may run no process. It gives all cells the program as an image.
func (f shopFixture) containerFile(project, settings string) string {
	binary, err := os.ReadFile(f.Program("hello"))
	f.must(err)
	layer := imagetest.TarWith(f.t, map[string]string{"hello": string(binary)}, tar.Header{Name: "hello", Mode: 0o755})
	image := imagetest.Image(f.t, runtime.GOARCH, v1.Config{Entrypoint: []string{"/hello", "--all"}}, layer)

	archive := filepath.Join(f.t.TempDir(), "image.tar")
	writeLayout(f.t, archive, "localhost/hello:1", image)
	for _, cell := range f.Cells {
		f.run(cell, 0, "images", "load", archive)
	}

	digest, err := image.Digest()
	f.must(err)
	path := f.file(project, "env PORT 8080; env COLLOID_VOLUME_DATA /data; "+settings)
	text, err := os.ReadFile(path)
	f.must(err)

	text = regexp.MustCompile(`process \S+; port (\d+)`).ReplaceAll(text, fmt.Appendf(nil, "image localhost/hello:1@%v; port $1:8080", digest))
	f.must(os.WriteFile(path, text, 0o600))
	return path
}

func TestDeployKeyStartsAndDeletesAPreview(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Security)
	needSSH(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := shopFixture{startBackups(t, 3, syncHelpers...)}
	f.apply(0, "", "shop", "")
	f.expect(http.MethodPost, "shop", 1)

	l := newLaptop(t, f.Cluster)
	l.startSSHD(f.Cells[0], fmt.Sprintf("PATH=%s:/usr/bin:/bin COLLOID_SOCKET=%s", filepath.Dir(f.Program("colloid")), f.Cells[0].Socket()))
	l.environment = []string{"COLLOID_OPERATOR_KEY=" + l.path("ci.key")}
	key := strings.Fields(l.shell("colloid trust operator keygen 2>/dev/null"))[2]
	l.shell(fmt.Sprintf("sed -i 's/colloid relay/& --operator %s/' authorized_keys", key))

	grant := []string{"trust", "add", "ci", key, "--prefix", "pr-", "--port", strconv.Itoa(f.port + 2), "--port", strconv.Itoa(f.port + 3), "--root-key", f.RootKey()}
	f.colloid(0, "", grant...)
	preview := fmt.Sprintf("colloid apply --wait %s -f %s --data-from shop", allowTemporary, f.containerFile("pr-1", ""))
	l.shell("colloid context set prod ci1")
	l.expect(1, preview, "--copy shop")

	f.colloid(0, "", append(grant, "--copy", "shop")...)
	l.shell(preview, "pr-1 created")
	f.expect(http.MethodPost, "pr-1", 2)
	f.expect(http.MethodGet, "shop", 1)

	// The key can also go back with the data, even that of a service which has been deleted since.
	l.shell(fmt.Sprintf("colloid apply --wait %s -f %s", allowTemporary, f.containerFile("pr-1", "env RELEASE 2")))
	f.expect(http.MethodPost, "pr-1", 3)
	for _, service := range []string{"db", "files"} {
		l.shell("colloid delete pr-1-"+service+"; colloid rollback pr-1 1 --with-data --yes --wait", "pr-1 restored")
		f.expect(http.MethodPost, "pr-1", 3)
	}

	l.expect(1, "colloid delete -p shop --volumes", "may not delete")
	l.shell("colloid delete -p pr-1 --volumes", "pr-1-db-0 removed", "pr-1-files-0 removed")
	f.expect(http.MethodGet, "shop", 1)
}

func TestAProjectGoesBackOnFullDisksAndWithItsSecrets(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	disks := startOnDisks(t, cluster.Options{}, ".", "400M", "400M", "400M")
	f := shopFixture{&backupFixture{volumeFixture: disks.volumeFixture}}
	file := func(name, password string) string {
		path := filepath.Join(t.TempDir(), "db.colloid")
		text := fmt.Sprintf("stateful %s { process %s; port %d; %s; update min_ready=1s; secret PASSWORD from literal %s }",
			name, f.Program("hello"), f.port+len(name)-len("db"), syncSettings, password)
		f.must(os.WriteFile(path, []byte(text), 0o600))
		return path
	}

	var beforeRotation string
	for i, password := range []string{"old", "new"} {
		f.colloid(0, "", "apply", "--wait", allowTemporary, "-f", file("db", password))
		disks.served(f.Running(), "ok")
		disks.countTo(i + 1)
		disks.writeTable()

		if i == 0 {
			f.colloid(1, "the new volumes need about.*--force", "apply", allowTemporary, "-f", file("copy", password), "--data-from", "db")
			beforeRotation = time.Now().Format(time.RFC3339Nano)
		}
	}

	testenv.Eventually(t, "all cells to have the last snapshot", func() bool { return len(disks.snapshots()[0].Cells) == 3 })
	disks.fillDiskUpTo(roomForTheVolume, f.Cells...)

	// Each refusal names the flag that the next attempt adds.
	rollback := []string{"rollback", "db", "1", "--with-data", "--yes", "--wait"}
	disks.withoutRestart(func() {
		f.colloid(1, `PASSWORD.*\[y/n\].*--restore-secrets`, "restore", "db", "--at", beforeRotation)
		f.colloid(0, "PASSWORD returns to its OLD value", "restore", "db", "--at", beforeRotation, "--restore-secrets", "--dry-run")
		f.colloid(1, "PASSWORD.*--restore-secrets", rollback...)
		f.colloid(1, "repeat the command with --no-undo", append(rollback, "--restore-secrets")...)
	})

	f.colloid(0, "OLD value.*cannot be undone.*db restored", append(rollback, "--restore-secrets", "--no-undo")...)
	disks.served(f.Running(), "ok")
	disks.expectTable(1)
}
