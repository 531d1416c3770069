// Package judge decides whether a cluster has kept its promises, from nothing but what its clients and its operator were
// told and what they saw. It does no I/O and reads no clock.
package judge

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/ipc/api"
)

// Promise is one of the things that the judge checks.
type Promise string

// The promises.
const (
	Durable   Promise = "no acknowledged write or upload is lost"
	Effective Promise = "a command that succeeds has its effect, and only a requested version serves"
	Truthful  Promise = "status reports a failing site, and nothing critical about a sound one"
	Protected Promise = "the cluster returns to full protection"
	Available Promise = "visitors only wait in an update, a drain, a reboot or a power cut, and no order arrives twice"
)

// Promises lists all promises.
var Promises = []Promise{Durable, Effective, Truthful, Protected, Available}

// Limits of the time for which status may be wrong.
const (
	SilenceMax    = 30 * time.Second // all is well, although the site fails
	PendingMax    = 90 * time.Second // a service is shown as down, but nobody is alerted
	FalseAlarmMax = time.Minute      // something is critical, although the site works and all faults are repaired
)

// Judge collects observations and the violations that they prove. It is safe for concurrent use.
type Judge struct {
	mutex      sync.Mutex
	report     func(Promise, string)
	violations map[Promise][]string

	acknowledged map[string]map[string]time.Time // by store and ID
	retired      map[string]time.Time            // by requested version; zero while it may serve
	failingSince map[string]time.Time            // by service, for those whose last request failed
	outages      map[string]Outage               // by service, since the last call of TakeOutages
	needs        map[string][]string             // by service, the names of the workloads without which it fails
	booted       time.Time                       // see Booted
	lastRestore  map[string]time.Time            // by service, of the last status that showed one of them in a restore
	disturbed    bool
	alarmedSince time.Time // zero unless there is a critical alarm while nothing is wrong
}

// New returns a judge that calls report once for each violation. report must not call the judge.
func New(report func(broken Promise, detail string)) *Judge {
	return &Judge{
		report:       report,
		violations:   map[Promise][]string{},
		acknowledged: map[string]map[string]time.Time{},
		retired:      map[string]time.Time{},
		failingSince: map[string]time.Time{},
		outages:      map[string]Outage{},
		needs:        map[string][]string{},
		lastRestore:  map[string]time.Time{},
	}
}

// Needs records the workloads without which a service fails. Only their restore excuses its downtime.
func (j *Judge) Needs(service string, workloads ...string) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	j.needs[service] = workloads
}

func (j *Judge) violate(broken Promise, format string, arguments ...any) {
	detail := fmt.Sprintf(format, arguments...)
	if !slices.Contains(j.violations[broken], detail) {
		j.violations[broken] = append(j.violations[broken], detail)
		j.report(broken, detail)
	}
}

// Check records err, unless it is nil, as a violation that the caller has found.
func (j *Judge) Check(promise Promise, err error) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	if err != nil {
		j.violate(promise, "%v", err)
	}
}

// Verdict returns the violations of a promise, or nil if it was kept.
func (j *Judge) Verdict(promise Promise) error {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	var problems []error
	for _, detail := range j.violations[promise] {
		problems = append(problems, errors.New(detail))
	}

	return errors.Join(problems...)
}

// Acknowledged records that a store has confirmed a write.
func (j *Judge) Acknowledged(store, id string, at time.Time) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	if j.acknowledged[store] == nil {
		j.acknowledged[store] = map[string]time.Time{}
	}
	j.acknowledged[store][id] = at
}

// Forgive allows the loss of the writes that have so far been acknowledged after a time, such as that of a backup.
func (j *Judge) Forgive(after time.Time) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	for _, writes := range j.acknowledged {
		maps.DeleteFunc(writes, func(_ string, at time.Time) bool { return at.After(after) })
	}
}

