package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// sectionBlocks returns the blocks of code under a heading of a page in docs.
func sectionBlocks(t *testing.T, page, heading string) (blocks []string) {
	guide, err := os.ReadFile("../../docs/" + page)
	if err != nil {
		t.Fatal(err)
	}

	_, section, _ := strings.Cut(string(guide), "## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	for _, match := range regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no code below the heading %q", page, heading)
	}

	return blocks
}

// withResticAlone returns the guide's commands for a volume. They leave the shell in the directory with the volume's files.
func withResticAlone(t *testing.T, id, volume string, isSynchronous bool) string {
	blocks := sectionBlocks(t, "reference/backups.md", "Read a backup without Colloid")
	script := fmt.Sprintf("PATH=$PATH:/usr/sbin BACKUP=%s VOLUME=%s\n%s", id, volume, blocks[0])
	if isSynchronous {
		return script + blocks[1] + "e2fsck -fn disk.img; cd files\n"
	}
	return script + blocks[2]
}

// startDiskBackups runs the counter on a synchronous volume. Each cell keeps its replica on a disk of the given size.
func startDiskBackups(t *testing.T, size string) *backupFixture {
	needRestic(t)
	f := &backupFixture{destination: backupDirectory(t)}
	f.fixture = startWith(t, cluster.Options{Cells: 2, Named: true, Helpers: []string{"blockd", "mountd", "backup"},
		HelperPolicies: map[string]string{"mountd": cluster.SyncPolicy}})
	watch(t, f.Cluster).Reset(3 * syncWatchdogPeriod)

	for _, cell := range f.Cells {
		f.must(shellIn(cell.Directory, "mkdir -p blockd/groups; mount -t tmpfs -o size="+size+" none blockd/groups"))
	}
	f.must(cluster.WaitSyncCells(t.Context(), f.Cells))

	f.applyText("stateful db { process %s; port %d; project db; replication sync; volume data /data size=128mb }", f.Program("hello"), f.port)
	f.served(f.Running(), "ok")
	f.configure(f.destination, backupPassword)
	return f
}

func TestTheGuideRestoresADiskImageWithoutColloid(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "1g")
	f.fill("large", 40)
	f.fill("deleted", 8)
	f.inVolume("mkdir -p " + strings.Repeat("d/", 260))
	f.now()

	f.difference(1)
	f.now()
	if day := f.list()[0].Volumes[0]; day.Added > day.Bytes/2 {
		t.Errorf("the second full backup is %+v, want only the changed segments", day)
	}

	f.inVolume("rm deleted; sync -f .; fstrim ..; fallocate --punch-hole --offset 9M --length 2M large")
	f.backup(0, "now")
	newest, _ := f.difference(2)

	check := "cksum large | cmp - sum; test ! -e deleted; test -d " + strings.Repeat("d/", 260)
	_, err := f.restic(f.destination, withResticAlone(t, newest.ID, "db-0", true)+"cd data; "+check)
	f.must(err)

	f.countTo(3)
	f.inVolume("rm -r d sum")
	if output := f.backup(0, "restore", "db", "--yes", "--from", newest.ID); strings.Contains(output, "downloaded again") {
		t.Error("a few blocks have not been kept")
	}
	f.expectServed(2)
	f.inVolume(check)

	// The next difference has all that the restore has written.
	f.backup(0, "now")
	if written := f.list()[0].Volumes[0].Added; written > 8<<20 {
		t.Errorf("the restore has written %d bytes", written)
	}
	f.awaitAlarm("backups", false)
}

func TestABackupFitsEitherKindOfVolume(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "1g")
	f.inVolume("echo precious >note; ln note link; chmod 640 note")
	for i, kind := range []string{"snapshot", "sync"} {
		f.countTo(2 + i)
		id := f.now()
		f.deleteAll()

		f.deploy("replication " + kind + "; volume data /data size=128mb")
		if files := f.volume(0, "files", "--from", id); !strings.Contains(files, "data/note") {
			t.Errorf("the backup has the files\n%s", files)
		}

		f.backup(0, "volume", "restore", "db", "--from", id, "--yes")
		f.expectServed(2 + i)
		f.inVolume("grep precious link; test $(stat -c %a:%h note) = 640:2")
	}
}

