// Package notify is the controller that decides which alarms notifyd sends to its webhooks.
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
	// checkInterval is how often a cell looks for offers that have timed out.
	checkInterval = 2 * time.Second
	// forgetAfter is how long the records of a webhook that no host has are kept.
	forgetAfter = 24 * time.Hour
)

// subjectOffer and the ID of a webhook name the key that has a cell's position in that webhook's queue, in decimal.
const subjectOffer = "offer-"

// Alarms is the part of [health.Controller] that notifications follow.
type Alarms interface {
	Raised() map[string]api.Alarm
	HasCleared(id string) bool
}

// Controller implements controller.Controller.
type Controller struct {
	controller.Base
	host   controller.Host
	alarms Alarms

	// Mirrors of the replicated keys.
	queues   map[string]map[wire.CellID]uint64 // positions, by webhook
	notified map[string]map[string]record      // by webhook and alarm ID

	// hostname names this cell in the records. It is known once notifyd has asked.
	hostname string
	// brought holds the records about this cell from the cluster that it was in before, until notifyd next asks.
	brought map[string]map[string]record

	due     clock.Instant
	started clock.Instant // of the first check, or 0

	offers    map[string]clock.Instant // when each of this cell's offers ends, by webhook
	problems  map[string]problem       // by webhook
	abandoned map[string]clock.Instant // since when no host has had a webhook
}

// New returns a controller.
func New(host controller.Host, alarms Alarms) *Controller {
	return &Controller{host: host, alarms: alarms}
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Families:   []schema.FamilyID{schema.FamilyAlarm, schema.FamilyNotified},
		Commands:   map[api.Code]controller.Command{api.CodeNotify: c.serve},
	}
}

// Reset implements controller.Controller. A cell brings the records about itself into its next cluster, where nobody
// would otherwise know that a webhook still waits for the end of those alarms.
func (c *Controller) Reset() {
	for _, told := range c.notified {
		maps.DeleteFunc(told, func(_ string, r record) bool { return r.host == "" || r.host != c.hostname })
	}

	*c = Controller{
		host: c.host, alarms: c.alarms, brought: c.notified, due: clock.Never,
		queues:    map[string]map[wire.CellID]uint64{},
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

	// The checks have stopped, and the key may be the first offer of a webhook.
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

// Tick implements controller.Controller. While any host has a webhook, it ends the offers that have timed out.
func (c *Controller) Tick() {
	now := c.host.Now()
	if !c.due.Reached(now) {
		return
	}

	c.due = now.Add(checkInterval)
	if c.host.Self().Booting {
		return
	}
	if len(c.queues) == 0 {
		c.due = clock.Never
		return
	}

	c.started = cmp.Or(c.started, now)
	c.endSilentOffers()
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
