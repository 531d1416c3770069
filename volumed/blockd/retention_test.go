package blockd

import (
	"slices"
	"testing"
	"time"

	"colloid.net/internal/retention"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/blockpb"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/undo"
	"colloid.net/volumed/holder"
)

var usualRetention = retentionPolicy{Policy: retention.Policy{Keep: 1, Hours: 168}}

// rankHourly numbers snapshots from 1, puts them an hour apart, and ranks them.
func (p retentionPolicy) rankHourly(snapshots ...undo.Snapshot) ranking {
	for i := range snapshots {
		snapshots[i].ID = uint64(i + 1)
		snapshots[i].Time = int64(i) * int64(time.Hour)
	}
	return p.rank(undo.State{Snapshots: snapshots}, func(undo.Snapshot) bool { return false })
}

func (r ranking) ids() (ids []uint64) {
	for _, s := range r {
		ids = append(ids, s.id)
	}
	return ids
}

// oneOfEach returns snapshots from the most to the least valuable, so that their ages cannot explain the order of eviction.
func oneOfEach(p retentionPolicy) ranking {
	return p.rankHourly(
		undo.Snapshot{Reason: volumepb.ReasonBeforeRelease, IsGood: true}, undo.Snapshot{Destinations: []uint64{7}},
		undo.Snapshot{Reason: volumepb.ReasonBeforeRelease}, undo.Snapshot{}, undo.Snapshot{},
	)
}

func TestTheOrderOfEviction(t *testing.T) {
	room := volumeRoom{Room: replica.Room{Crowded: 10 << 30, Critical: 14 << 30, DiskSize: 80 << 30}, isKnown: true}
	onDisks := func(allocated, bytesEach int64) func(ranking) ranking {
		return func(r ranking) ranking {
			u := historyUsage{measurement: measurement{ranking: r}}
			u.all.Discarded = bytesEach * int64(len(r))
			u.needed.Discarded = u.all.Discarded - bytesEach*int64(len(r.where(rankedSnapshot.isSpare)))
			u.protected.Discarded = bytesEach * int64(len(r.protected()))
			return u.surplus(room, allocated)
		}
	}
	withLargeBase := func(r ranking) ranking {
		u := historyUsage{measurement: measurement{ranking: r}}
		u.all.Discarded = 1 << 30
		u.needed.Discarded = 1 << 30
		return u.surplus(room, 15<<30)
	}
	whileWaiting := func(mayYield bool) func(ranking) ranking {
		return func(r ranking) ranking { return r.forWaitingWrites(func(rankedSnapshot) bool { return mayYield }) }
	}

	for name, test := range map[string]struct {
		choose func(ranking) ranking
		want   []uint64
	}{
		"ample space":          {onDisks(9<<30, 1<<30), nil},
		"a crowded disk":       {onDisks(11<<30, 1<<30), []uint64{4, 5, 3}},
		"nearly full disks":    {onDisks(15<<30, 1<<30), []uint64{4, 5, 3, 2}},
		"a large backup base":  {withLargeBase, []uint64{4, 5, 3, 2}},
		"a negligible history": {onDisks(15<<30, 1<<20), nil},
		"writes wait":          {whileWaiting(false), []uint64{4, 5, 3, 2}},
		"all are outgrown":     {whileWaiting(true), []uint64{4, 5, 3, 2, 1}},
	} {
		var evicted ranking
		for r := oneOfEach(usualRetention); len(test.choose(r)) > 0; {
			evicted = append(evicted, test.choose(r)...)
			r = r.where(func(s rankedSnapshot) bool { return !evicted.has(s.id) })
		}
		if !slices.Equal(evicted.ids(), test.want) {
			t.Errorf("%s: the snapshots %v give way, want %v", name, evicted.ids(), test.want)
		}
	}
}

func TestOnlyRepeatedOverwritesExceedTheBudget(t *testing.T) {
	const data = 10 << 30
	for cost, isThinned := range map[undo.Cost]bool{{Records: data}: false, {Discarded: 3 * data}: false, {Records: 3 * data}: true} {
		u := historyUsage{measurement: measurement{ranking: oneOfEach(usualRetention), dataMax: data, all: cost}}
		if got := u.surplus(volumeRoom{}, 0); got.has(4) != isThinned {
			t.Errorf("with %+v, the snapshots %v give way", cost, got.ids())
		}
	}
}

