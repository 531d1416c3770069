package backup

import (
	"cmp"
	"errors"
	"slices"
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
	// graceMin is the least time by which a backup may be late before it is overdue.
	graceMin = time.Minute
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

	listing, saving, maintenance task
	memory                       memory
}

// memory is what the unit remembers about its destination across restarts.
type memory struct {
	Destination   string    `json:"destination"`
	HasRepository bool      `json:"has_repository"`
	Checked       time.Time `json:"checked,omitzero"`
	Damage        string    `json:"damage,omitempty"`
	// NeedsMaintenance is set if this host has made a backup, and has not yet checked and pruned.
	NeedsMaintenance bool `json:"needs_maintenance,omitempty"`
	// Cluster is that of this host's last backup. If it has ever changed, Joined is when. meshd names the cluster, and must
	// not be able to have the earlier backups of another one expired.
	Cluster string    `json:"cluster,omitempty"`
	Joined  time.Time `json:"joined,omitzero"`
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

func (s *schedule) last(now time.Time) api.Backup { return s.catalog.of(s.cluster, now).lastComplete() }

// due returns when the next backup should begin, or zero if there is nothing to back up.
func (s *schedule) due(now time.Time) time.Time {
	last := s.last(now)
	switch {
	case s.busySince.IsZero():
		return time.Time{}
	case last.ID == "":
		return s.busySince.Add(min(s.policy.Every, firstDelay))
	}
	return last.Time.Add(s.policy.Every)
}

func (s *schedule) isBackupDue(now time.Time) bool {
	due := s.due(now)
	if due.IsZero() || now.Before(s.saving.notBefore) {
		return false
	}
	return s.saving.failure != nil || !now.Before(due)
}

func (s *schedule) isMaintenanceDue(now time.Time) bool {
	return (s.memory.NeedsMaintenance || s.memory.Damage != "") && !now.Before(s.maintenance.notBefore)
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

	s.listing.succeed(now.Add(listInterval))
	if s.saving.failure != nil {
		s.listing.notBefore = now.Add(retryDelay)
	}

	return err
}

// expired returns the snapshots that this host may remove.
func (s *schedule) expired(now time.Time) []string {
	own := slices.DeleteFunc(s.catalog.of(s.memory.Cluster, now), func(e *entry) bool { return e.Time.Before(s.memory.Joined) })
	return s.policy.Keep.expired(own, now)
}

// saved records the result of an attempt. b is incomplete or zero if there is an error.
func (s *schedule) saved(b api.Backup, err error, now time.Time) {
	if b.ID != "" {
		if s.memory.Cluster != "" && s.memory.Cluster != b.Cluster {
			s.memory.Joined = b.Time
		}
		s.memory.Cluster = b.Cluster
		s.memory.NeedsMaintenance = true
	}

	if err != nil {
		s.saving.fail(err, now, s.policy.Every)
		s.listing.notBefore = now // an incomplete backup still has some volumes
		return
	}

	// The catalog alone would not do: meshd could name a new cluster after each backup.
	s.saving.succeed(b.Time.Add(s.policy.Every))
}

func (s *schedule) report(state string, now time.Time) api.BackupHost {
	own := s.catalog.of(s.cluster, now)
	last := own.lastComplete()
	report := api.BackupHost{
		Destination: s.policy.Destination, State: state, Last: last.Time, Damage: s.memory.Damage, Volumes: own.volumeTimes(),
	}
	if due := s.due(now); !due.IsZero() {
		report.Overdue = due.Add(last.Finished.Sub(last.Time) + max(s.policy.Every/4, graceMin)).UTC()
	}
	if err := cmp.Or(s.policyErr, s.listing.failure, s.saving.failure, s.maintenance.failure); err != nil {
		report.Problem = err.Error()
	}

	return report
}
