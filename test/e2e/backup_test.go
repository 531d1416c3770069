package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// backupFixture runs the counter of examples/hello on the volume db-0. All cells can reach one destination directory.
type backupFixture struct {
	volumeFixture
	destination string
}

func startBackups(t *testing.T, cells int, helpers ...string) *backupFixture {
	testenv.Needs(t, testenv.Containers)
	needRestic(t)
	options := cluster.Options{Cells: cells, Named: true, Helpers: append(helpers, "backup")}
	if len(helpers) > 0 {
		options.HelperPolicies = map[string]string{"mountd": cluster.SyncPolicy}
	}

	f := &backupFixture{volumeFixture{fixture: startWith(t, options)}, backupDirectory(t)}
	if len(helpers) > 0 {
		watch(t, f.Cluster).Reset(3 * syncWatchdogPeriod)
		f.must(cluster.WaitSyncCells(t.Context(), f.Cells))
	}

	return f
}

func (f *backupFixture) deploy(settings string) {
	f.applyText("stateful db { process %s; port %d; project shop; %s }", f.Program("hello"), f.port, settings)
	f.served(f.Running(), "ok")
}

// configure writes the policy of all cells, and waits until they report the destination.
func (f *backupFixture) configure(destination, password string, lines ...string) {
	f.t.Helper()

	// With the default interval, a backup would begin whenever a test crosses a multiple of five minutes on the clock.
	setsInterval := func(line string) bool { return strings.HasPrefix(line, "every ") }
	if !slices.ContainsFunc(lines, setsInterval) {
		lines = append(lines, "every 24h")
	}

	policy := fmt.Sprintf("destination %s\npassword %q\n%s\n", destination, password, strings.Join(lines, "\n"))
	for cell := range f.Cells {
		f.must(f.WriteHelperPolicy(cell, "backup", policy))
	}

	f.awaitStatus("the destination", func(status *api.Status) bool {
		others := slices.ContainsFunc(status.Backups, func(h api.BackupHost) bool { return h.Destination != destination })
		return len(status.Backups) == len(f.Cells) && !others
	})
}

func (f *backupFixture) awaitStatus(what string, check func(*api.Status) bool) {
	f.t.Helper()
	f.wait(what, func(ctx context.Context) error {
		status, err := f.Running()[0].Status(ctx)
		if err == nil && !check(status) {
			err = fmt.Errorf("backups %+v, alarms %+v", status.Backups, status.Alarms)
		}
		return err
	})
}

func (f *backupFixture) awaitAlarm(text string, isRaised bool) {
	f.t.Helper()
	f.awaitStatus(fmt.Sprintf("the alarm %q to be %v", text, isRaised), func(status *api.Status) bool {
		return slices.ContainsFunc(status.Alarms, func(a api.Alarm) bool { return strings.Contains(a.Text, text) }) == isRaised
	})
}

// backup runs a restore or a subcommand of "colloid backup", which may take minutes, and returns all its output.
func (f *backupFixture) backup(exit int, arguments ...string) string {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 5*time.Minute)
	defer cancel()

	if !slices.Contains(arguments[:min(2, len(arguments))], "restore") {
		arguments = append([]string{"backup"}, arguments...)
	}

	command := f.Running()[0].CLI(ctx, arguments...)
	output, err := command.CombinedOutput()
	f.t.Logf("colloid %s\n%s", strings.Join(arguments, " "), output)
	if command.ProcessState.ExitCode() != exit {
		f.t.Fatalf("%v, want exit status %d", err, exit)
	}

	return string(output)
}

func (f *backupFixture) backupFails(want string, arguments ...string) {
	f.t.Helper()
	if !strings.Contains(f.backup(1, arguments...), want) {
		f.t.Fatalf("want an error with %q", want)
	}
}

func (f *backupFixture) now() (id string) {
	f.t.Helper()
	return savedID(f.backup(0, "now", "--full"))
}

// savedID returns the ID in the output of `backups now`, which may begin with lines of progress.
func savedID(output string) string {
	before, _, _ := strings.Cut(output, " saved to ")
	return before[strings.LastIndex(before, "\n")+1:]
}

