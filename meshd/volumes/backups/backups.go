// Package backups is the controller behind the backup unit. It publishes the local unit's reports, lets one unit work at
// a time, and raises the alarms.
//
// A cell writes only its own backup.<cell>.<subject> keys. Nothing here decides where a backup goes or when it expires:
// the unit takes that from host policy.
package backups

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
	"colloid.net/meshd/workloads/blobs"
)

const (
	// reportTimeout is how long the unit may be silent before it counts as down.
	reportTimeout = 15 * time.Second
	// settleTime is how long a unit waits for its turn at least, so that it learns of others that asked at the same time.
	// If two work at once nevertheless, there is one backup too many.
	settleTime = time.Second
	// volumesMax limits the keys that a unit's report can create.
	volumesMax = 2048
	// destinationMax keeps the host's record within wire.ValueMax, even if JSON escapes every byte.
	destinationMax = 200
	// projectsMax does the same for the names of projects, which need no escapes.
	projectsMax = 100
)

// Subjects of the keys.
const (
	hostSubject      = "host"       // api.BackupHost, without the fields below
	problemSubject   = "problem"    // text
	damageSubject    = "damage"     // text
	oldDamageSubject = "old-damage" // text
	volumePrefix     = "v-"         // by volume: api.BackupProgress
)

// Bodies opens the secrets and files of workloads.
type Bodies interface {
	Open(blobs.ID) ([]byte, error)
}

// Controller implements controller.Controller.
type Controller struct {
	controller.Base
	host   controller.Host
	bodies Bodies

	records   map[wire.CellID]map[string]string // by subject
	workloads map[string]bool                   // the keys of those that exist

	silentAt     clock.Instant // when the local unit counts as down
	waitingSince clock.Instant // clock.Never unless the local unit is waiting
}

// New returns a controller. Register it after the controllers of volumes, whose status it completes.
func New(host controller.Host, bodies Bodies) *Controller {
	return &Controller{host: host, bodies: bodies}
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Families:   []schema.FamilyID{schema.FamilyBackup, schema.FamilyWorkload},
		Commands:   map[api.Code]controller.Command{api.CodeBackupSync: c.sync, api.CodeBackupEnvironment: c.environment},
	}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	c.records = map[wire.CellID]map[string]string{}
	c.workloads = map[string]bool{}
	c.silentAt = clock.Never
	c.waitingSince = clock.Never
}

// KeyChanged implements controller.Controller. It mirrors which workloads exist, and each cell's backup records.
func (c *Controller) KeyChanged(family schema.FamilyID, name []byte) {
	key := string(name)
	value, exists := c.host.Value(key)
	if family == schema.FamilyWorkload {
		c.workloads[key] = true
		if !exists {
			delete(c.workloads, key)
		}
		return
	}

	cell, ok := schema.WriterOf(name)
	if !ok {
		return
	}
	if c.records[cell] == nil {
		c.records[cell] = map[string]string{}
	}

	subject := strings.TrimPrefix(key, schema.BackupKey(cell, ""))
	c.records[cell][subject] = string(value)
	if !exists {
		delete(c.records[cell], subject)
	}
	if len(c.records[cell]) == 0 {
		delete(c.records, cell)
	}
}

