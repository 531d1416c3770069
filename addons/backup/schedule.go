package backup

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
)

const (
	// firstDelay is the longest wait for a cluster's first backup. It lets a deployment or a restore finish.
	firstDelay = 10 * time.Minute
	// retryDelay follows the first failure. It doubles with each further one.
	retryDelay = time.Minute
	// listInterval is how often an idle host reads the catalog, which also tests its credentials.
	listInterval = time.Hour
	// A backup may be late by graceIntervals intervals before it is overdue, within these limits, or by a quarter of one.
	graceIntervals = 3
	graceMin       = time.Minute
	graceMax       = 15 * time.Minute
	// archiveInterval is the time between full backups. The repository is pruned after each.
	archiveInterval = 24 * time.Hour
	// postponeMax is how long a full backup or maintenance waits for an upload or for another host. Other backups go on meanwhile.
	postponeMax = archiveInterval / 2
)

// task is recurring work, and its last failure.
type task struct {
	notBefore time.Time
	failure   error
	failedAt  time.Time
	failures  int
}

func (t *task) succeed(next time.Time) { *t = task{notBefore: next} }

// fail schedules another attempt, at most limit from now.
func (t *task) fail(err error, now time.Time, limit time.Duration) {
	const doublingsMax = 16
	t.notBefore = now.Add(min(retryDelay<<min(t.failures, doublingsMax), limit))
	t.failure = err
	t.failedAt = now
	t.failures++
}

// schedule decides what is due. The repository is its record: each host reads there when the last backup was made, so
// a host takes over simply by finding that a backup is due.
type schedule struct {
	policy    Policy
	policyErr error

	cluster   string
	busySince time.Time // since when the cluster has had workloads, or zero
	catalog   catalog
	// current is the last backup that this host has found unnecessary, because it would have equalled the newest one.
	current api.Backup
	// outdated is the ID of a backup whose successor is due at once; see watchLineages.
	outdated string
	// distrusted has the volumes whose next backup must not build on their chains, because their last difference has failed.
	distrusted map[string]bool
	// suspects are the files that a restore or a check has cast doubt on, until watchFiles has read them.
	suspects []storedFile

	// completing fails when this host makes a backup that lacks a part. That backup still counts for all other projects.
	completing task

	listing, saving, maintenance, reading task
	hasSavedLast                          bool      // the last work was an attempt at a backup, and not maintenance
	attempted                             time.Time // when this host last began a backup, or zero
	fsckNotBefore                         time.Time
	postponedSince                        time.Time // when maintenance first had to wait, or zero
	withoutTurnSince                      time.Time // since when this host has waited in vain for its turn, or zero
	memory                                memory
}

// memory is what the unit remembers about its destination across restarts.
type memory struct {
	Destination   string    `json:"destination"`
	HasRepository bool      `json:"has_repository"`
	Checked       time.Time `json:"checked,omitzero"`
	Damage        string    `json:"damage,omitempty"`
	// ChainChecked is when a chain was last compared with its volume.
	ChainChecked time.Time `json:"chain_checked,omitzero"`
	// LastFull is the ID of the last full backup that this host has made.
	LastFull string `json:"last_full,omitempty"`
	// These are like Checked and Damage for e2fsck on the synchronous volumes.
	FileSystemsChecked time.Time `json:"file_systems_checked,omitzero"`
	Corruption         string    `json:"corruption,omitempty"`
	// NeedsMaintenance is set if this host has made a full backup, and has not yet pruned.
	NeedsMaintenance bool `json:"needs_maintenance,omitempty"`
	// Cluster is that of this host's last backup. If it has ever changed, Joined is when. meshd names the cluster, and must
	// not be able to have the earlier backups of another one expired.
	Cluster string    `json:"cluster,omitempty"`
	Joined  time.Time `json:"joined,omitzero"`
	// Every is the policy's interval. If that has changed, EveryBefore is the previous one, and EveryChanged the time of the change.
	Every        time.Duration `json:"every,omitempty"`
	EveryBefore  time.Duration `json:"every_before,omitempty"`
	EveryChanged time.Time     `json:"every_changed,omitzero"`
}

// setPolicy begins to follow a policy for the same destination.
func (s *schedule) setPolicy(policy Policy, now time.Time) {
	s.policy = policy
	if s.memory.Every != 0 && s.memory.Every != policy.Every {
		s.memory.EveryBefore = s.memory.Every
		s.memory.EveryChanged = now
		s.saving.notBefore = time.Time{}
	}
	s.memory.Every = policy.Every
}