func (f *backupFixture) list() (backups []api.Backup) {
	f.t.Helper()
	f.must(json.Unmarshal([]byte(f.run(f.Running()[0], 0, "backup", "list", "-o", "json")), &backups))
	return backups
}

func (f *backupFixture) inRepository(script string) (output string) {
	f.t.Helper()
	// The unit may have locked the repository for a check.
	f.wait("restic", func(context.Context) (err error) {
		output, err = f.restic(f.destination, script+"\nchmod -R a+rwX $RESTIC_REPOSITORY || true")
		return err
	})
	return output
}

// deleteAll removes the workload and its volume.
func (f *backupFixture) deleteAll() {
	f.t.Helper()
	f.run(f.Running()[0], 0, "delete", "db")
	f.awaitOutput(f.Running()[0], "db-0 removed", "volume", "rm", "db-0")
	f.awaitStatus("the volume to go", func(status *api.Status) bool { return len(status.Volumes) == 0 })
}

func (f *backupFixture) expectServed(count int) {
	f.t.Helper()
	f.served(f.Running(), "ok")
	f.expectCount(count)
}

func TestRestoreReplacesNothingSilently(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	f := startBackups(t, 1)
	f.backupFails("no host has a backup destination", "list")
	f.deploy("volume data /data")
	f.configure(f.destination, backupPassword)
	f.countTo(2)
	f.now()
	f.countTo(3)

	f.backupFails("nothing was changed", "restore", "shop")
	f.expectCount(3)
	restored := f.backup(0, "volume", "restore", "db", "--from", "latest", "--yes")
	undo := regexp.MustCompile("colloid volumes restore db-0 ([0-9a-f]+)").FindStringSubmatch(restored)
	f.expectServed(2)
	f.volume(0, "restore", undo[1])
	f.expectServed(3)

	f.deleteAll()
	f.backupFails("nothing to back up", "now")
	f.backup(0, "restore", "shop", "--yes")
	f.expectServed(2)
}

func TestABrokenProjectSetsNoOtherBack(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	f := startBackups(t, 1)
	f.deploy("volume data /data")
	f.applyText("stateful blog { process %s; replicas 0 }", f.Program("hello"))
	f.configure(f.destination, backupPassword)
	f.countTo(1)
	first := f.now()

	// Both volumes wait for data that never comes, as after a copy that was abandoned.
	file := filepath.Join(t.TempDir(), "broken.colloid")
	text := fmt.Sprintf("stateful blog { process %s; volume data /data }\nstateful preview { process %[1]s; volume data /data }", f.Program("hello"))
	f.must(os.WriteFile(file, []byte(text), 0o600))
	f.run(f.Cells[0], 0, "apply", "-f", file, "--await-import")
	f.awaitStatus("three volumes", func(s *api.Status) bool {
		return len(slices.DeleteFunc(s.Volumes, func(v api.VolumeStatus) bool { return !v.Serving })) == 3
	})

	f.countTo(3)
	f.backupFails("1 of 3 projects are saved", "now")
	second := f.list()[0].ID
	for _, name := range []string{"blog", "preview"} {
		f.run(f.Cells[0], 0, "delete", name)
		f.awaitOutput(f.Cells[0], name+"-0 removed", "volume", "rm", name+"-0")
	}
	f.deleteAll()

	output := f.backup(1, "restore", "--all", "--yes", "--from", second)
	for _, want := range []string{"blog comes from the OLDER backup " + first, "could not restore preview; this does not affect blog, shop"} {
		if !strings.Contains(output, want) {
			t.Errorf("the output lacks %q", want)
		}
	}
	f.expectServed(3)
}

func TestAWaitingProjectTakesNoRoomInARestore(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	f := startBackups(t, 1)
	f.configure(f.destination, backupPassword)

	// Each project reserves more than half of the host.
	deploy := func(name string, want api.WorkloadState) {
		f.applyText("spread %s { process %s; cpu %.1f }", name, f.Program("hello"), 0.6*float64(runtime.NumCPU()))
		f.awaitStatus(name+" to be "+string(want), func(s *api.Status) bool {
			return slices.ContainsFunc(s.Workloads, func(w api.WorkloadStatus) bool { return w.Key == "spread."+name && w.State == want })
		})
	}
	deploy("shop", api.WorkloadOK)
	deploy("preview", api.WorkloadUnsatisfied)
	f.now()

	f.run(f.Cells[0], 0, "delete", "preview", "shop")
	f.awaitStatus("no workloads", func(s *api.Status) bool { return len(s.Workloads) == 0 })
	if output := f.backup(3, "restore", "--all", "--yes"); !strings.Contains(output, "could not restore preview; this does not affect shop") {
		t.Error("the shop has not got its room back")
	}
}