func TestACopyFromABackupGetsNoDeletedData(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "1g")
	f.inVolume("echo precious >note; echo confidential >secret; sync -f .; rm secret")
	f.now()

	var history struct{ Snapshots []struct{ ID string } }
	at := time.Now().Format(time.RFC3339Nano)
	f.must(json.Unmarshal([]byte(f.volume(0, "history", "-o", "json")), &history))
	for _, s := range history.Snapshots {
		f.volume(0, "rm-snapshot", s.ID)
	}

	file := t.TempDir() + "/preview.colloid"
	text := fmt.Sprintf("stateful preview { process %s; port %d; project preview; replication sync; volume data /data size=128mb }",
		f.Program("hello"), f.port+1)
	f.must(os.WriteFile(file, []byte(text), 0o600))
	f.run(f.Cells[0], 0, "apply", "-f", file, "--data-from", "db", "--at", at, "--wait", "--force")
	f.must(shellIn(f.Directory, "grep precious cell-?/mountd/groups/preview-0/live/data/note; "+
		"! grep -rq confidential cell-?/blockd/groups/preview-0"))
}

func TestAVolumeOnAFullDiskIsBackedUp(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "400m")
	f.countTo(2)
	f.inVolume("sync -f .")
	for _, cell := range f.Cells {
		f.must(shellIn(cell.Directory, "fallocate -l $(($(df --output=avail blockd/groups | tail -1) - 512))K blockd/groups/.filler"))
	}
	f.awaitOutput(f.owner, "free space", "volumes", "snapshot", "db")
	id := savedID(f.backup(0, "now"))

	for _, cell := range f.Cells {
		f.must(shellIn(cell.Directory, "rm blockd/groups/.filler"))
	}
	f.expectServed(2) // the volume may have moved to the disk that was filled last
	f.countTo(3)
	f.backup(0, "volume", "restore", "db", "--from", id, "--yes")
	f.expectServed(2)
}

func TestAnInterruptedRestoreWithoutUndoMountsNothing(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "1g")
	f.countTo(2)
	f.fill("large", 60)
	f.inVolume("cksum large >sum")
	id := f.now()
	f.fill("large", 30)

	command := []string{"volume", "restore", "db", "--from", id, "--yes", "--no-undo"}

	// A workload that cannot handle its signal stops slowly, which leaves time between the two downloads.
	for pid := range f.owner.Running("hello") {
		f.must(unix.Kill(pid, unix.SIGSTOP))
	}
	restore := f.background(f.Cells[0], command...)
	f.awaitLine(restore, "downloaded again")

	hidden := filepath.Join(t.TempDir(), "pack")
	f.must(shellIn(f.destination, "pack=$(ls -t $(find data -size +5M) | head -1); echo $pack >"+hidden+".name; mv $pack "+hidden))
	f.failRestore(restore, "/segments.tar")
	f.must(shellIn(f.destination, "mv "+hidden+" $(cat "+hidden+".name)"))

	f.awaitOutput(f.Cells[0], "interrupted", "volumes")
	if len(f.owner.Running("hello")) > 0 {
		t.Error("the workload runs on a mixture")
	}

	f.backup(0, command...)
	f.expectServed(2)
	f.inVolume("cksum large | cmp - sum")
}

