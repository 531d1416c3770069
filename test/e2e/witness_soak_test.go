package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// These are TestSyncVolumeLosesNoAcknowledgedWrite on two cells and a witness, and obey the same variables.

func TestTwoHostsLoseNoWriteWithOurWitness(t *testing.T) {
	testenv.Full(t)
	testenv.Admit(t, testenv.Exclusive) // not parallel: it saturates the disk
	soakPair(t, func(c *cluster.Cluster) (*cluster.Witness, error) { return c.StartWitness(t.Context()) })
}

func TestTwoHostsLoseNoWriteWithMinIO(t *testing.T) {
	testenv.Full(t)
	testenv.Admit(t, testenv.Exclusive) // not parallel: it saturates the disk
	minio := debimage.Installed(t, "conda/minio-server/bin/minio")
	soakPair(t, func(c *cluster.Cluster) (*cluster.Witness, error) { return c.StartBucketWitness(t.Context(), minio) })
}

func soakPair(t *testing.T, startWitness func(*cluster.Cluster) (*cluster.Witness, error)) {
	if !inPrivateMounts(t) {
		return
	}

	f := startSyncDatabases(t, 2)
	witness, err := startWitness(f.Cluster)
	f.must(err)
	f.must(witness.Configure())
	f.witness = witness

	const fullTier = "cut-spare cut-owner split cut-both-spare-returns hung-witness cut-both-owner-returns stale-survivor"
	f.soak(faultDeck{faults: pairFaults, fullTier: fullTier, soakCount: 50})
}

var pairFaults = []syncFault{
	{"cut-owner", 3, whenProtected((*syncFixture).cutOwner)},
	{"cut-spare", 1, whenProtected((*syncFixture).cutSpare)},
	{"cut-some", 3, (*syncFixture).cutSome},
	{"cut-both-owner-returns", 1, whenProtected(func(f *syncFixture) { f.cutBoth(f.owner) })},
	{"cut-both-spare-returns", 2, whenProtected(func(f *syncFixture) { f.cutBoth(f.others()[0]) })},
	{"stale-survivor", 2, whenProtected((*syncFixture).leaveStaleSurvivor)},
	{"split", 2, whenProtected((*syncFixture).split)},
	{"hung-witness", 2, whenProtected((*syncFixture).hangWitness)},
	{"pause-owner", 1, whenProtected(func(f *syncFixture) { f.isolateOwner(f.pause) })},
	{"partition-owner", 1, whenProtected(func(f *syncFixture) { f.isolateOwner(f.disconnect) })},
	{"pause-any", 1, func(f *syncFixture) { f.isolateBriefly(f.pause) }},
	{"one-way-any", 2, func(f *syncFixture) { f.isolateBriefly(f.deafen) }},
	{"kill-blockd", 1, func(f *syncFixture) { f.restartDaemon("blockd", unix.SIGKILL) }},
	{"drain", 1, (*syncFixture).drainOwner},
	{"replace-disk", 1, whenProtected((*syncFixture).replaceDisk)},
	{"rot-disk", 1, (*syncFixture).rotDisk},
	{"freeze-disk", 1, (*syncFixture).freezeDisk},
}

// whenProtected delays a fault until both cells promise an automatic failover. Two replicas survive only one fault at a time.
func whenProtected(fault func(*syncFixture)) func(*syncFixture) {
	return func(f *syncFixture) {
		f.served(f.Cells, "ok")
		f.must(cluster.WaitFor(f.t.Context(), 2*time.Minute, "an automatic failover", func(ctx context.Context) error {
			for _, cell := range []*cluster.Cell{f.others()[0], f.owner} {
				status, err := cell.Status(ctx)
				if err != nil {
					return err
				}
				if v := status.Volumes; len(v) == 0 || v[0].State != api.VolumeOK || v[0].Failover != "quorum" {
					return fmt.Errorf("%+v; %+v", v, status.Alarms)
				}
			}
			return nil
		}))

		f.watchdog.Reset(syncWatchdogPeriod)
		fault(f)
	}
}

func (f *syncFixture) cutSpare() {
	spare := f.others()[0]
	file, err := os.Create(filepath.Join(f.owner.Directory, "mountd/groups/db-0/live/lost+found/pause"))
	f.must(err)

	spare.Pause()
	began := time.Now()
	_, err = file.WriteString("one copy")
	f.must(err, file.Sync(), file.Close())
	f.t.Logf("writes paused for %.1f s", time.Since(began).Seconds())

	f.powerOff(spare)
	f.awaitWrites()
	f.powerOn(spare)
}

// cutBoth cuts the power of both cells, and expects every write from the one that returns.
func (f *syncFixture) cutBoth(survivor *cluster.Cell) {
	other := f.Except(survivor)[0]
	f.powerOff(f.owner, f.others()[0]) // an owner that outlived its spare would go on alone
	f.powerOn(survivor)
	f.awaitWrites()
	f.verify()
	f.powerOn(other)
}

// leaveStaleSurvivor lets the owner go on alone, and then brings back only the spare. The witness restarts in between.
func (f *syncFixture) leaveStaleSurvivor() {
	owner, spare := f.owner, f.others()[0]
	f.powerOff(spare)
	f.awaitWrites()
	f.powerOff(owner)
	f.must(f.witness.Kill(), f.witness.Start(f.t.Context()))

	f.powerOn(spare)
	f.awaitOutput(spare, "the witness has refused", "status")
	f.expectNoWrites(12 * time.Second) // it claims again in that time
	f.powerOn(owner)
}

// split separates the cells, while both reach the witness and the clients.
func (f *syncFixture) split() {
	f.must(f.Partition(f.owner))
	f.awaitWrites()
	time.Sleep(10 * time.Second) // until the other side has tried too
	f.awaitWrites()
	f.must(f.Heal())
}

// hangWitness shows that commits do not need the witness, and that its silence lets no side of a split go on.
func (f *syncFixture) hangWitness() {
	f.witness.Pause()
	f.awaitWrites()
	f.must(f.Partition(f.owner))
	time.Sleep(3 * time.Second) // for the replies that are under way

	// A host that has already missed the witness has reserved the casting vote for the owner.
	status, err := f.owner.Status(f.t.Context())
	f.must(err)
	if status.Volumes[0].Witness != "" {
		f.expectNoWrites(12 * time.Second)
		f.awaitOutput(f.owner, "cannot use the witness", "status")
	}

	// Both sides are claiming by now, and either may win.
	f.witness.Resume()
	f.awaitWrites()
	f.must(f.Heal())
}

func (f *syncFixture) expectNoWrites(period time.Duration) {
	before := f.written()
	time.Sleep(period)
	for db, after := range f.written() {
		if len(after) != len(before[db]) {
			f.t.Fatalf("%s has acknowledged a write without a majority", db.name)
		}
	}
}
