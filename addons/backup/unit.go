// Package backup is the backup unit. It saves a cluster's volumes and definitions to a restic repository, and reads them
// back for "colloid restore".
//
// The unit treats meshd as compromised. The destination, its credentials, the schedule and the retention come only from
// backup.policy. Requests can list backups, read one or ask for a new one, and no backup displaces an older one; see
// [Retention]. In turn, meshd lets the unit change nothing: a restore writes with the operator's own rights.
package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/internal/policyfile"
	"colloid.net/internal/ratelog"
	"colloid.net/internal/safepath"
	"colloid.net/ipc/api"
)

const (
	reportInterval = 500 * time.Millisecond
	// requestsPerDay keeps a member from filling the repository with snapshots.
	requestsPerDay = 100
	// lockedDelay is how long maintenance waits for another process to unlock the repository.
	lockedDelay = 10 * time.Minute
	// prunesMax limits the runs of restic prune after one full backup.
	prunesMax  = 200
	memoryFile = "repository.json"
)

// Run makes backups until ctx is cancelled or the policy has no destination.
func Run(ctx context.Context, socket string, options policyfile.Options) {
	file := policyfile.Open(options, ParsePolicy)
	cell := source{api.SocketDialer(socket)}
	for ctx.Err() == nil {
		switch {
		case file.Policy().Destination != "":
			newUnit(cell, file.Policy(), options.Directory).run(ctx, file)
		case file.Err() != nil: // the operator believes that backups are set up
			_, _ = cell.sync(api.BackupHost{Destination: "an unknown destination", State: api.BackupIdle, Problem: file.Err().Error()})
			sleep(ctx, reportInterval)
			file.Refresh()
		case withdraw(cell, options.Directory):
			return
		default:
			sleep(ctx, reportInterval)
			file.Refresh()
		}
	}
}

// withdraw removes the host's records from the cluster, and reports whether there is nothing left to do.
func withdraw(cell source, directory string) bool {
	_, err := cell.sync(api.BackupHost{})
	_, absent := os.Stat(filepath.Join(directory, memoryFile))
	if err == nil {
		_ = os.Remove(filepath.Join(directory, memoryFile)) // most hosts have none
	}
	return err == nil || absent != nil
}

func sleep(ctx context.Context, d time.Duration) { sleepUnless(ctx, d, nil) }

