package chaos

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/chaos/judge"
	"colloid.net/test/cluster"
)

// event is a kind of thing that happens to a cluster. play begins with a sound cluster, makes its choices with y.random,
// and returns when every fault is repaired. The caller then checks the recovery and the data.
type event struct {
	name string
	play func(y *year)
}

var yearEvents = []event{
	{"release", (*year).goodRelease},
	{"bad-release", (*year).badRelease},
	{"rollback", (*year).rollback},
	{"bad-migration", (*year).badMigration},
	{"interrupted-restore", (*year).interruptRestore},
	{"restore-to-time", (*year).restoreToTime},
	{"preview", (*year).preview},
	{"new-secret", (*year).rotateSecret},
	{"rename", (*year).renameService},
	{"bad-bits", (*year).damageDisk},
	{"bad-sectors", (*year).badSectors},
	{"slow-disk", (*year).slowDisk},
	{"failed-sync", (*year).failedSync},
	{"hiccup", alone((*year).hiccup)},
	{"reboot", alone((*year).reboot)},
	{"power-cut", alone((*year).powerCut)},
	{"full-disk", alone((*year).fullDisk)},
	{"blackout", (*year).blackout},
	{"drain", (*year).drainHost},
	{"upgrade", (*year).upgradeColloid},
	{"fault-in-release", during((*year).goodRelease, (*year).rotateSecret, (*year).renameService)},
	{"fault-in-maintenance", during((*year).drainHost, (*year).upgradeColloid, (*year).backUp)},
	{"replaced-host", (*year).replaceDeadHost},
	{"revoked-host", (*year).replaceStolenHost},
	{"lost-cluster", (*year).loseAllHosts},
	{"bad-neighbour", (*year).badNeighbour},
	{"live-directory", (*year).liveDirectory},
}

// YearKinds returns the names of the kinds of event.
func YearKinds() (names []string) {
	for _, e := range yearEvents {
		names = append(names, e.name)
	}

	return names
}

// loneKinds are the kinds of event that need no second host.
var loneKinds = []string{
	"release", "bad-release", "rollback", "bad-migration", "interrupted-restore", "restore-to-time", "preview", "new-secret",
	"rename", "hiccup", "reboot", "power-cut", "full-disk", "lost-cluster", "live-directory",
}

func selectEvents(names []string, hosts int) (selected []event, err error) {
	if len(names) == 0 && hosts == 1 {
		names = loneKinds
	}
	if len(names) == 0 {
		return yearEvents, nil
	}

	for _, name := range names {
		i := slices.Index(YearKinds(), name)
		if i < 0 {
			return nil, fmt.Errorf("unknown kind of event %q: choose from %s", name, strings.Join(YearKinds(), ", "))
		}
		if hosts == 1 && !slices.Contains(loneKinds, name) {
			return nil, fmt.Errorf("%s is not played on one host: choose from %s", name, strings.Join(loneKinds, ", "))
		}
		selected = append(selected, yearEvents[i])
	}

	return selected, nil
}

// drawnEvent is an event with the seed of its own choices, so that these do not depend on what came before.
type drawnEvent struct {
	event
	seed uint64
}

// drawEvents deals from one shuffled deck after another, so that even a short run meets many kinds.
func drawEvents(seed uint64, kinds []event, count int) (drawn []drawnEvent) {
	random := rand.New(rand.NewPCG(seed, 0))
	count = cmp.Or(count, len(kinds))
	for len(drawn) < count {
		for _, i := range random.Perm(len(kinds)) {
			drawn = append(drawn, drawnEvent{kinds[i], random.Uint64()})
		}
	}

	return drawn[:count]
}

// seconds returns a random duration between two numbers of seconds.
func (y *year) seconds(least, most int) time.Duration {
	return time.Duration(least+y.random.IntN(most-least+1)) * time.Second
}

// victim picks a host, which half of the time is the database's, and returns it with the ID of its cell.
func (y *year) victim() (*cluster.Host, string) {
	status := y.currentStatus()
	ids := map[string]string{}
	for _, cell := range status.Cells {
		if cell.State == "alive" {
			ids[cell.Hostname] = cell.ID
		}
	}

	i := slices.IndexFunc(y.hosts, func(h *cluster.Host) bool {
		return slices.ContainsFunc(status.Volumes, func(v api.VolumeStatus) bool {
			return v.Name == "shop-db-0" && v.Owner == ids[h.Name]
		})
	})
	y.must(expect(i >= 0, "no host has the database: %+v", status.Volumes))

	if len(y.hosts) == 1 || y.random.IntN(2) == 0 {
		y.label += ", database's host"
		y.note("%s has the database", y.hosts[i].Name)
	} else {
		i = (i + 1 + y.random.IntN(len(y.hosts)-1)) % len(y.hosts)
	}

	return y.hosts[i], ids[y.hosts[i].Name]
}

func (y *year) goodRelease() { y.deploy(y.nextRelease("")) }