func TestTheWeeklyCheckFindsACorruptFileSystem(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "1g")
	f.countTo(2)
	f.inVolume("mkdir broken; touch broken/file; sync -f .")
	(&syncCounter{volumeFixture: f.volumeFixture}).corruptFile("/data/broken")
	f.expectServed(2)

	id := f.now()
	f.configure(f.destination, backupPassword, "check_every 1s")
	f.awaitAlarm("new backups copy the damage", true)

	f.configure(f.destination, backupPassword, "every 48h")
	f.awaitStatus("the new policy", func(s *api.Status) bool {
		return !slices.ContainsFunc(s.Backups, func(h api.BackupHost) bool { return h.EverySeconds != 48*3600 })
	})
	if output := f.backup(1, "volume", "restore", "db", "--from", id, "--yes"); !strings.Contains(output, "damaged parts") {
		t.Error("the restore does not mention its repair")
	}
	f.expectServed(2)
	f.volume(0, "fsck")
}

func TestIdleVolumesCostABusyOneNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	const idle = 19
	f := startDiskBackups(t, "8g")
	var text string
	for i := 1; i <= idle; i++ {
		text += fmt.Sprintf("stateful idle%d { process %s; port %d; replication sync; volume data /data size=64mb }\n",
			i, f.Program("hello"), f.port+i)
	}
	f.applyText("%s", text)
	f.awaitStatus("all workloads", func(s *api.Status) bool {
		return len(slices.DeleteFunc(s.Workloads, func(w api.WorkloadStatus) bool { return w.State != api.WorkloadOK })) == 1+idle
	})
	f.now()

	// ext4 may still trim a new volume.
	f.wait("a backup of only the busy volume", func(context.Context) error {
		f.fill("table", 8)
		f.backup(0, "now")
		b := f.list()[0]
		t.Logf("the backup took %v", b.Finished.Sub(b.Time))
		if saved := slices.DeleteFunc(b.Volumes, func(v api.BackupVolume) bool { return v.Added == 0 }); len(saved) != 1 {
			return fmt.Errorf("the backup has saved %+v", saved)
		}
		return nil
	})
}

func TestAVersionedBucketOutlivesAThief(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startBackups(t, 1)
	guide := sectionBlocks(t, "reference/backups.md", "A destination that a stolen host cannot erase")
	guide = append(guide, sectionBlocks(t, "guides/runbooks.md", "An attacker has erased the backups")...)
	endpoint, mc := f.startMinIO("operator", "private-key")

	asHost := func(script string) error {
		_, err := f.restic("", fmt.Sprintf(`aws() { /usr/bin/aws --endpoint-url %s --region us-east-1 "$@"; }
			unset AWS_CA_BUNDLE; export no_proxy='*' NO_PROXY='*'
			export RCLONE_CONFIG_S3_{TYPE=s3,PROVIDER=Other,ENV_AUTH=true,ENDPOINT=%[1]s}
			%s`, endpoint, script))
		return err
	}
	asOperator := func(script string) error {
		return asHost("AWS_ACCESS_KEY_ID=operator AWS_SECRET_ACCESS_KEY=private-key\n" + script)
	}

	f.wait("the server", func(context.Context) error { return asOperator("aws s3api list-buckets") })

	f.must(asOperator(guide[0] + fmt.Sprintf(`mc() { %s --config-dir . "$@"; }
		echo '%s' >policy.json
		mc alias set s3 %s operator private-key
		mc admin user add s3 %s %s
		mc admin policy create s3 hosts policy.json
		mc admin policy attach s3 hosts --user %[4]s`, mc, guide[1], endpoint, s3KeyID, s3Secret)))

	f.deploy("volume data /data")
	f.configure("s3:"+endpoint+"/shop-backups/colloid", backupPassword, "s3_key "+s3KeyID+" "+s3Secret)
	f.countTo(2)
	f.now()
	f.countTo(3)
	f.backup(0, "now")

	// The times of versions have whole seconds.
	beforeTheft := time.Now().Truncate(time.Second).Add(time.Second)
	time.Sleep(time.Until(beforeTheft.Add(time.Second)))

	f.must(asHost(`for key in $(rclone lsf -R --files-only s3:shop-backups); do mkdir -p junk/$(dirname $key); echo junk >junk/$key; done
		aws s3 cp --recursive junk s3://shop-backups
		aws s3 rm --recursive s3://shop-backups`))
	for _, attack := range []string{
		"put-bucket-versioning --versioning-configuration Status=Suspended",
		"delete-bucket-lifecycle",
		"delete-object --key colloid/config --version-id $(AWS_ACCESS_KEY_ID=operator AWS_SECRET_ACCESS_KEY=private-key aws s3api " +
			"list-object-versions --bucket shop-backups --prefix colloid/config --query 'Versions[-1].VersionId' --output text)",
	} {
		if err := asHost("aws s3api " + attack + " --bucket shop-backups"); err == nil || !strings.Contains(err.Error(), "AccessDenied") {
			t.Errorf("%s: got %v, want a refusal", attack, err)
		}
	}

	// MinIO has a request of its own that deletes all versions.
	purge := fmt.Sprintf("HOME=.; %s alias set s3 %s %s %s; %[1]s rm --force --purge s3/shop-backups/colloid/config", mc, endpoint, s3KeyID, s3Secret)
	if err := asHost(purge); err == nil || !strings.Contains(err.Error(), "forbidden") {
		t.Errorf("a forced deletion: got %v, want a refusal", err)
	}

	f.backupFails("has disappeared", "list")
	f.deleteAll()

	recovery := strings.Replace(guide[2], "2026-01-02T03:00:00Z", beforeTheft.UTC().Format(time.RFC3339), 1)
	f.must(asOperator("cd " + f.destination + "\n" + recovery + "chmod -R a+rwX ."))
	f.configure(f.destination+"/recovered/colloid", backupPassword)
	f.backup(0, "restore", "--all", "--yes")
	f.expectServed(3)
}