// The volume of a stopped workload is not mounted, and that of a scheduled job exists only after its first run.
func TestBackupOfStoppedWorkloads(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	for _, kind := range []string{"sync", "snapshot"} {
		t.Run(kind, func(t *testing.T) {
			f := startBackups(t, 3, syncHelpers...)
			f.deploy("replication " + kind + "; volume data /data size=128mb")
			f.configure(f.destination, backupPassword)
			f.countTo(2)
			f.run(f.Cells[0], 0, "stop", "db")
			f.awaitStatus("the volume to be idle", func(s *api.Status) bool {
				return s.Volumes[0].State == api.VolumeStopped && s.Volumes[0].Serving == (kind == "snapshot")
			})
			f.now()

			f.run(f.Cells[0], 0, "start", "db")
			f.served(f.Running(), "ok")
			f.countTo(3)
			f.run(f.Cells[0], 0, "stop", "db")
			f.awaitStatus("the volume to be stopped", func(s *api.Status) bool { return s.Volumes[0].State == api.VolumeStopped })
			f.backup(0, "restore", "shop", "--yes")
			f.run(f.Cells[0], 0, "start", "db")
			f.expectServed(2)

			f.deleteAll()
			f.backup(0, "restore", "--all", "--yes")
			f.awaitStatus("a stopped workload", func(s *api.Status) bool { return s.Workloads[0].Replicas == 0 })
			f.run(f.Cells[0], 0, "start", "db")
			f.expectServed(2)
		})
	}
}

// fill writes random data into the counter's volume.
func (f *backupFixture) fill(name string, mebibytes int) {
	f.t.Helper()
	f.count()
	f.must(shellIn(f.owner.Directory, fmt.Sprintf(
		"cd $(ls -d mountd/groups/db-0/live/data %s 2>/dev/null); head -c %dM /dev/urandom >%s; sync -f .",
		f.owner.VolumePath("db-0", "live/data"), mebibytes, name)))
}

// awaitRestic returns the cell and the process of a restic command.
func (f *backupFixture) awaitRestic(argument string) (host *cluster.Cell, pid int) {
	f.t.Helper()
	for began := time.Now(); time.Since(began) < waitTimeout; time.Sleep(20 * time.Millisecond) {
		if host, pid = f.findRestic(argument); pid != 0 {
			return host, pid
		}
	}

	f.t.Fatalf("no restic ran with %s", argument)
	return nil, 0
}

// findRestic looks only once at each process, because on a busy machine a short command could end during a longer search.
func (f *backupFixture) findRestic(argument string) (host *cluster.Cell, pid int) {
	cells := f.Running()
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		// The directory comes first, because reading the command line of another test's process can block for seconds.
		directory, _ := os.Readlink("/proc/" + entry.Name() + "/cwd")
		for _, cell := range cells {
			if !strings.HasPrefix(directory, cell.Directory+"/") {
				continue
			}

			line, _ := os.ReadFile("/proc/" + entry.Name() + "/cmdline")
			if strings.Contains(string(line), "restic\x00") && strings.Contains(string(line), argument) {
				pid, _ = strconv.Atoi(entry.Name())
				return cell, pid
			}
		}
	}
	return nil, 0
}

func TestFailedBackupsDamageNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startBackups(t, 1)
	f.must(unix.Mount("tmpfs", f.destination, "tmpfs", 0, "size=32m,mode=777"))
	t.Cleanup(func() { _ = unix.Unmount(f.destination, unix.MNT_DETACH) })
	f.deploy("volume data /data every=1h freeze=1m")
	f.configure(f.destination, backupPassword)
	f.countTo(2)
	first := f.now()

	f.configure(f.destination, "wrong")
	f.awaitAlarm("wrong password", true)
	f.backupFails("wrong password", "now")

	f.configure("s3:http://127.0.0.1:1/bucket", backupPassword, "s3_key a b")
	f.backupFails("connection refused", "now")
	f.awaitAlarm("connection refused", true)

	f.configure(f.destination, backupPassword)
	f.awaitAlarm("backups", false)
	f.fill("large", 200)
	f.backupFails("is full", "now", "--full")
	f.awaitAlarm("is full", true)
	f.countTo(3) // not earlier, when a retry could still save the small volume
	f.must(unix.Mount("", f.destination, "", unix.MS_REMOUNT, "size=1g"))

	for victim, want := range map[string]string{
		"restic": "killed", "backup": "closed the connection", "volumed": "incomplete",
	} {
		now := f.background(f.Cells[0], "backup", "now", "--full")
		_, restic := f.awaitRestic("db-0.tar")
		f.must(unix.Kill(restic, unix.SIGSTOP))
		if victim == "restic" {
			f.must(unix.Kill(restic, unix.SIGKILL))
		} else {
			_, err := f.Cells[0].KillProgram(victim)
			f.must(err)
			_ = unix.Kill(restic, unix.SIGCONT) // it dies with the unit
		}

		if err := <-now.done; err == nil || !regexp.MustCompile(want+"|no connection").MatchString(now.seen()) {
			t.Fatalf("killing %s: %v: %s", victim, err, now.seen())
		}

		t.Logf("killing %s: %s", victim, now.seen())
		f.served(f.Running(), "ok")
		f.awaitOutput(f.Cells[0], first, "backup", "list")
	}

	if count := strings.Count(f.inRepository("restic snapshots --no-lock --json"), `"/db-0.tar"`); count != 1 {
		t.Errorf("the repository has %d snapshots of the volume, want only the first", count)
	}

	f.backup(0, "restore", "--all", "--yes")
	f.expectServed(2)
	f.now()
	f.awaitAlarm("backups", false)
	f.awaitStatus("the unit to be idle", func(s *api.Status) bool { return s.Backups[0].State == api.BackupIdle })
	f.inRepository("restic check --no-lock --read-data")

	// A backup that cannot be read replaces nothing, and the periodic check finds the damage.
	f.countTo(4)
	f.inRepository(`for pack in $RESTIC_REPOSITORY/data/*/*; do printf x | dd of=$pack bs=1 seek=20 conv=notrunc; truncate -s -1 $pack; done`)
	f.backup(1, "restore", "shop", "--yes", "--from", first)
	f.expectServed(4)
	f.configure(f.destination, backupPassword, "check_every 1s", "every 5s")
	f.awaitAlarm("failed their check", true)
}

func TestAnotherHostTakesOverBackups(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startBackups(t, 3)
	f.deploy("replication snapshot; volume data /data; failover_after 5s")
	const every = 15 * time.Second
	f.configure(f.destination, backupPassword, "every "+every.String())

	// Only a change leads to a backup.
	change := func() {
		for _, cell := range f.Running() {
			_, _ = cell.Count(t.Context(), "POST", f.port) // only the owner answers
		}
	}

	awaitBackups := func(count int) (backups []api.Backup) {
		f.wait(fmt.Sprintf("%d complete backups", count), func(context.Context) error {
			change()
			time.Sleep(time.Second)
			backups = slices.DeleteFunc(f.list(), func(b api.Backup) bool { return len(b.Missing) > 0 })
			if len(backups) < count {
				return fmt.Errorf("got %+v", backups)
			}
			return nil
		})

		return backups
	}

	backups := awaitBackups(3)
	for i := range backups[1:] {
		if backups[i].Time.Truncate(every).Equal(backups[i+1].Time.Truncate(every)) {
			t.Errorf("two backups began in one interval: %+v", backups)
		}
	}

	change()
	worker, _ := f.awaitRestic("--stdin-filename=")
	f.must(worker.PowerOff())
	f.awaitStatus("the worker to be down", func(s *api.Status) bool {
		return slices.ContainsFunc(s.Backups, func(h api.BackupHost) bool { return h.State == api.BackupDown })
	})
	awaitBackups(len(f.list()) + 1)

	f.must(os.Chmod(f.destination, 0))
	f.awaitAlarm("permission denied", true)
	f.awaitAlarm("overdue", true)
	f.must(os.Chmod(f.destination, 0o777))
	f.awaitAlarm("backups", false)

	// Removing the destination clears a host's records.
	f.must(worker.PowerOn(t.Context()))
	for cell := range f.Cells {
		f.must(f.WriteHelperPolicy(cell, "backup", "# off\n"))
	}

	f.awaitStatus("no backup host", func(s *api.Status) bool { return len(s.Backups) == 0 })
}

