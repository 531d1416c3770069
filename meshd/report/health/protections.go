package health

import (
	"fmt"
	"slices"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/store/schema"
)

// Values of protection.<name>. The key is absent in a cluster that has never had the protection.
const (
	expected = "expected"
	waived   = "waived"
)

// protection describes the alarm about the absence of a protection.
type protection struct {
	name     string
	severity api.Severity
	policy   string // of the helper that provides it
	keyword  string // of the statement that turns it on
	values   string // placeholders for the rest of that statement
}

var protections = []protection{
	{api.ProtectionBackups, api.Critical, "backup", "destination", "REPOSITORY"},
	{api.ProtectionNotifications, api.Warning, "notifyd", "webhook", "FORMAT URL"},
}

// expect records the protections that this cell provides. The record outlives the cell.
func (c *Controller) expect(provided []api.Protection) {
	for _, p := range provided {
		if slices.Contains(p.Cells, c.host.Self().ID.String()) {
			c.host.Publish(schema.PrefixProtection+p.Name, []byte(expected))
		}
	}
}

// Status implements controller.Controller. It raises an alarm for each expected protection that no cell provides.
func (c *Controller) Status(status *api.Status) {
	for _, p := range protections {
		value, _ := c.host.Value(schema.PrefixProtection + p.name)
		if string(value) != expected || len(providers(status, p.name)) > 0 {
			continue
		}

		text := "the cluster used to have " + p.name + ", but no host provides them any more"
		setUp := cmdline.Format("colloid cluster policy add %s %s", p.policy, p.keyword+" "+p.values)
		hint := "Set them up again with `" + setUp + "`. To stop this alarm instead, run `" + cmdline.Format("colloid cluster waive %s", p.name) + "`."
		status.Raise(api.AlarmProtectionMissing.New(p.severity, text, hint).ForItem(p.name).Everywhere())
		status.Protections = append(status.Protections, api.Protection{Name: p.name, Cells: []string{}})
	}
}

func providers(status *api.Status, name string) []string {
	for _, p := range status.Protections {
		if p.Name == name {
			return p.Cells
		}
	}
	return nil
}

// waive handles api.CodeWaive.
func (c *Controller) waive(payload []byte, reply func(controller.Response)) {
	at := slices.IndexFunc(protections, func(p protection) bool { return p.name == string(payload) })
	if at < 0 {
		reply(controller.Failure(api.ErrorInvalid, fmt.Sprintf("unknown protection %.40q: use backups or notifications", payload)))
		return
	}
	if c.host.Self().Booting {
		reply(controller.Syncing())
		return
	}

	p := protections[at]
	status := c.config.Status("")
	if cells := providers(&status, p.name); len(cells) > 0 {
		text := fmt.Sprintf("host %s still provides %s\n  Remove them first with `%s`.",
			cells[0], p.name, cmdline.Format("colloid cluster policy rm %s %s", p.policy, p.keyword))
		reply(controller.Failure(api.ErrorExists, text))
		return
	}

	key := schema.PrefixProtection + p.name
	c.host.Write(key, []byte(waived), func(err error) {
		if err != nil {
			reply(c.host.WriteFailure(key, err))
			return
		}
		reply(controller.Response{Status: api.OK})
	})
}