// badRelease deploys a release that does not work, and then reverts the change.
func (y *year) badRelease() {
	flaws := []string{"never-ready", "crashes", "crashes-later"}
	flaw := flaws[y.random.IntN(len(flaws))]
	y.label += ", " + flaw
	y.note("the next release has the flaw %s", flaw)

	good := y.deployed
	_ = y.deployVersion(y.nextRelease(flaw), "--timeout 45s") // a success is a violation
	y.sleep(y.seconds(0, 20))
	y.deploy(good)
}

func (y *year) rollback() {
	previous := y.deployed
	y.goodRelease()
	y.must(y.changeVersion(previous, "colloid rollback shop --yes --wait"))
}

func (y *year) rotateSecret() {
	y.deploy(shopVersion{release: y.deployed.release, secret: y.nextSerial()})
}

// renameService gives the service with the uploads another name. Its volume and its route must follow.
func (y *year) renameService() {
	name := fmt.Sprint("files", y.nextSerial())
	y.note("the service with the uploads is now called %s", name)
	y.write("compose.yaml", strings.Replace(shopProject, "\n  files:", "\n  "+name+":", 1))
	y.deploy(y.deployed, "--remove-orphans")
	y.judge.Needs(uploads, "shop-"+name)
}

// badBitsScript overwrites a byte in each of the first blocks of every replica, which hold the metadata of its file system.
const badBitsScript = `for image in /var/lib/colloid/blockd/groups/*-0/image; do
	for block in $(seq 0 199); do
		printf U | dd of=$image bs=1 seek=$((block * 4096 + 1100)) conv=notrunc status=none
	done
	sync $image
done`

// damageDisk corrupts the replicas of one host, which then has to stand in for another.
func (y *year) damageDisk() {
	h, _ := y.victim()
	damaged := y.hosts[(slices.Index(y.hosts, h)+1+y.random.IntN(len(y.hosts)-1))%len(y.hosts)]
	y.note("the disk of %s changes some bits", damaged.Name)
	_, err := damaged.Run(y.ctx, badBitsScript)
	y.must(err)

	y.note("%s reboots", h.Name)
	y.must(h.Reboot(y.ctx))

	// This stands for the weekly scrub, without which the damage of several events would add up.
	for _, v := range y.currentStatus().Volumes {
		y.await(func() error { return y.attempt("colloid volumes scrub " + v.Name) })
	}
}

// blackout cuts the power of all hosts at once. They return one after another.
func (y *year) blackout() {
	y.powerOffAll()
	for _, i := range y.random.Perm(len(y.hosts)) {
		y.sleep(y.seconds(0, 5))
		y.must(y.powerOn(y.hosts[i]))
	}
}

func (y *year) powerOffAll() {
	y.must(y.machines.Each(func(h *cluster.Host) error {
		if h == y.vault {
			return nil
		}
		return y.powerOff(h)
	}))
}

func (y *year) drainHost() {
	h, _ := y.victim()
	isDisturbed := y.pending != nil
	y.operate("colloid cells drain " + h.Name)

	isEmpty := func() error {
		left, err := h.Run(y.ctx, "pgrep -ax 'shop|postgres' || true")
		return cmp.Or(err, expect(left == "", "%s was drained, but runs %s", h.Name, left))
	}

	// One of two hosts stands in while the other is down, and then has to give the work back.
	if isDisturbed && len(y.hosts) == 2 {
		y.judge.Check(judge.Effective, y.poll(isEmpty))
	} else {
		y.judge.Check(judge.Effective, isEmpty())
	}

	y.operate("colloid cells uncordon " + h.Name)
}

func (y *year) backUp() { y.operate("colloid backups now") }

// upgradeColloid builds the source tree under a new version, and installs that.
func (y *year) upgradeColloid() {
	version := fmt.Sprint("0.1.", y.nextSerial())
	y.note("building Colloid %s", version)
	dist := filepath.Join(y.machines.Home(), "dist")
	y.must(os.RemoveAll(dist))
	y.must(cluster.BuildRelease(y.ctx, dist, version, ""))

	y.operate("colloid cells upgrade --packages dist")
	for _, h := range y.hosts {
		// The host may just have booted.
		var running string
		y.await(func() (err error) {
			running, err = h.Run(y.ctx, "colloid version | grep 'meshd [0-9]'")
			return err
		})

		upgraded := strings.Contains(running, "meshd "+version)
		y.judge.Check(judge.Effective, expect(upgraded, "%s was upgraded to %s, but runs %s", h.Name, version, running))
	}
}

func (y *year) replaceDeadHost() {
	h, _ := y.victim()
	y.must(y.powerOff(h))
	y.sleep(y.seconds(20, 45))

	y.reinstall(h)
	y.operate("colloid cells replace " + h.Name)
	y.shareClusterFile()
}

func (y *year) replaceStolenHost() {
	h, id := y.victim()
	y.operate(fmt.Sprintf("colloid cells revoke %s --keep others", id))

	y.reinstall(h)
	y.operate("colloid cells replace " + h.Name)
	y.shareClusterFile()
}

func (y *year) reinstall(h *cluster.Host) {
	y.note("a fresh machine takes the place of %s", h.Name)
	y.must(h.Replace(y.ctx))
	y.installBackupKey(h)
}