// Discard allows the loss of the writes that were acknowledged in a period, which a restore has discarded as it was told to.
func (j *Judge) Discard(from, to time.Time) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	for _, writes := range j.acknowledged {
		maps.DeleteFunc(writes, func(_ string, at time.Time) bool { return at.After(from) && at.Before(to) })
	}
}

// Listed checks that a store's content, which was requested at the given time, has all writes that were acknowledged
// before. It reports each loss once, and returns the number of those writes that it found.
func (j *Judge) Listed(store string, ids []string, requested time.Time) (found int) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	present := map[string]bool{}
	for _, id := range ids {
		present[id] = true
	}

	var lost []time.Time
	for id, at := range j.acknowledged[store] {
		switch {
		case !at.Before(requested):
		case present[id]:
			found++
		default:
			lost = append(lost, at)
			delete(j.acknowledged[store], id)
		}
	}

	if len(lost) > 0 {
		slices.SortFunc(lost, time.Time.Compare)
		j.violate(Durable, "%d %s are lost, acknowledged from %s to %s", len(lost), store, clock(lost[0]), clock(lost[len(lost)-1]))
	}

	return found
}

func clock(t time.Time) string { return t.Format(time.TimeOnly) }

// Requested records that an operator is about to ask for a version, which may serve from now on.
func (j *Judge) Requested(version string) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	j.retired[version] = time.Time{}
}

// Deployed records that a command has reported a version as deployed. No other may answer a later request.
func (j *Judge) Deployed(version string, at time.Time) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	for other, retired := range j.retired {
		if other != version && retired.IsZero() {
			j.retired[other] = at
		}
	}
}

// Served checks the version that answered a request, which was sent at the given time.
func (j *Judge) Served(version string, sent time.Time) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	retired, requested := j.retired[version]
	switch {
	case !requested:
		j.violate(Effective, "%q serves, which nobody asked for", version)
	case !retired.IsZero() && sent.After(retired):
		j.violate(Effective, "%q serves, although a command reported at %s that it was replaced", version, clock(retired))
	}
}

// Outage sums up the failures of a service.
type Outage struct {
	Requests    int           // that failed
	Duration    time.Duration // from the start of each first failed request to the end of the next successful one
	LongestWait time.Duration // for an answer of any kind
}

// Delayed records that a request is taking too long. The service counts as failing until a request succeeds.
func (j *Judge) Delayed(service string, sent time.Time) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	if _, failing := j.failingSince[service]; !failing {
		j.failingSince[service] = sent
	}
}

// Answered records the outcome of a request, and reports whether it differs from the previous one. The requests for one
// service must not overlap.
func (j *Judge) Answered(service string, sent, ended time.Time, ok bool) (changed bool) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	outage := j.outages[service]
	outage.LongestWait = max(outage.LongestWait, ended.Sub(sent))
	since, failing := j.failingSince[service]
	switch {
	case ok && failing:
		outage.Duration += ended.Sub(since)
		delete(j.failingSince, service)
	case !ok && !failing:
		j.failingSince[service] = sent
	}

	if !ok {
		outage.Requests++
		j.alarmedSince = time.Time{}
	}

	j.outages[service] = outage
	return ok == failing
}

// Failing returns the services whose last request failed or is delayed.
func (j *Judge) Failing() []string {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	return slices.Sorted(maps.Keys(j.failingSince))
}

// TakeOutages returns the outages by service since its last call. One that goes on counts until now.
func (j *Judge) TakeOutages(now time.Time) map[string]Outage {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	taken := j.outages
	j.outages = map[string]Outage{}
	for service, since := range j.failingSince {
		outage := taken[service]
		outage.Duration += now.Sub(since)
		taken[service] = outage
		j.outages[service] = Outage{Duration: -now.Sub(since)} // its end will count the whole
	}

	return taken
}

// BeginFault records that a fault is in place, which justifies any alarm.
func (j *Judge) BeginFault() { j.setDisturbed(true) }

