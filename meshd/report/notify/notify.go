// Package notify is the controller that decides which alarms notifyd sends to its webhooks.
//
// Every cell samples its own alarms while any host has a webhook. All cells derive the alarms about the cluster for
// themselves. Alarms about one cell are known only there, so that cell publishes them.
//
// The cells that have the same webhook form a queue, and the first one that is reachable sends. It compares the raised
// alarms with the notified.* keys, which record what the webhook has been told, and sends the difference. A successor
// therefore continues where a dead sender stopped. A notification is repeated only if the sender dies before it has
// recorded the delivery, or if both sides of a partition send.
package notify

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

const (
	sampleInterval = 2 * time.Second
	// pageInterval lets the cell handle datagrams between the pages of a large status.
	pageInterval = 10 * time.Millisecond
	// publishedMax bounds the alarms that one cell publishes.
	publishedMax = 32
	// forgetAfter is how long the records of a webhook that no host has are kept.
	forgetAfter = 24 * time.Hour
)

// Subjects of a cell's keys. An ID follows each.
const (
	subjectOffer = "offer-" // the cell's position in the queue of a webhook, in decimal
	subjectAlarm = "alarm-" // a record
)

// Controller implements controller.Controller.
type Controller struct {
	controller.Base
	host   controller.Host
	status func(after string) api.Status

	// Mirrors of the replicated keys.
	queues    map[string]map[wire.CellID]uint64 // positions, by webhook
	published map[wire.CellID]map[string]record // by alarm ID
	notified  map[string]map[string]record      // by webhook and alarm ID

	tracker *tracker // nil while no host has a webhook
	due     clock.Instant
	page    string      // where the sample in progress continues
	sample  []api.Alarm // of the pages so far

	offers    map[string]clock.Instant // when each of this cell's offers ends, by webhook
	problems  map[string]problem       // by webhook
	abandoned map[string]clock.Instant // since when no host has had a webhook
}

// New returns a controller. The function status returns the page of the cell's status that follows a workload key.
func New(host controller.Host, status func(after string) api.Status) *Controller {
	return &Controller{host: host, status: status}
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Families:   []schema.FamilyID{schema.FamilyAlarm, schema.FamilyNotified},
		Commands:   map[api.Code]controller.Command{api.CodeNotify: c.serve},
	}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	*c = Controller{
		host: c.host, status: c.status, due: clock.Never,
		queues:    map[string]map[wire.CellID]uint64{},
		published: map[wire.CellID]map[string]record{},
		notified:  map[string]map[string]record{},
		offers:    map[string]clock.Instant{},
		problems:  map[string]problem{},
		abandoned: map[string]clock.Instant{},
	}
}

func (c *Controller) ownKey(subject, id string) string {
	return cellPrefix(c.host.Self().ID) + subject + id
}

func cellPrefix(cell wire.CellID) string { return schema.PrefixAlarm + cell.String() + "." }

func notifiedKey(webhook, id string) string { return schema.PrefixNotified + webhook + "." + id }

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(family schema.FamilyID, name []byte) {
	key := string(name)
	value, _ := c.host.Value(key)

	// Sampling has stopped, and the key may be the first offer of a webhook.
	if c.due == clock.Never {
		c.due = c.host.Now()
	}

	if family == schema.FamilyNotified {
		webhook, id, _ := strings.Cut(strings.TrimPrefix(key, schema.PrefixNotified), ".")
		r, valid := parseRecord(value)
		mirror(c.notified, webhook, id, r, valid && validID.MatchString(id))
		return
	}

	cell, ok := schema.WriterOf(name)
	if !ok {
		return
	}

	subject := strings.TrimPrefix(key, cellPrefix(cell))
	if webhook, isOffer := strings.CutPrefix(subject, subjectOffer); isOffer {
		position, valid := positionOf(value)
		mirror(c.queues, webhook, cell, position, valid)
	} else if id, isAlarm := strings.CutPrefix(subject, subjectAlarm); isAlarm {
		r, valid := parseRecord(value)
		mirror(c.published, cell, id, r, valid && validID.MatchString(id))
	}
}

