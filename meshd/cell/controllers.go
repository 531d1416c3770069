package cell

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Register adds a controller. It must be called before Start.
func (c *Cell) Register(r controller.Registration) { c.controllers = append(c.controllers, r) }

// Do runs f as one input of the cell: it sets the time, calls f and processes the keys that f changed. Drivers use it
// to deliver helper events to controllers.
func (c *Cell) Do(now clock.Instant, f func()) {
	c.now = now
	f()
	c.processChanges()
}

// SetHelper records the state of the connection to a helper, for controllers and status. Call it inside Do.
func (c *Cell) SetHelper(name string, helper controller.HelperState) {
	old, known := c.helpers[name]
	helper.Since = old.Since
	if !known || old.Working() != helper.Working() {
		helper.Since = c.now
	}
	c.helpers[name] = helper
	c.controllers.clusterChanged()
}

// controllers forwards events to the registered controllers, in order.
type controllers []controller.Registration

func (list controllers) each(event func(controller.Controller)) {
	for i := range list {
		event(list[i].Controller)
	}
}

func (list controllers) clusterChanged() { list.each(controller.Controller.ClusterChanged) }

func (list controllers) keyChanged(family schema.FamilyID, name []byte) {
	for i := range list {
		if slices.Contains(list[i].Families, family) {
			list[i].Controller.KeyChanged(family, name)
		}
	}
}

func (list controllers) deadline() clock.Instant {
	next := clock.Never
	for i := range list {
		next = clock.Earliest(next, list[i].Controller.Deadline())
	}
	return next
}

// command reports whether a controller accepted the request.
func (list controllers) command(request Request, reply func(Response)) bool {
	for i := range list {
		if handle := list[i].Commands[request.Code]; handle != nil {
			handle(request.Payload, reply)
			return true
		}
	}
	return false
}

// datagram reports whether a controller accepted the message.
func (list controllers) datagram(header wire.Header, payload []byte) bool {
	for i := range list {
		if handle := list[i].Datagrams[header.Type]; handle != nil {
			handle(header.Sender, payload)
			return true
		}
	}
	return false
}

// validate returns the first controller's objection to an operator's write, or nil.
func (list controllers) validate(key string, value []byte) error {
	for _, r := range list {
		if r.Validate == nil {
			continue
		}
		if err := r.Validate(key, value); err != nil {
			return err
		}
	}

	return nil
}

// helperGrace is how long a helper may be unavailable before the alarm becomes critical. It exceeds the launcher's
// longest restart delay.
const helperGrace = 20 * time.Second

// helpers holds the connection state of each helper by name.
type helpers map[string]controller.HelperState

// status lists the helpers that should be running, with an alarm for each expected one that is unavailable.
func (all helpers) status(now clock.Instant, status *api.Status) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		h := all[name]
		if h.Resting {
			continue
		}

		down := now.Sub(h.Since).Round(time.Second)
		info := api.HelperInfo{Name: name, Connected: h.Connected, Version: h.Version, Degradations: h.Degradations}
		if !h.Connected {
			info.Degradations = []string{h.Feature}
		}
		if h.Unresponsive {
			info.SilentSeconds = max(1, int64(down/time.Second))
		}

		status.Cell.Helpers = append(status.Cell.Helpers, info)
		if h.Working() || !h.Expected {
			continue
		}

		alarm := api.AlarmDaemonDown.Warning(
			fmt.Sprintf("%s has been unavailable for %v, so this host cannot manage %s", name, down, h.Feature),
			"Read the daemon's log on that host, and restart "+name+".").ForItem(name)
		if down >= helperGrace {
			alarm.Severity = api.Critical
		}

		status.Raise(alarm)
	}
}