// churnSnapshots takes and deletes snapshots, except one, until stop is called. Any of those commands may meet a fault.
func (f *syncFixture) churnSnapshots(kept string) (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	done := make(chan int, 1)
	go func() {
		var deleted int
		for round := 0; ctx.Err() == nil; round++ {
			cell := f.Cells[round%len(f.Cells)]
			cell.CLI(ctx, "volumes", "snapshot", "db", "--timeout", "10s").Run()

			var history struct{ Snapshots []struct{ ID, Reason string } }
			output, _ := cell.CLI(ctx, "volumes", "history", "db", "-o", "json").Output()
			json.Unmarshal(output, &history)

			// Deleting a snapshot between two others makes the collector move records.
			for i, s := range history.Snapshots {
				isSurplus := i >= 2 && s.Reason == "manual" && s.ID != kept
				if isSurplus && cell.CLI(ctx, "volumes", "rm-snapshot", "db", s.ID).Run() == nil {
					deleted++
				}
			}
			time.Sleep(2 * time.Second)
		}
		done <- deleted
	}()

	return func() {
		cancel()
		f.t.Logf("took and deleted %d snapshots", <-done)
	}
}

// checkRestore makes two incremental backups under load, of which the first spans all faults. After further writes, it restores the
// second and verifies the databases.
func (f *syncFixture) checkRestore(b *backupFixture) {
	f.watchdog.Reset(2 * syncWatchdogPeriod)
	f.served(f.Running(), "ok")
	b.awaitStatus("all backup units", func(s *api.Status) bool {
		return !slices.ContainsFunc(s.Backups, func(h api.BackupHost) bool { return h.State == api.BackupDown })
	})

	b.backup(0, "now")
	saved := f.written()
	id := savedID(b.backup(0, "now"))
	f.awaitWrites()

	f.stopClients()
	later := f.written()
	b.backup(0, "volumes", "restore", "db", "--from", id, "--yes")
	f.served(f.Running(), "ok")

	f.acknowledged = saved
	f.verify()
	for db, numbers := range later {
		if last := fmt.Sprint(numbers[len(numbers)-1]); strings.Contains(f.query(db, db.list), last) {
			f.t.Errorf("%s still has the write %s", db.name, last)
		}
	}

	f.startClients()
	f.awaitWrites()
}

