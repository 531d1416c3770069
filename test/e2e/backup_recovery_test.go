package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

const (
	backupPassword = "correct horse"
	s3KeyID        = "backup-key"
	s3Secret       = "backup-secret"
)

// The example stack is backed up to S3 under load. Its three cells are destroyed, and three others restore it.
func TestBackupSurvivesTheLossOfAllCells(t *testing.T) {
	testenv.Full(t)
	needRestic(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	s := newStack(t, 6, "backup")
	old, fresh := s.Cells[:3], s.Cells[3:]
	destination := s.offSiteDestination()
	s.formCluster(old)
	s.serve(stackImages(t))
	s.colloid(0, s.withFile("up -d", 1)...)
	s.startClient()
	s.awaitAnswers(20)

	s.awaitDestination(destination)
	destination += "/colloid"
	s.setDestination(old, destination)
	acknowledged := s.history()
	id := savedID(s.colloid(0, "backup", "now", "--full"))

	s.eventually("the age of the backup", func() error {
		if text := s.colloid(0, "volumes"); strings.Contains(text, " none ") {
			return fmt.Errorf("got %s", text)
		}
		return nil
	})

	for _, cell := range old {
		s.check(cell.PowerOff())
	}

	s.formCluster(fresh)
	s.setDestination(fresh, destination)
	s.colloid(0, "restore", "--all", "--accept", "open-ports")
	s.awaitAnswers(1)
	answer := s.colloid(0, s.withFile("run", 1, "app", "psql", "-qAt", "-v", "ON_ERROR_STOP=1", "-c", "CREATE EXTENSION amcheck",
		"-c", "SELECT bt_index_parent_check('visits_pkey', true)",
		"-c", "SELECT 'check:' || coalesce(max(msg), 'ok') FROM pg_class c, verify_heapam(c.oid) WHERE relkind = 'r'",
		"-c", "SELECT string_agg(page, ' ') FROM visits")...)

	stored := strings.Fields(answer)
	if !slices.Contains(stored, "check:ok") {
		t.Error("the database is corrupt")
	}

	for page, v := range acknowledged {
		if v.ok && !slices.Contains(stored, strconv.Itoa(page)) {
			t.Errorf("visit %d was acknowledged before the backup, but is lost", page)
		}
	}

	s.restoreWithResticAlone(destination, id)
}

// awaitAnswers waits until a number of further requests have succeeded.
func (s *stack) awaitAnswers(count int) {
	s.t.Helper()
	earlier := len(s.history())
	s.check(cluster.WaitFor(s.t.Context(), 5*time.Minute, "answers from the stack", func(context.Context) error {
		answered := slices.DeleteFunc(slices.Clone(s.history()[earlier:]), func(v visit) bool { return !v.ok })
		if len(answered) < count {
			return fmt.Errorf("%d requests have succeeded, want %d", len(answered), count)
		}
		return nil
	}))
}

func needRestic(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("restic"); err != nil {
		t.Skip("needs the Debian package restic")
	}
}

// formCluster joins cells, and runs later commands on the first.
func (s *stack) formCluster(cells []*cluster.Cell) {
	s.console = cells[0]
	for _, cell := range cells[1:] {
		s.run(cell, 0, "connect", s.console.Endpoint())
	}
	s.check(cluster.WaitSyncCells(s.t.Context(), cells))
}

func (s *stack) setDestination(cells []*cluster.Cell, destination string) {
	policy := fmt.Sprintf("destination %s\npassword %q\n", destination, backupPassword)
	if strings.HasPrefix(destination, "s3:") {
		policy += "s3_key " + s3KeyID + " " + s3Secret + "\n"
	}
	for _, cell := range cells {
		s.check(s.WriteHelperPolicy(slices.Index(s.Cells, cell), "backup", policy))
	}
	s.await(s.console, "the backup units", func(status *api.Status) bool { return len(status.Backups) == len(cells) })
}

// offSiteDestination starts SeaweedFS beside the cells. Debian has no S3 server, so outside the soak tier a directory
// stands in if that program is missing.
func (s *stack) offSiteDestination() string {
	if _, err := findWeed(); err != nil && !testenv.IsSoak() {
		s.t.Log("SeaweedFS is not installed, so the destination is a directory")
		directory := backupDirectory(s.t)
		s.check(os.Rename(backupDirectory(s.t), filepath.Join(directory, "colloid")))
		return directory
	}

	return "s3:" + s.startS3(fmt.Sprintf(
		`{"identities": [{"name": "backup", "credentials": [{"accessKey": %q, "secretKey": %q}], "actions": ["Admin"]}]}`,
		s3KeyID, s3Secret)) + "/backups"
}

func findWeed() (string, error) {
	if weed, err := exec.LookPath("weed"); err == nil {
		return weed, nil
	}

	cache, _ := os.UserCacheDir()
	return exec.LookPath(filepath.Join(cache, "colloid/conda/seaweedfs/bin/weed")) // see .ci/install
}

// startS3 starts SeaweedFS with a configuration of its users, and returns its URL.
func (f *fixture) startS3(users string) string {
	weed, err := findWeed()
	if err != nil {
		f.t.Skip("needs the conda-forge package seaweedfs")
	}

	directory, address := f.t.TempDir(), f.Operator().String()
	if err := os.WriteFile(filepath.Join(directory, "s3.json"), []byte(users), 0o600); err != nil {
		f.t.Fatal(err)
	}

	// SeaweedFS puts sockets with fixed names into /tmp, through which two servers would take each other's requests.
	const withOwnTemporary = `mount --bind "$PWD" /tmp && cd /tmp && exec "$@"`
	server := exec.CommandContext(f.t.Context(), "unshare", "--mount", "sh", "-c", withOwnTemporary, "sh",
		weed, "server", "-dir=.", "-ip="+address, "-s3", "-s3.config=s3.json",
		"-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock", "-volume.max=100",
		"-volume.minFreeSpace=0", "-master.volumeSizeLimitMB=1024", "-master.telemetry=false")
	server.Dir = directory
	server.Env = append(os.Environ(), "TMPDIR=/tmp", "PWD="+directory)
	if err := f.Outside(server.Start); err != nil {
		f.t.Fatal(err)
	}

	f.t.Cleanup(func() { _ = server.Wait() })
	return "http://" + net.JoinHostPort(address, "8333")
}

// awaitDestination waits until the server can store a file. Each attempt uses a new repository.
func (s *stack) awaitDestination(destination string) {
	attempt := 0
	s.wait("the destination", func(context.Context) error {
		attempt++
		_, err := s.restic(fmt.Sprintf("%s/probe-%d", destination, attempt), "timeout 30 restic init")
		return err
	})
}

// backupDirectory returns a directory that the backup unit can write, whichever user it has.
func backupDirectory(t *testing.T) string {
	directory, err := os.MkdirTemp("", "colloid-backups-")
	if err == nil {
		t.Cleanup(func() { os.RemoveAll(directory) })
		err = os.Chmod(directory, 0o777)
	}
	if err != nil {
		t.Fatal(err)
	}

	return directory
}

// restic runs a script with the variables that restic needs, in a new directory, and returns its output.
func (f *fixture) restic(destination, script string) (string, error) {
	var output strings.Builder
	command := exec.CommandContext(f.t.Context(), "bash", "-ec", "set -o pipefail\n"+script)
	command.Dir = f.t.TempDir()
	command.Env = append(os.Environ(), "RESTIC_REPOSITORY="+destination, "RESTIC_PASSWORD="+backupPassword,
		"RESTIC_CACHE_DIR="+f.t.TempDir(), "AWS_ACCESS_KEY_ID="+s3KeyID, "AWS_SECRET_ACCESS_KEY="+s3Secret)
	command.Stdout = &output
	command.Stderr = &output

	err := f.Outside(command.Start)
	if err == nil {
		err = command.Wait()
	}
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, output.String())
	}

	return output.String(), err
}