// mirror sets or deletes an entry of a map of maps, and keeps no empty inner map.
func mirror[A, B comparable, V any](maps map[A]map[B]V, outer A, inner B, value V, exists bool) {
	if !exists {
		delete(maps[outer], inner)
		if len(maps[outer]) == 0 {
			delete(maps, outer)
		}
		return
	}

	if maps[outer] == nil {
		maps[outer] = map[B]V{}
	}

	maps[outer][inner] = value
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant { return c.due }

// Tick implements controller.Controller. While any host has a webhook, it samples one page of the status, and after the
// last page publishes this cell's alarms.
func (c *Controller) Tick() {
	now := c.host.Now()
	if !c.due.Reached(now) {
		return
	}

	c.due = now.Add(sampleInterval)
	if c.host.Self().Booting {
		return
	}
	if len(c.queues) == 0 {
		c.stopSampling()
		return
	}
	if c.tracker == nil {
		c.tracker = newTracker(now)
	}

	c.endSilentOffers()
	if !c.samplePage() {
		c.due = now.Add(pageInterval)
		return
	}

	c.tracker.observe(now, c.host.Self().ID, c.sample)
	c.sample = nil
	c.publishAlarms()
}

func (c *Controller) stopSampling() {
	c.due = clock.Never
	c.tracker = nil
	c.page = ""
	c.sample = nil
	for _, id := range slices.Sorted(maps.Keys(c.published[c.host.Self().ID])) {
		c.host.Publish(c.ownKey(subjectAlarm, id), nil)
	}
}

// samplePage adds the alarms of one page of the status to the sample, and reports whether it was the last page.
func (c *Controller) samplePage() bool {
	status := c.status(c.page)
	c.sample = append(c.sample, status.Alarms...)
	for _, conflict := range status.Conflicts { // they need an operator, but status has a section of their own
		c.sample = append(c.sample, api.AlarmStateConflict.Critical(conflict.Key+": concurrent changes are in conflict",
			"colloid resolve "+conflict.Key).ForItem(conflict.Key).Everywhere())
	}

	c.page = status.Next
	return c.page == ""
}

// publishAlarms makes this cell's keys follow the alarms that are about this cell. It rewrites a key only if the
// severity changes, so that an alarm that counts seconds causes no traffic.
func (c *Controller) publishAlarms() {
	self := c.host.Self().ID
	published := c.published[self]
	for _, id := range slices.Sorted(maps.Keys(published)) {
		if c.tracker.hasCleared(id) {
			c.host.Publish(c.ownKey(subjectAlarm, id), nil)
		}
	}

	raised := c.raised(false)
	room := publishedMax - len(published)
	for _, id := range byUrgency(raised) {
		old, exists := published[id]
		if old.severity == raised[id].severity {
			continue
		}

		if !exists {
			if room <= 0 {
				continue
			}
			room--
		}

		c.host.Publish(c.ownKey(subjectAlarm, id), raised[id].encode())
	}
}

// raised returns the raised alarms that are about the cluster, or those about this cell, by ID.
func (c *Controller) raised(clusterWide bool) map[string]record {
	records := map[string]record{}
	for id, s := range c.tracker.sightings {
		if s.isRaised && s.alarm.ClusterWide == clusterWide {
			records[id] = record{severity: s.alarm.Severity, text: s.alarm.Text, hint: s.alarm.Hint}
		}
	}
	return records
}

// byUrgency returns the IDs of the records, critical ones first.
func byUrgency(records map[string]record) []string {
	return slices.SortedFunc(maps.Keys(records), func(a, b string) int {
		return cmp.Or(cmp.Compare(records[a].severity, records[b].severity), strings.Compare(a, b))
	})
}

// Sweep implements controller.Controller. It deletes the records of webhooks that were removed from every host.
func (c *Controller) Sweep() {
	now := c.host.Now()
	maps.DeleteFunc(c.abandoned, func(webhook string, _ clock.Instant) bool {
		return c.queues[webhook] != nil || c.notified[webhook] == nil
	})

	for _, webhook := range slices.Sorted(maps.Keys(c.notified)) {
		if c.queues[webhook] != nil {
			continue
		}

		since, known := c.abandoned[webhook]
		if !known {
			c.abandoned[webhook] = now
		} else if now.Sub(since) > forgetAfter {
			for _, id := range slices.Sorted(maps.Keys(c.notified[webhook])) {
				c.host.Publish(notifiedKey(webhook, id), nil)
			}
		}
	}
}