// EndFault records that all faults are repaired.
func (j *Judge) EndFault() { j.setDisturbed(false) }

func (j *Judge) setDisturbed(disturbed bool) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	j.disturbed = disturbed
	j.alarmedSince = time.Time{}
}

// Reported compares a status, which was requested at the given time, with what the clients see.
func (j *Judge) Reported(status *api.Status, requested time.Time) {
	j.mutex.Lock()
	defer j.mutex.Unlock()

	// Cells that have just booted cannot know for how long the site has been down.
	patience := SilenceMax
	if status.Cell.State == api.PhaseBooting || slices.ContainsFunc(status.Workloads, isDown) {
		patience = PendingMax
	}

	// The operator has asked for the downtime of a restore, which takes as long as the data needs to cross the links.
	for service, workloads := range j.needs {
		if j.disturbed && isRestoring(status, workloads) {
			j.lastRestore[service] = requested
		}
	}

	for service, since := range j.failingSince {
		isOverdue := requested.Sub(since) >= patience && requested.Sub(j.lastRestore[service]) >= patience
		hasJustBooted := requested.Sub(j.booted) < patience
		if !status.NeedsHuman && isOverdue && !hasJustBooted {
			j.violate(Truthful, "requests for %s have failed since %s, but status asks for no attention", service, clock(since))
		}
	}

	critical := slices.IndexFunc(status.Alarms, isCritical)
	switch {
	case critical < 0 || j.disturbed || len(j.failingSince) > 0:
		j.alarmedSince = time.Time{}
	case j.alarmedSince.IsZero():
		j.alarmedSince = requested
	case requested.Sub(j.alarmedSince) >= FalseAlarmMax:
		j.violate(Truthful, "a critical alarm lasts although nothing is wrong: %s", status.Alarms[critical].Text)
	}
}

func isDown(w api.WorkloadStatus) bool { return !isJob(w) && w.Ready == 0 && w.State != api.WorkloadOK }

func isRestoring(status *api.Status, names []string) bool {
	return slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool {
		_, name, _ := strings.Cut(w.Key, ".")
		return w.Restoring && slices.Contains(names, name)
	})
}

func isJob(w api.WorkloadStatus) bool { return strings.HasPrefix(w.Key, "job.") }

func isCritical(alarm api.Alarm) bool { return alarm.Severity == "critical" }

// FullProtection returns an error unless a status shows the given numbers of cells and volumes, and that the loss of any
// one cell would lose no write.
func FullProtection(status *api.Status, cells, volumes int) error {
	usable := 0
	for _, cell := range status.Cells {
		if cell.State == "alive" && cell.InPlacement && !cell.Unreached {
			usable++
		}
	}

	switch {
	case usable != cells:
		return fmt.Errorf("%d of %d cells can take work", usable, cells)
	case len(status.Volumes) != volumes:
		return fmt.Errorf("there are %d volumes instead of %d", len(status.Volumes), volumes)
	case status.NeedsHuman:
		return fmt.Errorf("status asks for attention: %+v", status.Alarms)
	}

	for _, v := range status.Volumes {
		hasBestFailover := v.Failover == "quorum" || cells == 1
		lossless := v.Replication == "sync" && hasBestFailover && len(v.Replicas) == cells
		if !lossless || v.State != "ok" {
			return fmt.Errorf("volume %s is %s, with replication %q, failover %q and %d replicas",
				v.Name, v.State, v.Replication, v.Failover, len(v.Replicas))
		}
	}

	for _, w := range status.Workloads {
		if !isJob(w) && w.Ready < w.Replicas {
			return fmt.Errorf("%s is %s, with %d of %d replicas ready: %s", w.Key, w.State, w.Ready, w.Replicas, w.Reason)
		}
	}

	return nil
}

// Booted notes that the only host has just come up. Its status cannot have shown the downtime before that.
func (j *Judge) Booted(now time.Time) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	j.booted = now
}