// excusedUntil returns the time before which the next backup was not due under the previous interval, or zero.
func (s *schedule) excusedUntil(now time.Time) time.Time {
	before, last := s.memory.EveryBefore, s.last(now).Time
	if before <= s.policy.Every || last.After(s.memory.EveryChanged) {
		return time.Time{}
	}
	return slices.MinFunc([]time.Time{last.Truncate(before).Add(before), s.memory.EveryChanged}, time.Time.Compare)
}

// outdate makes the successor of a backup due.
func (s *schedule) outdate(id string) {
	s.outdated = id
	s.saving.notBefore = time.Time{}
}

func (s *schedule) observe(turn api.BackupTurn, now time.Time) {
	if !turn.HasWorkloads || turn.Cluster != s.cluster {
		s.busySince = time.Time{}
	}
	s.cluster = turn.Cluster
	if turn.HasWorkloads && s.busySince.IsZero() {
		s.busySince = now
	}
}

// last returns the newest backup, with the times at which it was last found to be current.
func (s *schedule) last(now time.Time) api.Backup {
	last := s.catalog.of(s.cluster, now).last()
	if last.ID != "" && last.ID == s.current.ID {
		current := s.current
		current.Damaged = last.Damaged
		return current
	}
	return last
}

// after returns when the backup after one that began at a time is due. Volumes take their snapshots at the same instants.
func (s *schedule) after(began time.Time) time.Time {
	return began.Truncate(s.policy.Every).Add(s.policy.Every)
}

// due returns when the next backup should begin, or zero if there is nothing to back up.
func (s *schedule) due(now time.Time) time.Time {
	last := s.last(now)
	switch {
	case s.busySince.IsZero():
		return time.Time{}
	case last.ID == "":
		return s.busySince.Add(min(s.policy.Every, firstDelay))
	case s.catalog.of(s.cluster, now).newest(isAny).isSuperseded:
		// Two sides of a split are making backups, and that one does not stand in for this host's.
		return s.after(cmp.Or(s.attempted, s.busySince))
	}
	return s.after(last.Time)
}

// isFullDue allows half an interval, because the backup that is due a day after the last full one may begin a little sooner.
func (s *schedule) isFullDue(now time.Time) bool {
	full := s.catalog.of(s.cluster, now).newest(isFull)
	return full == nil || now.Sub(full.Time) >= archiveInterval-s.policy.Every/2
}

// isFullOverdue reports whether a full backup must not be postponed.
func (s *schedule) isFullOverdue(now time.Time) bool {
	full := s.catalog.of(s.cluster, now).newest(isFull)
	return full == nil || now.Sub(full.Time) >= archiveInterval+postponeMax
}

// turnTimeout returns how long to wait for another host. Any member can claim to be at work, so the wait must not make a backup
// miss its interval.
func (s *schedule) turnTimeout(allowsRests bool) time.Duration {
	timeout := min(max(s.policy.Every/3, time.Minute), 10*time.Minute)
	if allowsRests {
		timeout += s.policy.restWindow()
	}
	return timeout
}

// noteTurn records the end of a wait for the turn.
func (s *schedule) noteTurn(hasTurn bool, now time.Time) {
	s.withoutTurnSince = cmp.Or(s.withoutTurnSince, now)
	if hasTurn {
		s.withoutTurnSince = time.Time{}
	}
}

// isUploadElsewhere reports whether to leave the checkpoints of large volumes to the host that has the turn. Such an upload
// can take days, and a second one would only slow it down. Any member can claim the turn, so the claim counts only while the
// repository shows progress.
func (s *schedule) isUploadElsewhere(now time.Time) bool {
	if s.withoutTurnSince.IsZero() {
		return false
	}

	isProgress := func(e *entry) bool {
		return e.links[e.checkpoint.Name].piece == pieceDraft && now.Sub(e.Finished) < postponeMax
	}
	return now.Sub(s.withoutTurnSince) < postponeMax || slices.ContainsFunc(s.catalog.of(s.cluster, now), isProgress)
}

// postponeMaintenance reports whether maintenance can still wait, and if so schedules another attempt.
func (s *schedule) postponeMaintenance(now time.Time) bool {
	if s.postponedSince.IsZero() {
		s.postponedSince = now
	}
	if now.Sub(s.postponedSince) >= postponeMax {
		return false
	}

	s.hasSavedLast = false
	s.maintenance.notBefore = now.Add(min(lockedDelay, s.policy.Every))
	return true
}

func (s *schedule) isBackupDue(now time.Time) bool {
	due := s.due(now)
	if due.IsZero() || now.Before(s.saving.notBefore) {
		return false
	}

	if s.outdated != "" && s.outdated == s.last(now).ID {
		return true
	}
	return s.saving.failure != nil || !now.Before(due) || s.isRetryDue(now)
}

