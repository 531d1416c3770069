package e2e

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/compat"
)

// The fixture holds everything that three hosts had on their disks when they lost power: state directories, policies
// and throwaway keys. It holds no binary. The workloads run the current examples/hello from releasedPrograms.
const (
	releasedPrograms = "/srv/programs"
	releasedSubnet   = 10
	releasedPolicy   = `process /srv/programs/hello { sha256 any; port 8080-8090 }
path /srv/programs project=box read_only
`
	releasedWorkloads = `stateful db {
	process /srv/programs/hello
	port 8081
	replication sync
	volume data /data size=64mb
}
stateful notes {
	process /srv/programs/hello
	port 8082
	replication snapshot
	volume data /data every=1h
}
stateful box {
	image localhost/box:1
	command /programs/hello -all
	user 1000:1000
	port 8083:8080 mode=host
	env PORT 8080
	env COLLOID_VOLUME_DATA /data
	secret PASSWORD from literal swordfish
	file /etc/box.conf from literal "from the spec"
	replication snapshot
	project box
	mount /srv/programs /programs host=cell-1 read_only=true
	volume data /data
}
`
	// releasedFiles creates the kinds of file that a snapshot has to keep, and describeFiles lists them.
	// They belong to the user of the process, as all its files do after a restore.
	releasedFiles = `mkdir tree; cd tree; seq 1000 >text; chmod 640 text; ln text hard; ln -s text soft
		truncate -s 1M sparse; echo end >>sparse; chown -hR --reference=.. .; touch -h -d @1000000000 *`
	describeFiles = `cd tree; stat -c '%n %F %a %u:%g %h %s %Y' *; readlink soft; sha256sum text sparse`
)

// releasedCounters maps each workload to the port and the value of the counter in its volume.
var releasedCounters = map[string]struct{ port, count int }{"db": {8081, 5}, "notes": {8082, 4}, "box": {8083, 3}}

// releasedFacts holds the release's own description of its cluster.
type releasedFacts struct {
	Identities   []string // see releasedCluster.identities
	AuditLog     []string
	Releases     []string // see releasedCluster.releases
	Snapshot     string   // of notes, taken when its counter was 2
	Files        string   // in that snapshot
	SyncSnapshot string   // of db, taken when its counter was 2
}

type releasedCluster struct{ volumeFixture }

// A cluster must continue from the disks of every release, with the same identities, workloads, secrets and data.
func TestCompatibilityOfACluster(t *testing.T) {
	testenv.Gate(t)
	if runtime.GOARCH != "amd64" {
		t.Skip("the recorded image is for amd64")
	}

	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	compat.Each(t, "cluster", recordCluster, func(t *testing.T, path string) {
		var facts releasedFacts
		compat.ReadJSON(t, filepath.Join(path, "facts.json"), &facts)
		f := startReleased(t, func(c *cluster.Cluster) error { return unpackDisks(c, path) })
		for name, counter := range releasedCounters {
			f.expectCounter(name, counter.count)
			f.request(http.MethodPost, name) // fails if the workload no longer owns its files
		}

		same(t, "the identities", facts.Identities, f.identities())
		same(t, "the releases", facts.Releases, f.releases())
		f.expectContainer()
		same(t, "the audit log", facts.AuditLog, f.auditLog(len(facts.AuditLog))[:len(facts.AuditLog)])

		f.run(f.Cells[0], 0, "volume", "restore", "notes", facts.Snapshot)
		f.expectCounter("notes", 2)
		if got := f.inNotes(describeFiles); got != facts.Files {
			t.Errorf("the restored files are\n%swant\n%s", got, facts.Files)
		}

		f.run(f.Cells[0], 0, "volume", "restore", "db", facts.SyncSnapshot)
		f.expectCounter("db", 2)

		if output := f.apply(); strings.Count(output, "unchanged") != len(releasedCounters) {
			t.Errorf("the same file changes the workloads:\n%s", output)
		}

		f.run(f.Cells[1], 0, "stop", "notes") // a new commit, signed with the recorded operator key
	})
}