func TestBackupsExpireOnlyByAge(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startBackups(t, 1)
	f.deploy("volume data /data")
	f.configure(f.destination, backupPassword, "keep_all 1h", "keep_daily 2", "keep_weekly 0", "keep_monthly 0")
	wanted := []string{f.now()}

	own := f.list()[0].Cluster
	for id, b := range map[string]struct{ cluster, started string }{
		"old": {own, "2020-01-01T10:00:00Z"}, "first": {own, "2020-01-02T10:00:00Z"}, "second": {own, "2020-01-02T11:00:00Z"},
		"foreign": {"0123456789abcdef", "2019-01-01T10:00:00Z"},
	} {
		f.inRepository(fmt.Sprintf("echo [] | restic backup --stdin --stdin-filename definitions.json --host colloid-%s "+
			"--tag backup=%s --tag started=%s", b.cluster, id, b.started))
	}

	wanted = append(wanted, "first", "foreign", f.now(), f.now())
	slices.Sort(wanted)
	f.wait("the expired backups to go", func(context.Context) error {
		var ids []string
		for _, b := range f.list() {
			ids = append(ids, b.ID)
		}
		if slices.Sort(ids); !slices.Equal(ids, wanted) {
			return fmt.Errorf("got %v, want %v", ids, wanted)
		}
		return nil
	})
}

// A large synchronous volume costs next to nothing to back up again, and takes writes throughout a backup.
func TestBackupOfALargeVolume(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	testenv.Admit(t, testenv.Heavy)
	if !inPrivateMounts(t) {
		return
	}

	f := startBackups(t, 3, syncHelpers...)
	f.deploy("replication sync; volume data /data size=2gb")
	f.configure(f.destination, backupPassword)
	f.fill("large", 1024)

	size := func() int {
		f.awaitStatus("the units to be idle", func(s *api.Status) bool {
			return !slices.ContainsFunc(s.Backups, func(h api.BackupHost) bool { return h.State != api.BackupIdle })
		})
		output, err := exec.Command("du", "-sb", "--exclude=locks", f.destination).Output()
		f.must(err)
		bytes, _ := strconv.Atoi(strings.Fields(string(output))[0])
		return bytes
	}

	f.now()
	before := size()
	began := time.Now()
	f.now()
	duration := time.Since(began)

	added := size() - before
	if t.Logf("the second backup took %v, and added %d bytes to %d", duration, added, before); added >= 1e6 {
		t.Error("want less than 1 MB")
	}

	// A backup reads only what has changed, so the third one needs new data.
	f.fill("large", 1024)
	process := f.owner.Running("hello")

	ctx, stop := context.WithCancel(t.Context())
	var writer sync.WaitGroup
	var slowest time.Duration
	var failure error
	writes := 0

	writer.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			began := time.Now()
			_, err := f.owner.Count(t.Context(), "POST", f.port)
			failure = errors.Join(failure, err)
			slowest = max(slowest, time.Since(began))
			writes++
		}
	})

	began = time.Now()
	f.now()
	stop()
	writer.Wait()
	t.Logf("the third backup took %v; the slowest of %d writes took %v; failures: %v", time.Since(began), writes, slowest, failure)
	if after := f.owner.Running("hello"); fmt.Sprint(after) != fmt.Sprint(process) || slowest > time.Since(began)/4 {
		t.Error("the backup interrupted the workload")
	}

	f.deleteAll()
	f.backup(0, "restore", "--all", "--yes")
	f.served(f.Running(), "ok")
	if count := f.count(); count > writes {
		t.Errorf("the counter is %d after %d writes", count, writes)
	}

	f.must(shellIn(f.owner.Directory, "test $(stat -c %s mountd/groups/db-0/live/data/large) = 1073741824"))
}

func TestInterruptedRestoreStartsNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startBackups(t, 1)
	f.deploy("volume data /data every=1h freeze=1m")
	f.configure(f.destination, backupPassword)
	f.countTo(2)
	f.fill("large", 100)
	f.now()
	f.deleteAll()

	f.failRestore(f.background(f.Cells[0], "restore", "--all", "--yes"), "/db-0.tar")

	f.awaitOutput(f.Cells[0], "is being restored", "status", "db")
	f.backupFails("incomplete", "now")
	if len(f.Cells[0].Running("hello")) > 0 {
		t.Error("the workload runs without its data")
	}

	f.backup(0, "restore", "--all", "--finish")
	f.expectServed(2)
}

func TestRestoreRefusesABackupThatLacksAVolume(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startBackups(t, 1)
	f.deploy("volume data /data every=1h")
	f.configure(f.destination, backupPassword)
	f.countTo(2)
	id := f.now()
	f.countTo(3)
	f.inRepository(`restic forget $(restic snapshots --path /db-0.tar | grep -oE '^[0-9a-f]{8}')`)

	f.backupFails("lacks volume db-0, so nothing was changed", "restore", "shop", "--yes", "--from", id)
	f.expectServed(3)

	if output := f.backup(0, "restore", "shop", "--yes", "--from", id, "--force"); !strings.Contains(output, "NOT restored") {
		t.Errorf("got no warning in %q", output)
	}
	f.expectServed(3)
}

func TestRestoreNeedsASignature(t *testing.T) {
	testenv.Full(t)
	withoutSignatures(t, "the test introduces them, with keys of its own")
	t.Parallel()
	f := startBackups(t, 1)
	signed := &trustFixture{&f.volumeFixture, t.TempDir()}
	signed.as("admin")
	signed.ok("trust", "init", "--root-key="+signed.path("root"))
	secret := filepath.Join(t.TempDir(), "secret")
	f.must(os.WriteFile(secret, []byte("hidden"), 0o600))
	f.deploy("volume data /data; secret TOKEN from file " + secret)
	f.configure(f.destination, backupPassword)
	f.countTo(2)
	id := f.now()

	status, err := f.Cells[0].Status(t.Context())
	f.must(err)
	cell, _ := strconv.ParseUint(status.Cell.ID, 16, 64)
	reply, err := api.SocketDialer(f.Cells[0].Socket()).OpenBackup(cell, api.BackupRead, id+"/"+api.BackupDefinitions)
	f.must(err)
	defer reply.Close()

	if n, err := reply.Read(make([]byte, 1)); n > 0 || err == nil {
		t.Error("the secrets can be read without a signature")
	}

	// The permission to read a volume ends with its restore.
	transfer := api.Transfer{Unit: cell, Owner: cell, Backup: id, Source: "db-0", Target: "db-0"}
	expectRefusal := func() {
		reply, err := api.SocketDialer(f.Cells[0].Socket()).OpenBackup(cell, transfer.StreamName(), transfer.String())
		f.must(err)
		defer reply.Close()

		if n, _ := reply.Read(make([]byte, 1)); n > 0 {
			t.Error("a volume can be read without a signature")
		}
	}

	if files := f.volume(0, "files", "--from", id); !strings.Contains(files, "data/") {
		t.Errorf("the backup has the files %q", files)
	}

	connection, err := api.Dial(f.Cells[0].Socket())
	f.must(err)
	defer connection.Close()

	var view trust.View
	f.must(connection.DoJSON(api.CodeTrust, nil, &view))
	if view.Heads[trust.PrefixRestore+status.Cell.ID] != nil {
		t.Error("reading a backup has permitted the cell to overwrite volumes")
	}

	expectRefusal()
	f.deleteAll()
	f.backup(0, "restore", "--all", "--yes")
	expectRefusal()

	f.expectServed(2)
	for _, environment := range f.owner.Running("hello") {
		if !slices.Contains(environment, "TOKEN=hidden") {
			t.Errorf("the secret is missing from %q", environment)
		}
	}
}