// Republish implements controller.Controller. The unit's next report does the work, but after a reboot there may be none.
func (c *Controller) Republish() {
	if len(c.records[c.host.Self().ID]) > 0 {
		c.silentAt = min(c.silentAt, c.host.Now().Add(reportTimeout))
	}
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant { return c.silentAt }

// Tick implements controller.Controller. It publishes that the local unit is down once its reports have stopped.
func (c *Controller) Tick() {
	if !c.silentAt.Reached(c.host.Now()) {
		return
	}

	c.silentAt = clock.Never
	c.waitingSince = clock.Never
	self := c.host.Self().ID
	if h, ok := c.hostOf(self); ok {
		h.State = api.BackupDown
		c.host.Publish(schema.BackupKey(self, hostSubject), encodeHost(h))
	}
}

// isCurrent reports whether the store is complete. A backup of an incomplete one would lack workloads.
func (c *Controller) isCurrent() bool {
	self := c.host.Self()
	return !self.Booting && (self.Authoritative || self.MayStart)
}

// sync publishes the local unit's periodic report, and replies whether it is the unit's turn to work.
func (c *Controller) sync(payload []byte, reply func(controller.Response)) {
	var report api.BackupHost
	if err := json.Unmarshal(payload, &report); err != nil {
		reply(controller.Failure(api.ErrorInvalid, "malformed backup report: "+err.Error()))
		return
	}

	now := c.host.Now()
	c.silentAt = now.Add(reportTimeout)
	if !c.isCurrent() {
		reply(controller.Syncing())
		return
	}

	c.publish(report)
	c.waitingSince = min(c.waitingSince, now)
	if report.State != api.BackupWaiting {
		c.waitingSince = clock.Never
	}

	reply(controller.JSON(api.BackupTurn{
		Cluster: fmt.Sprintf("%016x", c.host.Self().Cluster), HasWorkloads: len(c.workloads) > 0, Granted: c.hasTurn(),
		IsAwaited: c.isAwaited(),
	}))
}

// publish replaces this cell's records. A report without a destination removes them.
func (c *Controller) publish(report api.BackupHost) {
	values := map[string]string{}
	if report.Destination != "" {
		values[hostSubject] = string(encodeHost(report))
		values[problemSubject] = truncate(report.Problem, wire.ValueMax)
		values[damageSubject] = truncate(report.Damage, wire.ValueMax)
		values[oldDamageSubject] = truncate(report.OldDamage, wire.ValueMax)
		names := slices.Sorted(maps.Keys(report.Volumes))

		for _, name := range names[:min(len(names), volumesMax)] {
			if workload.ValidVolumeGroup(name) {
				values[volumePrefix+name] = string(encodeProgress(report.Volumes[name]))
			}
		}
	}

	self := c.host.Self().ID
	for subject := range c.records[self] {
		if _, isKept := values[subject]; !isKept {
			values[subject] = "" // deletes the record
		}
	}

	for _, subject := range slices.Sorted(maps.Keys(values)) {
		if values[subject] != c.records[self][subject] {
			c.host.Publish(schema.BackupKey(self, subject), []byte(values[subject]))
		}
	}
}

func encodeHost(h api.BackupHost) []byte {
	record := api.BackupHost{Destination: truncate(h.Destination, destinationMax), State: h.State, Last: h.Last, Overdue: h.Overdue,
		EverySeconds: h.EverySeconds, OverdueProjects: truncate(h.OverdueProjects, projectsMax), Requested: h.Requested,
		Shortened: h.Shortened}
	value, err := json.Marshal(record)
	if err != nil || len(value) > wire.ValueMax {
		return []byte(`{"destination":"unknown","state":"down"}`)
	}
	return value
}

// encodeProgress shortens the names of damaged files until the record fits.
func encodeProgress(p api.BackupProgress) []byte {
	const idMax = 16
	p.Newer = truncate(p.Newer, idMax)

	value, _ := json.Marshal(p) // it was decoded from JSON
	for size := wire.ValueMax / 2; len(value) > wire.ValueMax && size > 0; size /= 2 {
		p.Loss = truncate(p.Loss, size) + "..."
		value, _ = json.Marshal(p)
	}
	return value
}

func truncate(text string, size int) string {
	return strings.ToValidUTF8(text[:min(len(text), size)], "")
}

// hostOf returns what a member has published, with the state down if the member is.
func (c *Controller) hostOf(cell wire.CellID) (h api.BackupHost, ok bool) {
	records := c.records[cell]
	member, isKnown := c.host.Member(cell)
	if !isKnown || member.State == schema.Gone || json.Unmarshal([]byte(records[hostSubject]), &h) != nil {
		return h, false
	}

	h.Cell = cell.String()
	h.Problem = records[problemSubject]
	h.Damage = records[damageSubject]
	h.OldDamage = records[oldDamageSubject]
	h.Volumes = nil // encodeHost never writes this field: each volume has a record of its own
	if member.State == schema.Dead {
		h.State = api.BackupDown
	}

	return h, true
}

// isAwaited reports whether an operator waits for a backup by any host.
func (c *Controller) isAwaited() bool {
	for cell := range c.records {
		if h, ok := c.hostOf(cell); ok && h.Requested && h.State != api.BackupDown {
			return true
		}
	}
	return false
}

// hasTurn reports whether the local unit may begin. Of those that wait, the lowest cell ID goes first.
func (c *Controller) hasTurn() bool {
	if c.waitingSince == clock.Never {
		return false
	}

	isAlone := controller.ReachOf(c.host).Total == 1
	if !isAlone && c.host.Now().Sub(c.waitingSince) < settleTime {
		return false
	}

	self := c.host.Self().ID
	for cell := range c.records {
		h, ok := c.hostOf(cell)
		isAhead := h.State == api.BackupRunning || (h.State == api.BackupWaiting && cell < self)
		if ok && cell != self && isAhead {
			return false
		}
	}

	return true
}

// environment returns a workload's secrets and files in plaintext. The payload is their digest and the workload's key.
func (c *Controller) environment(payload []byte, reply func(controller.Response)) {
	key := payload[min(len(payload), sha256.Size):]
	// The edges store their TLS keys under a reserved name.
	if !schema.IsWorkload(key) || schema.WorkloadName(string(key)) == schema.EdgeSecretOwner {
		reply(controller.Failure(api.ErrorInvalid, "expected a digest and the key of a workload"))
		return
	}

	plain, err := c.bodies.Open(blobs.ID{Workload: schema.WorkloadName(string(key)), Digest: [sha256.Size]byte(payload)})
	if err != nil {
		reply(controller.Failure(api.ErrorNotFound, err.Error()))
		return
	}

	reply(controller.Response{Status: api.OK, Payload: plain})
}