func recordCluster(t *testing.T, path string) {
	f := startReleased(t, nil)
	f.must(cluster.WaitSyncCells(t.Context(), f.Cells), f.EnableControl(t.Context(), f.Cells...))
	f.loadImage()
	f.apply()

	var facts releasedFacts
	f.countUp("db", 2)
	facts.SyncSnapshot = strings.Fields(f.run(f.owner, 0, "volume", "snapshot", "db"))[0]
	f.countUp("notes", 2)
	f.inNotes(releasedFiles)
	facts.Files = f.inNotes(describeFiles)
	facts.Snapshot = strings.Fields(f.run(f.owner, 0, "volume", "snapshot", "notes"))[0]
	f.inNotes("rm -r tree")

	for name, counter := range releasedCounters {
		f.countUp(name, counter.count)
	}

	facts.Identities = f.identities()
	facts.Releases = f.releases()
	facts.AuditLog = f.auditLog(1)

	// One cell saves a snapshot of its state. The others leave part of theirs in the write log.
	_, err := f.Cells[2].SignalProgram("meshd", unix.SIGTERM)
	f.must(err)
	f.wait("meshd to save its state", func(context.Context) error {
		_, err := os.Stat(filepath.Join(f.Cells[2].Directory, "meshd", "state.snapshot"))
		return err
	})

	for _, cell := range f.Cells {
		f.must(cell.PowerOff(), bindToMachine(cell, strings.Repeat("0", 32)), forgetBoot(cell))
	}

	f.must(os.Mkdir(path, 0o755))
	compat.WriteJSON(t, filepath.Join(path, "facts.json"), facts)
	archive, err := filepath.Abs(filepath.Join(path, "disks.tar.gz"))
	f.must(err, shellIn(f.Directory, `mkdir copy; cp -a --sparse=always cell-? etc.? *.key copy
		tar -C copy --sparse --xattrs --xattrs-include='*' --numeric-owner --exclude=ballast --exclude='machine-id.*' \
			-czf '`+archive+`' .`))
}

// startReleased starts three cells at fixed addresses. prepare may be nil.
func startReleased(t *testing.T, prepare func(*cluster.Cluster) error) *releasedCluster {
	binaries, err := programs()
	if err == nil {
		err = shellIn(binaries, "mount -t tmpfs -o mode=755 tmpfs /srv; install -D hello "+releasedPrograms+"/hello")
	}
	if err != nil {
		t.Fatal(err)
	}

	f := startWith(t, cluster.Options{
		Named: true, Subnet: releasedSubnet, Prepare: prepare, Resume: prepare != nil,
		Helpers: append([]string{"controld"}, syncHelpers...), HelperPolicies: map[string]string{"mountd": cluster.SyncPolicy},
		Policy: func(*cluster.Cluster, int) (string, error) { return releasedPolicy, nil },
	})

	watch(t, f.Cluster)
	return &releasedCluster{volumeFixture{fixture: f}}
}

func unpackDisks(c *cluster.Cluster, path string) error {
	if err := shellIn(path, `tar -C '`+c.Directory+`' --xattrs --xattrs-include='*' --numeric-owner -xpzf disks.tar.gz`); err != nil {
		return err
	}

	machine, _ := os.ReadFile("/etc/machine-id") // a host may have none
	for _, cell := range c.Cells {
		if err := bindToMachine(cell, strings.TrimSpace(string(machine))); err != nil {
			return err
		}
	}

	return nil
}

// bindToMachine replaces the machine-id in a cell's identity. On another machine, meshd would take the directory for a
// clone and get a new ID.
func bindToMachine(c *cluster.Cell, machineID string) error {
	return editStateFile(c, "cell_id", func(payload []byte) []byte {
		cell, secret := payload[:8], payload[8:40]
		mac := hmac.New(sha256.New, secret)
		mac.Write(slices.Concat(cell, []byte(machineID)))
		return slices.Concat(cell, secret, mac.Sum(nil), []byte(machineID))
	})
}

// forgetBoot replaces the boot ID in a cell's files, so that the machine that has recorded them sees a reboot too.
func forgetBoot(c *cluster.Cell) error {
	const other = "00000000-0000-0000-0000-000000000000"
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return err
	}

	boot = bytes.TrimSpace(boot)
	err = editStateFile(c, "inventory", func(payload []byte) []byte { return bytes.ReplaceAll(payload, boot, []byte(other)) })
	return errors.Join(err, shellIn(c.Directory, fmt.Sprintf(`boot=%s other=%s
		grep -rlD skip $boot runnerd | xargs -r sed -i s/$boot/$other/
		for file in $(find . -name "*$boot"); do mv $file ${file%%$boot}$other; done`, boot, other)))
}

// editStateFile replaces the payload of one of meshd's files. Package storage describes the layout.
func editStateFile(c *cluster.Cell, name string, edit func(payload []byte) []byte) error {
	path := filepath.Join(c.Directory, "meshd", name)
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	payload := edit(old[16:])
	header := binary.BigEndian.AppendUint32(slices.Clone(old[:8]), uint32(len(payload)))
	sum := crc32.Checksum(slices.Concat(header, payload), crc32.MakeTable(crc32.Castagnoli))
	return os.WriteFile(path, slices.Concat(binary.BigEndian.AppendUint32(header, sum), payload), 0o600)
}

func (f *releasedCluster) loadImage() {
	layer := imagetest.TarWith(f.t, map[string]string{"motd": "from the image"},
		tar.Header{Name: "motd"}, tar.Header{Name: "data/", Typeflag: tar.TypeDir, Uid: 1000, Gid: 1000})
	tag, err := name.NewTag("localhost/box:1", name.WithDefaultRegistry(""))
	archive := filepath.Join(f.t.TempDir(), "box.tar")
	f.must(err, tarball.WriteToFile(archive, tag, imagetest.Image(f.t, runtime.GOARCH, v1.Config{}, layer)))
	f.run(f.Cells[0], 0, "image", "load", archive)
}