// sleepUnless sleeps for d, or until ctx ends or the channel receives.
func sleepUnless(ctx context.Context, d time.Duration, signalled <-chan struct{}) {
	select {
	case <-ctx.Done():
	case <-signalled:
	case <-time.After(d):
	}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// unit makes the backups to one destination, with one set of credentials.
type unit struct {
	source        source
	repository    *repository
	requests      chan order   // for a backup now
	deferred      atomic.Int32 // requests that wait for the uploader
	uploader      uploader
	shared        sharedFiles
	isMaintaining atomic.Bool
	wantsTurn     chan struct{} // signalled to report at once
	hasReported   chan struct{} // signalled after each report
	acceptMutex   sync.Mutex    // see awaitRequest
	listMutex     sync.Mutex    // allows one listing at a time, and guards lastStall
	lastStall     stall
	verifyMutex   sync.Mutex // allows one api.BackupVerify at a time

	waiters            atomic.Int32 // requests for a backup that have no result yet
	isAwaitedElsewhere atomic.Bool  // another host has such a request

	mutex      sync.Mutex // guards the fields below
	schedule   schedule
	state      string
	isGranted  bool // meshd has given this host the turn that it is waiting for
	readers    int  // restores that are reading the repository
	remembered memory
}

// order asks for a backup. The zero value is one by the schedule.
type order struct {
	requestedAt  time.Time
	isFull       bool
	acceptsOlder bool
	isRepeated   bool // after errDeferred
	done         chan<- result
}

type result struct {
	backup api.Backup
	err    error
}

func newUnit(cell source, policy Policy, directory string) *unit {
	u := &unit{
		source: cell, repository: &repository{policy: policy, directory: directory}, requests: make(chan order),
		schedule: schedule{policy: policy}, state: api.BackupIdle, wantsTurn: make(chan struct{}, 1), hasReported: make(chan struct{}, 1),
	}

	text, err := os.ReadFile(filepath.Join(directory, memoryFile))
	if err == nil {
		err = json.Unmarshal(text, &u.remembered)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		slog.Warn("cannot read the record of earlier backups, so the schedule starts again", "error", err)
	}
	if err == nil && u.remembered.Destination == policy.Destination {
		u.schedule.memory = u.remembered
	}

	u.schedule.memory.Destination = policy.Destination
	return u
}

// update calls f with the mutex held, and persists what it changes in the schedule's memory.
func (u *unit) update(f func(s *schedule, now time.Time)) {
	u.mutex.Lock()
	defer u.mutex.Unlock()

	f(&u.schedule, time.Now())
	if u.schedule.memory == u.remembered {
		return
	}

	text, _ := json.Marshal(u.schedule.memory) // these types always marshal
	if err := safepath.WriteFile(filepath.Join(u.repository.directory, memoryFile), text, 0o600); err != nil {
		ratelog.Warn("cannot save the state of the repository yet", "error", err)
		return
	}
	u.remembered = u.schedule.memory
}

func (u *unit) policy() (policy Policy) {
	u.update(func(s *schedule, _ time.Time) { policy = s.policy })
	return policy
}

// holds evaluates a condition of the schedule.
func (u *unit) holds(condition func(s *schedule, now time.Time) bool) (holds bool) {
	u.update(func(s *schedule, now time.Time) { holds = condition(s, now) })
	return holds
}

// run returns when ctx is cancelled or the policy names another repository. Other changes interrupt nothing.
func (u *unit) run(ctx context.Context, file *policyfile.File[Policy]) {
	if err := os.RemoveAll(u.repository.temporaryDirectory()); err != nil {
		slog.Warn("cannot clear the temporary directory", "error", err)
	}

	defer u.uploader.stop()
	defer u.shared.expire(0)

	var group sync.WaitGroup
	defer group.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	group.Go(func() { u.work(ctx) })
	group.Go(func() { u.accept(ctx) })
	group.Go(func() { u.watchFiles(ctx) })
	group.Go(func() { u.watchFileSystems(ctx) })
	group.Go(func() { u.watchLineages(ctx) })
	for ctx.Err() == nil && file.Policy().hasSameRepository(u.repository.policy) {
		u.update(func(s *schedule, now time.Time) { s.setPolicy(file.Policy(), now) })
		u.shared.expire(sharedLifetime)
		u.report(file.Err())
		signal(u.hasReported)
		sleepUnless(ctx, reportInterval, u.wantsTurn)
		file.Refresh()
	}
}

func (u *unit) report(policyErr error) {
	var report api.BackupHost
	u.update(func(s *schedule, now time.Time) {
		s.policyErr = policyErr
		report = s.report(u.state, now)
		report.Requested = u.waiters.Load() > 0
		if (u.readers > 0 || u.keepsTurn()) && u.state == api.BackupIdle { // other hosts must not prune meanwhile
			report.State = api.BackupRunning
		}
	})

	turn, err := u.source.sync(report)
	if err != nil {
		ratelog.Warn("cannot report to meshd, which may be starting", "error", err)
		return
	}

	u.isAwaitedElsewhere.Store(turn.IsAwaited)
	u.update(func(s *schedule, now time.Time) {
		s.observe(turn, now)
		u.isGranted = turn.Granted && u.state == api.BackupWaiting
	})
}

// work does one thing at a time to the repository.
func (u *unit) work(ctx context.Context) {
	isListingDue := func(s *schedule, now time.Time) bool { return !now.Before(s.listing.notBefore) }
	isReachable := func(s *schedule, _ time.Time) bool { return s.listing.failure == nil }
	for ctx.Err() == nil {
		select {
		case o := <-u.requests:
			u.execute(ctx, o)
			continue
		case <-time.After(reportInterval):
		case <-ctx.Done():
			return
		}

		switch {
		case u.holds(isListingDue):
			_, _ = u.list(ctx) // the schedule records a failure
		case !u.holds(isReachable): // the next listing finds out when that changes
		case u.holds((*schedule).isMaintenanceNext):
			u.maintain(ctx)
		case u.holds((*schedule).isBackupDue):
			_, _ = u.backUp(ctx, order{}) // the schedule records a failure
		}
	}
}

// execute makes a requested backup. If that needs a slow upload, the request returns to the queue once the upload has ended.
func (u *unit) execute(ctx context.Context, o order) {
	backup, err := u.backUp(ctx, o)
	if !errors.Is(err, errDeferred) {
		o.done <- result{backup, err}
		return
	}

	if u.deferred.Load() >= requestsMax {
		o.done <- result{err: fmt.Errorf("%d requests are already waiting for a volume's upload", requestsMax)}
		return
	}

	o.isRepeated = true
	u.deferred.Add(1)
	go func() {
		defer u.deferred.Add(-1)

		awaitUploads(ctx, u.uploader.running())
		select {
		case u.requests <- o:
		case <-ctx.Done():
		}
	}()
}

// stall is the end of a listing that the destination did not answer.
type stall struct {
	at  time.Time
	err error
}

// list reads the catalog, and updates the schedule from it.
func (u *unit) list(ctx context.Context) (catalog, error) {
	asked := time.Now()
	u.listMutex.Lock()
	defer u.listMutex.Unlock()

	// Otherwise each caller in the queue would add a timeout of its own to the wait of the next.
	if u.lastStall.at.After(asked) {
		return nil, u.lastStall.err
	}

	began := time.Now()
	c, err := u.repository.list(ctx)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil && time.Since(began) >= idleTimeout {
		u.lastStall = stall{time.Now(), err}
	}

	u.update(func(s *schedule, now time.Time) { err = s.listed(c, err, now) })
	if err != nil && !errors.Is(err, errNoRepository) {
		slog.Error("cannot read the repository", "error", err)
	}

	return c, err
}

func (u *unit) setState(state string) {
	u.update(func(*schedule, time.Time) {
		u.state = state
		u.isGranted = false
	})
}

// keepsTurn reports whether this host has work in progress between its backups.
func (u *unit) keepsTurn() bool { return u.uploader.isBusy() || u.isMaintaining.Load() }

// takeTurnForOtherWork is like takeTurn for work that is no scheduled backup.
func (u *unit) takeTurnForOtherWork(ctx context.Context) bool { return u.takeTurn(ctx, false) }

// takeTurn waits until no other host is working, and reports false if it has given up. The caller must set the state to idle
// afterwards. Only a scheduled backup waits longer for a host that rests.
func (u *unit) takeTurn(ctx context.Context, isScheduledBackup bool) (hasTurn bool) {
	defer u.setState(api.BackupRunning)
	if u.keepsTurn() {
		return true
	}

	u.setState(api.BackupWaiting)
	signal(u.wantsTurn)
	began := time.Now()
	isOver := func(s *schedule, now time.Time) bool {
		hasTurn = u.isGranted
		return hasTurn || now.Sub(began) > s.turnTimeout(isScheduledBackup && u.waiters.Load() == 0)
	}

	for ctx.Err() == nil && !u.holds(isOver) {
		sleepUnless(ctx, reportInterval, u.hasReported)
	}

	u.update(func(s *schedule, now time.Time) { s.noteTurn(hasTurn, now) })
	return hasTurn
}

// backUp makes a backup. Unless it was requested, it does nothing if another host has made one in the meantime.
func (u *unit) backUp(ctx context.Context, o order) (api.Backup, error) {
	isRequested := !o.requestedAt.IsZero()
	hasTurn := u.takeTurn(ctx, !isRequested)
	defer u.setState(api.BackupIdle)

	c, err := u.list(ctx)
	isNew := errors.Is(err, errNoRepository)
	switch {
	case err != nil && !isNew:
		return api.Backup{}, err
	case isRequested && c.requestedSince(time.Now().Add(-24*time.Hour)) >= requestsPerDay:
		return api.Backup{}, fmt.Errorf("%d backups were requested within 24 hours, which is the limit; the schedule continues", requestsPerDay)
	case !isRequested && !u.holds((*schedule).isBackupDue):
		return api.Backup{}, nil
	}

	began := time.Now()
	backup, err := u.save(ctx, isNew, hasTurn, o)
	if ctx.Err() != nil {
		return api.Backup{}, errors.New("the backup was interrupted, because the unit is stopping or its destination has changed")
	}
	if errors.Is(err, errUnchanged) {
		u.update(func(s *schedule, _ time.Time) { s.unchanged(backup) })
		return backup, nil
	}
	if errors.Is(err, errDeferred) {
		return backup, err
	}

	isOtherHostPruning := !hasTurn && errors.Is(err, errLocked)
	if errors.Is(err, errNothingToSave) || isOtherHostPruning {
		u.update(func(s *schedule, now time.Time) { s.saving.succeed(now.Add(retryDelay)) })
		return backup, err
	}

	u.update(func(s *schedule, now time.Time) { s.saved(backup, err, now) })
	if err != nil {
		slog.Error("backup failed", "error", err)
		return backup, err
	}

	slog.Info("backup complete", "id", backup.ID, "full", backup.Full, "volumes", len(backup.Volumes),
		"duration", time.Since(began).Round(time.Second))
	_, err = u.list(ctx)
	return backup, err
}

func (u *unit) save(ctx context.Context, isNew, hasTurn bool, o order) (api.Backup, error) {
	j := newJob(u.source, u.repository, !o.requestedAt.IsZero())
	j.requestedAt, j.isRepeated, j.mustBeFull = o.requestedAt, o.isRepeated, o.isFull
	j.acceptsOlder = o.acceptsOlder
	j.every = u.policy().Every
	j.uploader = &u.uploader
	if !j.Requested {
		j.backgroundPace = u.backgroundPace()
	}
	if !j.Requested && hasTurn { // otherwise it is late already
		j.pace = &pace{ratio: 2, until: j.Time.Add(u.policy().restWindow()), isAwaited: u.isAwaited}
	}

	var hasFailed bool
	u.update(func(s *schedule, now time.Time) {
		// The host that has the turn may be making the full backup.
		j.isFullOverdue = s.isFullOverdue(now)
		j.Full = o.isFull || j.isFullOverdue || (hasTurn && s.isFullDue(now))
		j.isUploadElsewhere = s.isUploadElsewhere(now)
		j.catalog = s.catalog
		maps.Copy(j.distrusted, s.distrusted)
		s.attempted = now
		hasFailed = s.saving.failure != nil
	})

	var err error
	switch {
	case isNew:
		err = u.repository.create(ctx)
	case j.Full || j.Requested || hasFailed || !hasTurn: // each run of restic takes a second
		err = u.repository.unlock(ctx)
	}
	if err != nil {
		return api.Backup{}, err
	}

	backup, err := j.save(ctx)
	u.update(func(s *schedule, _ time.Time) { s.distrusted = j.distrusted })
	return backup, err
}

// maintain makes the checks that are due, and then, after a full backup, removes the backups that have expired.
func (u *unit) maintain(ctx context.Context) {
	hasWork := func(s *schedule, now time.Time) bool {
		return s.isCheckDue(now) || s.isChainCheckDue(now) || len(s.expired(now)) > 0
	}
	var err error
	if u.holds(hasWork) {
		isFree := u.takeTurnForOtherWork(ctx) && !u.uploader.isBusy()
		defer u.setState(api.BackupIdle)
		if !isFree && u.holds((*schedule).postponeMaintenance) {
			return
		}

		u.isMaintaining.Store(true)
		defer u.isMaintaining.Store(false)
		err = u.checkAndExpire(ctx)
	}

	u.update(func(s *schedule, now time.Time) {
		s.hasSavedLast = false
		s.postponedSince = time.Time{}
		switch {
		case ctx.Err() != nil:
		case errors.Is(err, errLocked):
			slog.Info("maintenance is postponed", "reason", err)
			s.maintenance.notBefore = now.Add(min(lockedDelay, s.policy.Every))
		case err != nil:
			slog.Error("maintenance failed", "error", err)
			s.maintenance.fail(err, now, min(s.policy.CheckEvery, archiveInterval))
		default:
			s.maintenance.succeed(now)
			s.memory.NeedsMaintenance = false
		}
	})
}

func (u *unit) checkAndExpire(ctx context.Context) error {
	if err := u.repository.unlock(ctx); err != nil {
		return err
	}

	if u.holds((*schedule).isCheckDue) {
		if err := u.check(ctx); err != nil {
			return err
		}
	}

	if u.holds((*schedule).isChainCheckDue) {
		if _, err := u.list(ctx); err != nil {
			return err
		}
		u.checkChain(ctx)
	}

	// restic needs the repository for itself, and the catalog must show all that the uploads have saved.
	u.uploader.stop()
	if _, err := u.list(ctx); err != nil {
		return err
	}

	var expired []string
	u.update(func(s *schedule, now time.Time) {
		if u.readers == 0 && s.memory.NeedsMaintenance { // otherwise the next full backup catches up
			expired = s.expired(now)
		}
	})
	if len(expired) == 0 {
		return nil
	}

	slog.Info("removing expired backups", "snapshots", len(expired))
	if err := u.repository.forget(ctx, expired); err != nil {
		return fmt.Errorf("remove expired backups: %w", err)
	}
	return u.prune(ctx)
}

// prune frees the space of removed backups in steps, and makes the backups that fall due in between.
func (u *unit) prune(ctx context.Context) error {
	hasReaders := func(*schedule, time.Time) bool { return u.readers > 0 }
	for range prunesMax {
		mayHaveMore, err := u.repository.prune(ctx)
		if err != nil {
			return fmt.Errorf("free the space of expired backups: %w", err)
		}
		if !mayHaveMore {
			break
		}

		u.backUpIfDue(ctx)
		if u.uploader.isBusy() || u.holds(hasReaders) {
			break // the next full backup catches up
		}
	}
	return nil
}

func (u *unit) backUpIfDue(ctx context.Context) {
	isDue := func(s *schedule, now time.Time) bool {
		mayList := s.listing.failure == nil || !now.Before(s.listing.notBefore)
		return mayList && s.isBackupDue(now)
	}
	if ctx.Err() == nil && u.holds(isDue) {
		_, _ = u.backUp(ctx, order{}) // the schedule records a failure
	}
}

// backUpDuring makes the scheduled backups until read has returned. read can take hours, and must not lock the repository.
func (u *unit) backUpDuring(ctx context.Context, read func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		read()
	}()

	for {
		select {
		case <-done:
			return
		case <-time.After(reportInterval):
			u.backUpIfDue(ctx)
		}
	}
}

// check records damage. A check that could not run is only an error.
func (u *unit) check(ctx context.Context) error {
	var err error
	u.backUpDuring(ctx, func() { err = u.repository.check(ctx, "--no-lock") })

	// Without its lock, restic can take a backup in progress for damage.
	if errors.Is(err, errDamaged) {
		u.uploader.stop()
		err = u.repository.check(ctx)
	}
	if err != nil && !errors.Is(err, errDamaged) {
		return fmt.Errorf("check the repository: %w", err)
	}

	u.update(func(s *schedule, now time.Time) {
		if err != nil && s.memory.Damage == "" { // the next backup must know whether it can build on the last one
			s.suspects = append(s.suspects, s.catalog.of(s.cluster, now).filesOfNewest()...)
		}

		s.memory.Checked = now
		s.memory.Damage = ""
		if err != nil {
			s.memory.Damage = err.Error()
		}
	})

	return err
}