func TestWhatKeepsASnapshotFromExpiring(t *testing.T) {
	short := retention.Policy{Keep: 1, Hours: 1}
	for name, test := range map[string]struct {
		policy       retentionPolicy
		destinations []uint64
		age          int
		expires      bool
	}{
		"nothing":                  {retentionPolicy{Policy: short}, nil, 5, true},
		"a backup destination":     {retentionPolicy{Policy: short}, []uint64{7}, 30, false},
		"an abandoned destination": {retentionPolicy{Policy: short}, []uint64{7}, 60, true},
		"unknown settings":         {retentionPolicy{}, nil, 60, false},
		"host policy":              {retentionPolicy{short, true}, nil, 5, false},
	} {
		snapshots := make([]undo.Snapshot, test.age)
		snapshots[0].Destinations = test.destinations
		if expired := test.policy.rankHourly(snapshots...).expired(); expired.has(1) != test.expires {
			t.Errorf("%s: the snapshots %v expire", name, expired.ids())
		}
	}

	if len(retentionPolicy{}.rankHourly(make([]undo.Snapshot, holder.SnapshotsMax)...).expired()) == 0 {
		t.Error("a volume with the most snapshots can take no further one")
	}
	if got := oneOfEach(retentionPolicy{short, true}).forWaitingWrites(rankedSnapshot.isSpare); len(got) > 0 {
		t.Errorf("the snapshots %v give way against host policy", got.ids())
	}
}

func (o *soleOwner) awaitSnapshots(ids ...uint64) {
	o.t.Helper()
	o.await("the expected snapshots", func() bool { return slices.Equal(o.volume.usage.ranking.ids(), ids) && !o.volume.usage.isUntidy })
}

func TestSnapshotsExpireUnlessTheyAreReadOrRestored(t *testing.T) {
	testenv.Full(t)
	o := newSoleOwner(t)

	var ids []uint64
	for _, letters := range []string{"a", "b", "c", "d"} {
		o.fill(letters)
		ids = append(ids, o.take())
	}

	reader := o.session()
	_, err := reader.Open(ids[0])
	mustSucceed(t, err)
	_, err = o.session().Verify(ids[1], holder.Undo{})
	mustSucceed(t, err)

	o.volume.want.Store(&blockpb.Desired{Volume: 1, Keep: 1}) // another volume's ID keeps it from changing the mount
	o.awaitSnapshots(ids[3], ids[1], ids[0])
	reader.Close()
	o.awaitSnapshots(ids[3], ids[1])
}

func TestProtectedSnapshotsAreNotFreeSpace(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("abcd")
	protected := o.takeFor(volumepb.ReasonManual)
	for extent := int64(4); extent < 8; extent++ {
		mustSucceed(t, o.Write(make([]byte, 512), extent*extentSize))
	}

	o.take()
	o.fill("--------")

	v := o.volume
	o.await("the measurement", func() bool { return v.usage.size == 8*extentSize && v.usage.all.Total() == v.usage.size })
	v.do(func() {
		if got, want := v.holderRoom().Capacity, wholeMiB(v.room.Capacity)-4*extentSize; got != want {
			t.Errorf("the file system may take %d bytes, want %d", got, want)
		}
		if h := v.usage.describe(); h.SizeMib != 2 || h.ProtectedMib != 1 || v.usage.protected.Largest != protected {
			t.Errorf("the status is %v", h)
		}
	})

	if listed := o.list(); !listed[0].IsProtected || *listed[0].Frees != 0 || *listed[1].Frees != 4*extentSize {
		t.Errorf("the snapshots are %+v", listed)
	}
}

func TestTheLossOfAProtectedSnapshotIsReportedUntilAnotherIsTaken(t *testing.T) {
	testenv.Full(t)
	o := newSoleOwner(t)
	o.fill("a")
	protected := o.takeFor(volumepb.ReasonManual)
	(&janitor{history: o.history}).evict(o.history.rank())

	o.stop()
	o.start(2)
	o.await("the alarm", func() bool { return o.volume.status.Load().GetHistory().GetLost() == protected })
	o.takeFor(volumepb.ReasonManual)
	o.await("its end", func() bool { return o.volume.status.Load().GetHistory().GetLost() == 0 })
}

func TestWhichProtectedSnapshotsYieldToTheirOwnVolume(t *testing.T) {
	const day = 24 * time.Hour
	good, backedUp := &blockpb.Desired{ReleaseGood: true}, &blockpb.Desired{ReleaseGood: true, BackedUpSince: 1}

	for name, test := range map[string]struct {
		want                       *blockpb.Desired
		now                        time.Duration
		isNeighbour, isUndeletable bool
		yielding                   []uint64
	}{
		"young":                  {want: good, now: day},
		"a day old":              {want: good, now: 2 * day, yielding: []uint64{3, 2}},
		"a backup predates them": {want: backedUp, now: day, yielding: []uint64{3, 2}},
		"a later backup":         {want: &blockpb.Desired{ReleaseGood: true, BackedUpSince: int64(day)}, now: day},
		"an unproven release":    {want: &blockpb.Desired{BackedUpSince: 1}, now: 2 * day, yielding: []uint64{2}},
		"a neighbour has grown":  {want: backedUp, now: 2 * day, isNeighbour: true},
		"host policy":            {want: backedUp, now: 2 * day, isUndeletable: true},
	} {
		policy := retentionPolicy{usualRetention.Policy, test.isUndeletable}
		r := policy.rankHourly(undo.Snapshot{Reason: volumepb.ReasonManual}, undo.Snapshot{Reason: volumepb.ReasonBeforeRestore},
			undo.Snapshot{Reason: volumepb.ReasonBeforeRelease, IsGood: true})

		policy.supersede(r, test.want, time.Unix(0, int64(test.now)), func(uint64) bool { return !test.isNeighbour })
		if got := r.where(rankedSnapshot.isSpare).ids(); !slices.Equal(got, test.yielding) {
			t.Errorf("%s: the snapshots %v yield, want %v", name, got, test.yielding)
		}
	}
}