// apply applies the workloads. It hides the binary meanwhile, because the CLI would pin the digest of today's build.
func (f *releasedCluster) apply() string {
	path := filepath.Join(f.t.TempDir(), "released.colloid")
	f.must(os.WriteFile(path, []byte(releasedWorkloads), 0o600))
	command := f.Cells[0].CLI(f.t.Context(), "apply", "-f", path)
	script := "mount -t tmpfs tmpfs " + releasedPrograms + ` && exec "$@"`
	command.Path = "/bin/sh"
	command.Args = append([]string{"sh", "-c", script, "sh"}, command.Args...)
	command.SysProcAttr = &unix.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}

	output, err := command.CombinedOutput()
	if err != nil {
		f.t.Fatalf("apply: %v\n%s", err, output)
	}

	return string(output)
}

// request sends a GET or POST request to a workload's counter until it succeeds, and returns the counter's value. It
// sets f.owner to the cell that has answered.
func (f *releasedCluster) request(method, name string) (count int) {
	f.t.Helper()
	f.wait("the counter of "+name, func(ctx context.Context) (err error) {
		if f.owner, err = cluster.WaitVolume(ctx, f.Cells, name+"-0", "ok"); err == nil {
			count, err = f.owner.Count(ctx, method, releasedCounters[name].port)
		}
		return err
	})
	return count
}

func (f *releasedCluster) countUp(name string, to int) {
	for f.request(http.MethodGet, name) < to {
		f.request(http.MethodPost, name)
	}
}

func (f *releasedCluster) expectCounter(name string, want int) {
	f.t.Helper()
	if got := f.request(http.MethodGet, name); got != want {
		f.t.Fatalf("the counter of %s is %d, want %d", name, got, want)
	}
}

// inNotes runs a script in the volume of the workload notes, which f.owner must serve.
func (f *releasedCluster) inNotes(script string) string {
	command := exec.Command("sh", "-ec", script)
	command.Dir = f.owner.VolumePath("notes-0", "live/data")
	command.Env = append(os.Environ(), "LC_ALL=C")
	output, err := command.CombinedOutput()
	if err != nil {
		f.t.Fatalf("%s: %v\n%s", script, err, output)
	}
	return string(output)
}

// identities lists the IDs of the cluster and its cells, and the version of each workload. Another version would mean that
// an upgrade replaces the instances.
func (f *releasedCluster) identities() (list []string) {
	for _, cell := range f.Cells {
		status, err := cell.Status(f.t.Context())
		f.must(err)
		line := fmt.Sprintf("cell %s of cluster %s", status.Cell.ID, status.Cell.Cluster)
		for _, w := range status.Workloads {
			line += fmt.Sprintf(", %s %s", w.Key, w.Digest)
		}
		list = append(list, line)
	}

	return list
}

// releases lists the number, the ID and the summary of each release of box.
func (f *releasedCluster) releases() (list []string) {
	var releases []api.Release
	f.must(json.Unmarshal([]byte(f.run(f.Cells[0], 0, "releases", "box", "-o", "json")), &releases))
	if len(releases) == 0 {
		f.t.Fatal("box has no release")
	}

	for _, r := range releases {
		list = append(list, fmt.Sprintf("%d %s %s", r.Number, r.ID, r.Summary))
	}

	return list
}

// auditLog waits until the control plane's ledger has some number of changes, and returns the hash of each.
func (f *releasedCluster) auditLog(atLeast int) (list []string) {
	var entries []struct{ Action, Subject, Hash string }
	f.wait("the audit log", func(ctx context.Context) error {
		output, err := f.Cells[0].Command(ctx, "cluster", "audit", "log", "-o", "json")
		if err != nil {
			return err
		}
		if err := json.Unmarshal([]byte(output), &entries); err != nil || len(entries) < atLeast {
			return errors.Join(err, fmt.Errorf("it has %d entries", len(entries)))
		}
		return nil
	})

	for _, e := range entries {
		list = append(list, e.Hash+" "+e.Action+" "+e.Subject)
	}

	return list
}

// expectContainer checks the secret, the file and the image that the container of box sees.
func (f *releasedCluster) expectContainer() {
	f.request(http.MethodGet, "box")
	pid := f.containerPID()
	for path, want := range map[string]string{
		"environ": "PASSWORD=swordfish\x00", "root/etc/box.conf": "from the spec", "root/motd": "from the image",
	} {
		if got, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, path)); !strings.Contains(string(got), want) {
			f.t.Errorf("the container's %s is %q, %v; want %q", path, got, err, want)
		}
	}
}

func (f *releasedCluster) containerPID() int {
	for _, pid := range f.owner.Processes() {
		if line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); strings.HasPrefix(string(line), "/programs/hello\x00") {
			return pid
		}
	}
	f.t.Fatal("the container is not running")
	return 0
}
