// Package health is the controller that gives all connected cells the same alarms.
//
// Controllers derive their alarms from the current state whenever status is read. This one samples them. It logs each
// alarm that is raised or cleared, records it as an event, and tells package notify which ones are steady.
//
// Every cell derives the cluster-wide alarms for itself. Any other alarm is known only to the cell that observes it, so
// that cell publishes it once it is steady, and the others add it to their status.
package health

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

const (
	// The time between samples grows with the cluster, so that their share of the CPU stays small.
	sampleInterval      = 2 * time.Second
	intervalPerCell     = 20 * time.Millisecond
	intervalPerWorkload = 2 * time.Millisecond
	// Volumes cost most. Each volumesPerSecond add a second, up to volumeIntervalMax, which keeps the sum well below steadyAfter.
	volumesPerSecond  = 10
	volumeIntervalMax = 2 * time.Second
	// sampleSlack is how long a sample waits for another timer to wake the cell.
	sampleSlack = time.Second
	// pageInterval lets the cell handle datagrams between the pages of a large status.
	pageInterval = 10 * time.Millisecond
)

// Config connects the controller to the rest of the cell.
type Config struct {
	// Status returns the page of the cell's status that follows a workload key.
	Status func(after string) api.Status
	// Exempt, if set, removes the alarms from a page that concern nobody.
	Exempt func(*api.Status)
	// Changed is called when an alarm is raised, changes its severity or has cleared.
	Changed func(alarm api.Alarm, cleared bool)
}

// Controller implements controller.Controller.
type Controller struct {
	controller.Base
	host   controller.Host
	config Config

	published map[wire.CellID]map[string]record // mirrors the store; by alarm ID
	refreshed clock.Instant                     // when the texts of this cell's records were last renewed
	absences  map[wire.CellID]absence           // of cells that have published alarms
	announced map[string]api.Alarm              // logged as raised; by ID

	steadySince, criticalSince map[string]clock.Instant // by ID; see Raised

	tracker  *tracker
	due      clock.Instant
	sample   sample
	sampling bool // the status that is being read is for the sample
}

// sample collects the pages of one status.
type sample struct {
	next      string
	alarms    []api.Alarm
	workloads int
	volumes   int
}

// New returns a controller. Register it after every controller that raises alarms.
func New(host controller.Host, config Config) *Controller {
	return &Controller{host: host, config: config}
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Families:   []schema.FamilyID{schema.FamilyAlarm},
		Commands:   map[api.Code]controller.Command{api.CodeWaive: c.waive},
		StatusPage: c.statusPage,
	}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() {
	now := c.host.Now()
	*c = Controller{
		host: c.host, config: c.config,
		published: map[wire.CellID]map[string]record{},
		absences:  map[wire.CellID]absence{},
		tracker:   newTracker(now),
		due:       now.Add(sampleInterval),
	}
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant {
	if c.sample.next != "" {
		return c.due
	}
	return c.due.Add(sampleSlack)
}

// Tick implements controller.Controller. It samples one page of the status, and acts on the alarms after the last one.
func (c *Controller) Tick() {
	now := c.host.Now()
	if !c.due.Reached(now) {
		return
	}

	c.samplePage()
	if c.sample.next != "" {
		c.due = now.Add(pageInterval)
		return
	}

	complete := c.sample
	c.sample = sample{}
	cells := controller.ReachOf(c.host).Total
	c.due = now.Add(sampleInterval + time.Duration(cells)*intervalPerCell + time.Duration(complete.workloads)*intervalPerWorkload +
		min(time.Duration(complete.volumes/volumesPerSecond)*time.Second, volumeIntervalMax))

	// A booting cell knows its own problems, but its view of the cluster may be long out of date.
	if c.host.Self().Booting {
		complete.alarms = slices.DeleteFunc(complete.alarms, func(a api.Alarm) bool { return a.ClusterWide })
		c.tracker.started = now
	}

	c.tracker.observe(now, complete.alarms)
	c.noteAbsences()
	c.publish()
	c.announce()
	c.noteAges()
}

func (c *Controller) samplePage() {
	c.sampling = true
	page := c.config.Status(c.sample.next)
	c.sampling = false

	c.sample.next = page.Next
	c.sample.alarms = append(c.sample.alarms, page.Alarms...)
	c.sample.workloads += len(page.Workloads)
	c.sample.volumes += len(page.Volumes)
	c.expect(page.Protections)
}

// steady returns the steady alarms of the whole cluster by ID. Those of a dead cell stay raised, because nobody has seen
// them clear, unless they are about a workload; see hasLapsed.
func (c *Controller) steady() map[string]api.Alarm {
	raised := map[string]api.Alarm{}
	for id, s := range c.tracker.sightings {
		if s.isRaised && s.alarm.ClusterWide {
			raised[id] = s.alarm
		}
	}

	for _, r := range c.records() {
		if r.Severity.Rank() > raised[r.id].Severity.Rank() && !c.hasLapsed(r) {
			raised[r.id] = r.Alarm
		}
	}

	return raised
}

// HasCleared reports whether this cell has observed that a cluster-wide alarm is over.
func (c *Controller) HasCleared(id string) bool { return c.tracker.hasCleared(id) }

// current returns the alarms that have begun and not ended, by ID. An alarm that this cell observes begins at once, but
// ends only when it stays away, so that one that flaps is logged once.
func (c *Controller) current() map[string]api.Alarm {
	current := c.steady()
	for id, s := range c.tracker.sightings {
		if !c.tracker.hasCleared(id) && s.alarm.Severity.Rank() >= current[id].Severity.Rank() {
			current[id] = s.alarm
		}
	}

	return current
}

// announce logs the alarms that have begun, changed their severity or ended.
func (c *Controller) announce() {
	current := c.current()
	for _, id := range slices.Sorted(maps.Keys(c.announced)) {
		if _, lasts := current[id]; !lasts {
			c.host.Log(controller.LevelInfo, "alarm cleared", logFields(c.announced[id])...)
			c.config.Changed(c.announced[id], true)
		}
	}

	for _, id := range slices.Sorted(maps.Keys(current)) {
		if alarm := current[id]; alarm.Severity != c.announced[id].Severity {
			c.host.Log(logLevels[alarm.Severity], "alarm raised", logFields(alarm)...)
			c.config.Changed(alarm, false)
		}
	}

	c.announced = current
}

var logLevels = map[api.Severity]controller.Level{
	api.Info: controller.LevelInfo, api.Warning: controller.LevelWarning, api.Critical: controller.LevelError,
}

func logFields(a api.Alarm) []any {
	fields := []any{"code", a.Code, "severity", a.Severity}
	subjects := [][2]string{
		{"cell", cmp.Or(a.Cell, a.Reporter)}, {"workload", schema.WorkloadName(a.Workload)},
		{"volume", a.Volume}, {"route", a.Route}, {"item", a.Item},
	}

	for _, subject := range subjects {
		if subject[1] != "" {
			fields = append(fields, subject[0], subject[1])
		}
	}

	return append(fields, "reason", a.Text)
}
