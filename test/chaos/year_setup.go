package chaos

import (
	"cmp"
	_ "embed"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"colloid.net/test/chaos/judge"
	"colloid.net/test/cluster"
)

//go:embed shop/compose.yaml
var shopProject string

//go:embed shop/images.sh
var shopImagesScript string

// shopVolumes is the number of volumes in shopProject.
const shopVolumes = 3

func (y *year) setUp() {
	if err := cluster.CheckHosts(); err != nil {
		y.abort(Skip, err.Error())
	}

	servers, _ := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	_, err := exec.LookPath("buildah")
	_, sqliteErr := exec.LookPath("/usr/bin/sqlite3")
	y.need(err == nil && sqliteErr == nil && len(servers) > 0, "the Debian packages buildah, postgresql and sqlite3")

	y.note("booting the hosts, and building the packages and images")
	y.startMachines()
	y.must(y.machines.ProvidePackages(y.ctx, y.options.Packages))

	shop, err := filepath.Abs(filepath.Join(y.Binaries, "shop"))
	y.must(err)
	y.prepare(shopImagesScript, shop, filepath.Dir(filepath.Dir(servers[0])))
	y.write("compose.yaml", shopProject)

	y.createCluster()
	y.addTeam()
	y.deploy(shopVersion{})
	y.backUp()
}

func (y *year) startMachines() {
	count := cmp.Or(y.options.Hosts, 3)
	options := cluster.HostsOptions{Name: ClusterName, Hosts: count + 1, Layout: y.options.Layout, Binaries: y.Binaries}
	machines, err := cluster.StartHosts(y.ctx, options)
	if err == nil {
		y.machines = machines
		y.cleanup = append(y.cleanup, y.stopMachines)
	}
	y.must(err)

	y.hosts = machines.All[:count]
	y.vault = machines.All[count]
}

func (y *year) stopMachines() {
	if y.result.Verdict == Fail {
		y.saveJournals()
	}

	err := y.machines.Close()
	y.checkCleanup(y.machines.Directory, err)
}

// saveJournals keeps the journal and the status of each running host, in a file that outlives the scenario.
func (y *year) saveJournals() {
	file, err := os.CreateTemp("", "colloid-year-*.log")
	if err != nil {
		y.note("save the journals: %v", err)
		return
	}
	defer file.Close()

	fmt.Fprintln(file, y.machines.Diagnose(100_000))
	y.note("the hosts' journals are in %s", file.Name())
}

// prepare runs a script on the laptop that is no part of the story, and returns its output.
func (y *year) prepare(script string, arguments ...string) string {
	result, err := y.machines.Shell(y.ctx, script, arguments...)
	y.must(err, expect(result.Exit == 0, "%.80s: exit status %d: %s", script, result.Exit, result.Errors))
	return strings.TrimSpace(result.Output)
}

func (y *year) write(name, content string) {
	y.must(os.WriteFile(filepath.Join(y.machines.Home(), name), []byte(content), 0o644))
}

// createCluster turns the fresh hosts into a cluster with backups, a webhook and the images that the shop does not build.
func (y *year) createCluster() {
	for _, h := range y.hosts {
		y.installBackupKey(h)
	}

	y.operate("colloid init root@host1")
	switch len(y.hosts) {
	case 2:
		y.operate("colloid cells add root@host2")
		y.addWitness()
	case 3:
		y.operate("colloid cells add root@host2 root@host3")
	}

	hostKey := y.prepare(`ssh "root@$1" cat /etc/ssh/ssh_host_ed25519_key.pub | cut -d' ' -f1,2`, y.vault.Name)
	y.operate(fmt.Sprintf("colloid cluster policy add backup 'destination sftp:admin@%s:/home/admin/backups' 'password secret' "+
		"'ssh_key /etc/backup.key' 'ssh_host_key %s'", y.vault.Address, hostKey))
	y.operate(fmt.Sprintf("colloid cluster policy add notifyd 'webhook json %s'", y.startWebhook()))

	y.operate("colloid images push localhost/postgres:1")
	y.operate("colloid images push localhost/tools:1")
}

// withDigests adds their digests to the pushed images of a Compose file. A name alone works only for the operator who has pushed
// the image, and not in a rebuilt cluster.
func (y *year) withDigests(project string) string {
	for image, user := range map[string]string{"localhost/postgres:1": "shop-db", "localhost/tools:1": "shop-report"} {
		digest := y.prepare(`colloid get "$1" | awk '$1 == "sha256" { print $2 }'`, user)
		y.must(expect(digest != "", "%s has no digest", user))
		project = strings.ReplaceAll(project, image, image+"@sha256:"+digest)
	}
	return project
}

// addWitness follows the guide to make the vault the witness.
func (y *year) addWitness() {
	y.must(y.vault.InstallWitness(y.ctx, "dist"))
	y.operate(y.vault.WitnessCommand())
}

// installBackupKey lets a fresh host log in to the vault.
func (y *year) installBackupKey(h *cluster.Host) {
	y.prepare(`ssh "root@$1" 'cat >/etc/backup.key; sync /etc/backup.key /etc' <id`, h.Name)
}

// startWebhook returns the URL of a server that adds notifications to the timeline.
func (y *year) startWebhook() string {
	listener, err := y.machines.Listen()
	y.must(err)

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var message struct {
			Cleared        bool
			Severity, Text string
		}
		if err := json.NewDecoder(r.Body).Decode(&message); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}

		if message.Cleared {
			message.Severity = "cleared"
		}
		y.note("webhook: %s: %s", message.Severity, message.Text)
	})}

	go func() { _ = server.Serve(listener) }()
	y.cleanup = append(y.cleanup, func() { server.Close() })
	return "http://" + listener.Addr().String()
}

// shopVersion is a state of the shop's source directory.
type shopVersion struct {
	release, secret int
	flaw            string // see the program shop
}

// String returns what the version answers at /version.
func (v shopVersion) String() string {
	return fmt.Sprintf("release %d with secret %d", v.release, v.secret)
}

func (y *year) nextSerial() int {
	y.serial++
	return y.serial
}

func (y *year) nextRelease(flaw string) shopVersion {
	return shopVersion{release: y.nextSerial(), secret: y.deployed.secret, flaw: flaw}
}

// deploy is like deployVersion, for a version that must come to serve.
func (y *year) deploy(v shopVersion, flags ...string) {
	y.accomplish(func() error { return y.deployVersion(v, flags...) })
}

// deployVersion builds and applies a version of the shop.
func (y *year) deployVersion(v shopVersion, flags ...string) error {
	y.writeSources(v)
	return y.changeVersion(v, "colloid up --build --wait "+strings.Join(flags, " "))
}

func (y *year) writeSources(v shopVersion) {
	y.write("app/release", fmt.Sprint(v.release, " ", v.flaw))
	y.write("wiki/release", fmt.Sprint(v.release, " ", v.flaw))
	y.write("key.txt", fmt.Sprint(v.secret))
}

// changeVersion runs a command whose success means that a version, and no other, serves.
func (y *year) changeVersion(v shopVersion, command string) error {
	y.note("the operator wants %v", v)
	y.judge.Requested(v.String())
	if err := y.attempt(y.anyOperator().runs(command)); err != nil {
		return err
	}

	y.judge.Check(judge.Effective, expect(v.flaw == "", "%v has the flaw %s, but was reported as deployed", v, v.flaw))
	y.judge.Deployed(v.String(), time.Now())
	y.deployed = v
	return nil
}
