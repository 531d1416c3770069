// Package observer is the controller that collects a host's observations for the control plane's ledger.
//
// It compares samples of the host's state, so an idle host observes nothing. The driver calls Sample, and saves and
// delivers the outbox. Observations omit error messages, which can quote a workload's output.
package observer

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

// Controller implements controller.Controller.
type Controller struct {
	controller.Base
	Outbox Outbox

	host    controller.Host
	keys    map[string]string // this cell's endpoint and denial keys, and the "KIND SUBJECT" of each
	enabled bool
}

// New returns a controller that continues a saved outbox, which may be zero.
func New(host controller.Host, saved Outbox) *Controller {
	saved.markBuffered()
	return &Controller{host: host, Outbox: saved}
}

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{Controller: c, Families: []schema.FamilyID{schema.FamilyEndpoint, schema.FamilyDeny}}
}

// Reset implements controller.Controller.
func (c *Controller) Reset() { c.keys, c.enabled = map[string]string{}, false }

// KeyChanged implements controller.Controller. Each key is an endpoint or a denial; see Registration.
func (c *Controller) KeyChanged(family schema.FamilyID, name []byte) {
	if writer, _ := schema.WriterOf(name); writer != c.host.Self().ID {
		return
	}

	key := string(name)
	_, denied, _ := schema.SplitDeny(key)
	topic := "denied " + denied
	if family == schema.FamilyEndpoint {
		_, workloadKey, _, _ := schema.SplitEndpoint(key)
		topic = "instances " + schema.WorkloadName(workloadKey)
	}

	if _, found := c.host.Value(key); found {
		c.keys[key] = topic
	} else {
		delete(c.keys, key)
	}
}

// Sample adds the changes since the previous call to the outbox. It returns false, and does nothing, while the cell
// is booting or the cluster has no control plane.
func (c *Controller) Sample(roster *trust.Store) bool {
	c.enabled = roster.Controlled() && !c.host.Self().Booting
	if !c.enabled {
		return false
	}

	o := &c.Outbox
	if o.Cluster != roster.Cluster {
		*o = Outbox{Cluster: roster.Cluster}
	}
	if plane := roster.Control().Plane; o.Plane != plane {
		o.Plane, o.Known = plane, nil // a restored ledger may lack earlier observations
	}

	current := c.observe(roster)
	topics := maps.Clone(current) // with the known ones, so that a topic that has disappeared is reported as "none"
	maps.Copy(topics, o.Known)
	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		if kind, subject, _ := strings.Cut(topic, " "); current[topic] != o.Known[topic] {
			o.add(c.host.Wall(), kind, subject, cmp.Or(current[topic], "none"))
		}
	}

	o.Known = current
	return true
}

// observe returns the present detail of each topic, by "KIND SUBJECT". The topics are the bundle that this host has
// accepted, its instances and denials, and the cells that have failed.
func (c *Controller) observe(roster *trust.Store) map[string]string {
	// The accepted index advances only when this host has every revision of a bundle.
	current := map[string]string{"state": c.Outbox.Known["state"]}
	if bundle, epoch := roster.Bundle(); epoch == roster.Epoch && bundle.Digest == trust.DigestRevisions(roster.Revisions()) {
		current["state"] = fmt.Sprint("accepted index ", bundle.Index)
	}

	for _, key := range slices.Sorted(maps.Keys(c.keys)) { // each replica has a key of its own
		value, _ := c.host.Value(key)
		if topic, text := c.keys[key], describe(key, value); text != "" {
			current[topic] = strings.TrimPrefix(current[topic]+", "+text, ", ")
		}
	}

	// A dead cell cannot report itself. If every cell reported it, a partition would cause N² observations.
	// Only the cells that run a member of the control plane report it.
	runsMember := roster.Heads[trust.PrefixOperator+trust.MemberPrefix+c.host.Self().ID.String()] != nil
	if runsMember {
		for m := range c.host.Members() {
			if topic := "cell " + m.ID.String(); m.State == schema.Dead || m.State == schema.Gone {
				current[topic] = m.State.String()
			} else if c.Outbox.Known[topic] != "" {
				current[topic] = schema.Alive.String() // only for a cell that was reported dead or gone before
			}
		}
	}

	return current
}

// describe returns the detail of a denial or endpoint key, without any error message. It is empty if no instance
// exists.
func describe(key string, value []byte) string {
	if strings.HasPrefix(key, schema.PrefixDeny) {
		denial, _ := schema.ParseCellDenial(value)
		return fmt.Sprintf("version %08x", denial.Digest>>32)
	}

	endpoint, _ := schema.ParseCellEndpoint(value)
	var parts []string
	for _, i := range endpoint.Instances {
		if !i.Exists() {
			continue
		}

		text := fmt.Sprintf("%08x %v", i.Digest>>32, i.State)
		if i.State == schema.EndpointExited {
			text += fmt.Sprint(" with code ", i.ExitCode)
		} else if i.Restarts > 0 {
			text += fmt.Sprint(" after restart ", i.Restarts)
		}

		parts = append(parts, text)
	}

	return strings.Join(parts, ", ")
}

// Status implements controller.Controller.
func (c *Controller) Status(status *api.Status) {
	if !c.enabled {
		return
	}

	waiting := c.Outbox.Waiting
	status.Outbox = &api.OutboxStatus{Waiting: len(waiting)}
	for _, o := range waiting {
		if o.Buffered {
			status.Outbox.Buffered++
		}
	}

	if c.Outbox.failure != nil {
		status.Raise(api.AlarmControlOutboxStuck.Warning(
			fmt.Sprintf("this host cannot deliver its observations to the control plane (%d "+
				"waiting): %v", len(waiting), c.Outbox.failure),
			fmt.Sprintf("Check that the host can reach a majority of the control plane's members. "+
				"The host keeps the newest %d observations until then.", outboxMax)))
	}
}