// startBackups makes a full backup.
func (f *syncFixture) startBackups() *backupFixture {
	needRestic(f.t)
	b := &backupFixture{volumeFixture{fixture: f.fixture}, backupDirectory(f.t)}
	b.configure(b.destination, backupPassword)
	b.now()
	return b
}

func TestAStoppedVolumeIsUploadedOnlyAfterAChange(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startBackups(t, 3, syncHelpers...)
	f.deploy("replication sync; volume data /data size=64mb")
	f.configure(f.destination, backupPassword)
	backUp := func() (added uint64) {
		f.awaitStatus("the volume to be unmounted", func(s *api.Status) bool {
			return !s.Volumes[0].Serving && len(cluster.MountsBelow(f.owner.Directory+"/mountd")) == 0
		})
		f.backup(0, "now")
		return f.list()[0].Volumes[0].Added
	}

	for count := range 2 {
		f.countTo(count + 1)
		f.run(f.Cells[0], 0, "stop", "db", "--wait")
		if changed, idle := backUp(), backUp(); changed == 0 || idle > 0 {
			t.Errorf("the backups have added %d bytes, and then %d", changed, idle)
		}
		f.run(f.Cells[0], 0, "start", "db", "--wait")
	}
}

func TestBackupsGoOnDuringASlowCheck(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	f := startBackups(t, 1)
	f.deploy("volume data /data freeze=1m")
	f.countTo(1)
	f.configure(f.destination, backupPassword, "every 5s", "check_every 1s")

	_, restic := f.awaitRestic("check\x00--quiet\x00--no-lock")
	f.must(unix.Kill(restic, unix.SIGSTOP))
	defer unix.Kill(restic, unix.SIGCONT)

	f.countTo(2)
	written := time.Now()
	f.awaitStatus("a backup of the write", func(s *api.Status) bool { return s.Volumes[0].LastBackup.After(written) })
}

// startMinIO returns the URL of an S3 server, and the path of its client. Unlike SeaweedFS, it obeys the policies of keys.
func (f *fixture) startMinIO(user, password string) (url, client string) {
	client = debimage.Installed(f.t, "conda/minio-client/bin/mc")
	program := debimage.Installed(f.t, "conda/minio-server/bin/minio")

	address := net.JoinHostPort(f.Operator().String(), "9000")
	server := exec.CommandContext(f.t.Context(), program, "server", "--address", address, f.t.TempDir())
	server.Env = []string{"HOME=" + f.t.TempDir(), "MINIO_ROOT_USER=" + user, "MINIO_ROOT_PASSWORD=" + password,
		"MINIO_UPDATE=off", "MINIO_BROWSER=off"}
	if err := f.Outside(server.Start); err != nil {
		f.t.Fatal(err)
	}

	f.t.Cleanup(func() { _ = server.Wait() })
	return "http://" + address, client
}

func TestDaysAndLargeChangesAreStoredApart(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startDiskBackups(t, "1g")
	f.fill("table", 90)
	f.now()

	const scatter = "for n in $(seq 0 89); do dd if=/dev/urandom of=table bs=8k seek=$((128 * n)) count=%d conv=notrunc; done; cksum table >sum"
	for range 2 {
		f.inVolume(fmt.Sprintf(scatter, 1))
		f.now()
		if day := f.list()[0].Volumes[0]; day.Added > 4<<20 {
			t.Errorf("the full backup has stored %d MiB for 1 %% of the pages", day.Added>>20)
		}
	}

	f.inVolume(fmt.Sprintf(scatter, 50))
	id := savedID(f.backup(0, "now"))
	if files := f.inRepository("restic snapshots --no-lock --json --tag backup=" + id); strings.Contains(files, "differences.tar") {
		t.Error("a large change is in the archive that all volumes share")
	}

	_, err := f.restic(f.destination, withResticAlone(t, id, "db-0", true)+"cd data; cksum table | cmp - sum")
	f.must(err)

	f.inVolume("rm sum")
	f.backup(0, "restore", "db", "--yes")
	f.inVolume("cksum table | cmp - sum")
}