func TestASupersededSnapshotIsMissedOnlyWithoutABackup(t *testing.T) {
	o := newSoleOwner(t)
	for _, isBackedUp := range []bool{true, false} {
		o.fill("a")
		s := rankedSnapshot{id: o.takeFor(volumepb.ReasonBeforeRelease), isSuperseded: true, isBackedUp: isBackedUp}
		(&janitor{history: o.history}).evict(ranking{s})
		if loss := o.history.log.State().Loss; (loss.Snapshot == s.id) == isBackedUp {
			t.Errorf("backed up: %t; the loss is %+v", isBackedUp, loss)
		}
	}
}

func TestAProtectedSnapshotYieldsOnlyIfItsVolumeHasFilledTheDisk(t *testing.T) {
	testenv.Full(t)
	for name, test := range map[string]struct {
		letters string
		others  int64
		waited  time.Duration
		yields  bool
	}{
		"a migration":   {"xxxxxxxx", 0, noSpaceTimeout, true},
		"a short wait":  {"xxxxxxxx", 0, time.Second, false},
		"a log file":    {"xxxxxxxx", 100 << 20, noSpaceTimeout, false},
		"deleted files": {"--------", 0, noSpaceTimeout, false},
		"a freed disk":  {"xxxxxxxx", -500 << 20, noSpaceTimeout, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newSoleOwner(t)
			setRoom := func(room int64) {
				o.taken.Store(1<<30 - room)
				o.await("the new room", func() bool { return o.volume.room.isKnown && (o.volume.room.Potential-room)/(50<<20) == 0 })
			}

			o.fill("abcdefgh")
			setRoom(0)
			o.awaitSnapshots(o.takeFor(volumepb.ReasonManual))

			o.fill(test.letters)
			setRoom(-test.others)

			(&janitor{history: o.history}).yieldToWrites(test.waited)
			if left := o.list(); (len(left) == 0) != test.yields {
				t.Errorf("the snapshots %+v are left", left)
			}
		})
	}
}

func TestADeletedSnapshotCountsAsFreeSpaceUntilItIsCollected(t *testing.T) {
	o := newSoleOwner(t)
	for _, letters := range []string{"aaaaaaaa", "bbbbbbbb", "cccccccc"} {
		o.fill(letters)
		o.take()
	}

	// The test takes the janitor's steps itself.
	o.history.cancel()
	o.history.workers.Wait()
	j := &janitor{history: o.history}

	o.taken.Store(1<<30 + extentSize)
	o.history.refreshRoom()
	testenv.Eventually(t, "the shortage", func() bool { return j.conditions().isShort() })
	mustSucceed(t, j.measure())
	evictable := j.conditions().evictable()

	j.tidy()
	j.tidy()
	if left := len(j.rank()); left != 2 {
		t.Errorf("%d of 3 snapshots are left, although the space of one ends the shortage", left)
	}
	if now := j.conditions().evictable(); now != evictable {
		t.Errorf("the other volumes count on %d bytes instead of %d, although none are freed yet", now, evictable)
	}
}

func TestAHistoryIsMeasuredBeforeItsGrowthFillsTheDisk(t *testing.T) {
	o := newSoleOwner(t)
	o.fill("aaaaaaaa")
	o.take()

	// The test takes the janitor's steps itself. The last measurement was slow, so the next one is far off.
	o.history.cancel()
	o.history.workers.Wait()
	j := &janitor{history: o.history, measureDue: time.Now().Add(time.Hour)}
	mustSucceed(t, j.measure())

	o.fill("bbbbbbbb")
	if j.refresh(j.conditions()) {
		t.Error("the history was measured early, although the disk has plenty of space")
	}

	const free = 4 * extentSize
	o.taken.Store(1<<30 - free)
	var c *conditions
	testenv.Eventually(t, "the disk's measurement", func() bool {
		o.history.refreshRoom()
		c = j.conditions()
		return !c.isShort() && c.room.Crowded-c.allocated <= free
	})
	if !j.refresh(c) {
		t.Error("the history was not measured, although it has grown by more than the space that is left")
	}
}