// restoreWithResticAlone runs the commands in the guide.
func (s *stack) restoreWithResticAlone(destination, id string) {
	directory := s.t.TempDir()
	commands := withResticAlone(s.t, id, "stack-db-0", true)
	_, err := s.restic(destination, fmt.Sprintf("cd %s\n%s\nfind stack-db -name pg_control | grep .", directory, commands))
	s.check(err)
	text, err := os.ReadFile(filepath.Join(directory, "definitions.json"))
	s.check(err)
	var definitions []api.BackupDefinition
	s.check(json.Unmarshal(text, &definitions))

	hasFile := func(d api.BackupDefinition) bool {
		return strings.Contains(string(d.Files["/app/schema.sql"]), "CREATE TABLE")
	}
	if !slices.ContainsFunc(definitions, hasFile) || !strings.Contains(string(text), "POSTGRES_PASSWORD") {
		s.t.Errorf("the definitions lack the application's files or the database's password:\n%s", text)
	}
}

func TestARebuiltClusterRestoresFromItsOwnBackups(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	lost := startBackups(t, 1)
	lost.deploy("volume data /data freeze=1m")
	lost.configure(lost.destination, backupPassword)
	lost.countTo(2)
	id := lost.now()
	lost.backup(0, "verify")

	// An empty deployment must not hide the lost cluster's data.
	f := startBackups(t, 1)
	f.port = lost.port
	f.deploy("volume data /data freeze=1m")
	f.configure(lost.destination, backupPassword)
	f.countTo(1)
	f.now()
	f.backupFails("several clusters", "restore", "shop", "--yes")

	f.backup(0, "restore", "shop", "--yes", "--from", id)
	f.expectServed(2)
	f.countTo(3)
	f.now()
	f.countTo(4)
	f.backup(0, "restore", "shop", "--yes")
	f.expectServed(3)

	f.configure(lost.destination, backupPassword, "verify_every 1s")
	f.awaitStatus("the periodic verification", func(s *api.Status) bool { return !s.Volumes[0].BackupVerified.IsZero() })
	f.awaitAlarm("backups", false)
}