// isRetryDue reports whether to try again, before the next interval, for a part that the newest backup lacks. It waits for
// as long as the part has been missing, so the delays double whichever hosts make the attempts.
func (s *schedule) isRetryDue(now time.Time) bool {
	own := s.catalog.of(s.cluster, now)
	last := own.last()
	return slices.ContainsFunc(last.Missing, func(name string) bool {
		since := own.since(func(e *entry) bool { return slices.Contains(e.Missing, name) })
		return now.Sub(last.Finished) >= max(retryDelay, last.Time.Sub(since))
	})
}

// isMaintenanceDue leaves the checks to the hosts that have made a backup.
func (s *schedule) isMaintenanceDue(now time.Time) bool {
	if s.memory.Cluster == "" || s.memory.Cluster != s.cluster || now.Before(s.maintenance.notBefore) {
		return false
	}
	return s.memory.NeedsMaintenance || s.isCheckDue(now) || s.isChainCheckDue(now)
}

// isMaintenanceNext lets maintenance take turns with backups. If each of those takes longer than the interval, one is always
// due, and the repository would never be checked or pruned. A unit that has only just started backs up first.
func (s *schedule) isMaintenanceNext(now time.Time) bool {
	return s.isMaintenanceDue(now) && (s.hasSavedLast || !s.isBackupDue(now))
}

// isChainCheckDue waits until there is a chain with a difference.
func (s *schedule) isChainCheckDue(now time.Time) bool {
	age := now.Sub(s.memory.ChainChecked).Abs()
	return age >= s.policy.CheckEvery && len(s.chains(now)) > 0
}

// chains returns the states in the newest backup that are worth a check: those with differences, and disk images that
// have not been read for a while.
func (s *schedule) chains(now time.Time) (chains []state) {
	if e := s.catalog.of(s.cluster, now).newest(isAny); e != nil {
		chains = slices.Collect(maps.Values(catalog{e}.states()))
	}
	return slices.DeleteFunc(chains, func(chain state) bool {
		isOldDisk := chain.DiskSize != 0 && now.Sub(chain.origin.checkpoint.based) >= s.policy.CheckEvery
		return (chain.spent == 0 && !isOldDisk) || slices.Contains(chain.in.Damaged, chain.Name)
	})
}

func (s *schedule) isCheckDue(now time.Time) bool {
	return s.memory.Damage != "" || now.Sub(s.memory.Checked).Abs() >= s.policy.CheckEvery
}

var errRepositoryLost = errors.New("the repository has disappeared: bring it back, or begin a new one with `restic init`")

// listed records the result of reading the catalog, and returns the error to report. A destination that has never had a
// repository is not a failure, because the first backup creates one.
func (s *schedule) listed(c catalog, err error, now time.Time) error {
	if errors.Is(err, errNoRepository) && s.memory.HasRepository {
		err = errRepositoryLost
		s.catalog = nil
	}
	if err != nil && !errors.Is(err, errNoRepository) {
		s.listing.fail(err, now, min(s.policy.Every, firstDelay))
		return err
	}

	s.catalog = c
	s.memory.HasRepository = err == nil
	if s.saving.failure != nil && s.last(now).Time.After(s.saving.failedAt) { // another host has succeeded
		s.saving.succeed(time.Time{})
	}

	isComplete := len(s.last(now).Missing) == 0
	if isComplete && s.last(now).Time.After(s.completing.failedAt) {
		s.completing.succeed(time.Time{})
	}

	s.listing.succeed(now.Add(listInterval))
	if s.saving.failure != nil || !isComplete || len(s.last(now).Damaged) > 0 {
		s.listing.notBefore = now.Add(retryDelay)
	}

	return err
}

// expired returns the snapshots that this host may remove.
func (s *schedule) expired(now time.Time) []string {
	own := slices.DeleteFunc(s.catalog.of(s.memory.Cluster, now), func(e *entry) bool { return e.Time.Before(s.memory.Joined) })
	expired := map[string]bool{}
	for _, id := range s.policy.Keep.expired(own, now) {
		expired[id] = true
	}

	// An entry that this host must leave alone, such as a manifest from before it joined, can need parts that it may remove.
	isOwn := own.byID()
	others := slices.DeleteFunc(slices.Clone(s.catalog), func(e *entry) bool { return isOwn[e.ID] != nil })
	for e := range s.catalog.neededBy(others) {
		for _, id := range e.snapshots {
			delete(expired, id)
		}
	}

	return slices.Sorted(maps.Keys(expired))
}

// saved records the result of an attempt. b is incomplete or zero if there is an error.
func (s *schedule) saved(b api.Backup, err error, now time.Time) {
	s.hasSavedLast = true
	if b.ID != "" {
		if s.memory.Cluster != "" && s.memory.Cluster != b.Cluster {
			s.memory.Joined = b.Time
		}
		s.memory.Cluster = b.Cluster
		s.memory.FileSystemsChecked = cmp.Or(s.memory.FileSystemsChecked, now)
		if b.Full {
			s.memory.NeedsMaintenance = true
			s.memory.LastFull = b.ID
		}
	}

	// The catalog alone would not limit the rate: meshd could name a new cluster after each backup.
	next := s.after(b.Time)
	switch {
	case err == nil:
		s.completing.succeed(time.Time{})
		s.saving.succeed(next)
		return
	case b.ID == "":
		s.saving.fail(err, now, s.policy.Every)
	default:
		s.completing.fail(err, now, next.Sub(now))
		s.saving.succeed(s.completing.notBefore)
	}

	s.listing.notBefore = now
}

// unchanged records that the newest backup is still current. b has its ID, and the times of this attempt.
func (s *schedule) unchanged(b api.Backup) {
	s.hasSavedLast = true
	s.current = b
	s.saving.succeed(s.after(b.Time))
}

// grace returns by how much a backup may be late. The next one may be full, and take as long as the last full one did.
func (s *schedule) grace(own catalog) time.Duration {
	full := own.newest(isFull)
	if full == nil {
		return max(s.policy.Every, archiveInterval) / 4
	}
	return full.Finished.Sub(full.Time) + max(s.policy.Every/4, min(graceIntervals*s.policy.Every, graceMax), graceMin)
}

// progress describes the backups of each volume.
func (s *schedule) progress(own catalog) map[string]api.BackupProgress {
	all := map[string]api.BackupProgress{}
	for name, newest := range own.states() {
		p := api.BackupProgress{Last: newest.Time, Verified: newest.verified.UTC().Truncate(time.Second)}
		if v, exists := s.current.Volume(name); exists && v.Content == newest.Content && v.Time.After(p.Last) {
			p.Last = v.Time
		}

		p.Last = p.Last.UTC().Truncate(time.Second)
		if newest.Loss != nil {
			p.Loss = newest.Loss.String()
		}
		for _, id := range slices.Backward(newest.Newer) {
			if newer, err := own.get(id); err == nil {
				p.Newer = id
				p.NewerTime = newer.Time.UTC().Truncate(time.Second)
			}
		}
		all[name] = p
	}

	for _, e := range own { // newest first
		for _, v := range e.Volumes {
			if p := all[v.Name]; v.Loss == nil && !slices.Contains(e.Damaged, v.Name) {
				p.First = v.Time.UTC()
				all[v.Name] = p
			}
		}
	}

	return all
}

// overdueProjects returns the projects that every backup has lacked for longer than the grace period, and when the first of
// them became overdue.
func (s *schedule) overdueProjects(own catalog, now time.Time) (projects []string, first time.Time) {
	first = now
	for _, project := range own.last().Incomplete {
		since := own.since(func(e *entry) bool { return slices.Contains(e.Incomplete, project) })
		deadline := since.Add(s.grace(own))
		if deadline.Before(now) {
			projects = append(projects, project)
		}
		if deadline.Before(first) {
			first = deadline
		}
	}

	return projects, first
}

func (s *schedule) report(state string, now time.Time) api.BackupHost {
	own := s.catalog.of(s.cluster, now)
	damage, oldDamage := own.describeDamage()
	report := api.BackupHost{
		Destination: s.policy.Destination, State: state, EverySeconds: uint32(s.policy.Every.Seconds()), Last: s.last(now).Time,
		Damage: cmp.Or(damage, s.memory.Damage, s.memory.Corruption), OldDamage: oldDamage, Volumes: s.progress(own),
	}
	if due := s.due(now); !due.IsZero() {
		report.Overdue = due.Add(s.grace(own)).UTC()
		if excused := s.excusedUntil(now); excused.After(due) {
			report.Overdue = excused.Add(s.grace(own)).UTC()
			report.Shortened = now.Before(report.Overdue)
		}
	}
	if projects, since := s.overdueProjects(own, now); len(projects) > 0 && now.Before(report.Overdue) {
		report.Overdue = since.UTC()
		report.OverdueProjects = strings.Join(projects, ", ")
	}

	incomplete := s.completing.failure
	if !isFault(incomplete) {
		incomplete = nil
	}

	err := cmp.Or(s.policyErr, s.listing.failure, s.saving.failure, s.maintenance.failure, incomplete, s.reading.failure)
	if err != nil {
		report.Problem = err.Error()
	}

	return report
}
