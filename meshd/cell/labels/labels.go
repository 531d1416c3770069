// Package labels lets an operator change a cell's labels without a restart.
//
// The changes are stored in the key cell.<id>.labels. The cell itself applies them to the labels from its command line
// and advertises the result, so everything that reads labels sees one list.
package labels

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// sizeMax bounds a cell's labels, in bytes, so that they fit in its contact beside the longest list of addresses.
const sizeMax = 200

// Controller implements controller.Controller.
type Controller struct {
	controller.Base
	host    controller.Host
	changed bool // this cell's labels have to be advertised again
}

// New returns a controller.
func New(host controller.Host) *Controller { return &Controller{host: host} }

// Registration describes the controller to the cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Families:   []schema.FamilyID{schema.FamilyCell},
		Commands:   map[api.Code]controller.Command{api.CodeLabel: c.command},
		Advertise:  func(a *controller.Advertisement) { a.Labels = c.overrides(c.host.Self().ID) },
	}
}

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(_ schema.FamilyID, name []byte) {
	c.changed = c.changed || string(name) == schema.LabelsKey(c.host.Self().ID)
}

// Deadline implements controller.Controller.
func (c *Controller) Deadline() clock.Instant {
	if c.changed {
		return c.host.Now()
	}
	return clock.Never
}

// Tick implements controller.Controller.
func (c *Controller) Tick() {
	if c.changed {
		c.changed = false
		c.host.Readvertise()
	}
}

// overrides returns the operator's changes to a cell's labels. An empty value removes a label.
func (c *Controller) overrides(cell wire.CellID) map[string]string {
	value, _ := c.host.Value(schema.LabelsKey(cell))
	overrides := map[string]string{}
	for field := range strings.FieldsSeq(string(value)) {
		name, text, _ := strings.Cut(field, "=")
		overrides[name] = text
	}
	return overrides
}

// command stores an operator's changes to the labels of any cell that has not left.
func (c *Controller) command(payload []byte, reply func(controller.Response)) {
	var request api.LabelRequest
	if err := json.Unmarshal(payload, &request); err != nil {
		reply(controller.Failure(api.ErrorInvalid, "label: malformed request"))
		return
	}

	id, _ := wire.DecodeCellID([]byte(request.Cell))
	member, known := c.host.Member(id)
	if c.host.Self().Booting {
		reply(controller.Syncing())
		return
	}
	if !known || member.State == schema.Gone {
		reply(controller.Response{Status: api.NotFound})
		return
	}

	value, err := merge(member.Contact.Labels, c.overrides(id), request.Labels)
	if err != nil {
		reply(controller.Failure(api.ErrorInvalid, err.Error()))
		return
	}

	c.host.Write(schema.LabelsKey(id), value, func(err error) {
		if err != nil {
			reply(c.host.WriteFailure(schema.LabelsKey(id), err))
			return
		}
		reply(controller.Response{Status: api.OK})
	})
}

// merge adds changes to the overrides of a cell that advertises the given labels, and encodes the result.
func merge(advertised [][2]string, overrides, changes map[string]string) ([]byte, error) {
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		text := changes[name]
		if text == "" {
			text = "removed" // any valid value, so that the name of a removed label is checked too
		}
		if err := workload.CheckLabel(name + "=" + text); err != nil {
			return nil, err
		}
	}

	maps.Copy(overrides, changes)
	var fields []string
	for _, name := range slices.Sorted(maps.Keys(overrides)) {
		fields = append(fields, name+"="+overrides[name])
	}

	size, value := 0, strings.Join(fields, " ")
	for _, label := range controller.OverrideLabels(advertised, overrides) {
		const tagAndLength = 2 // precede each label in the contact
		size += tagAndLength + len(label[0]) + len("=") + len(label[1])
	}

	if size > sizeMax || len(value) > wire.ValueMax {
		return nil, fmt.Errorf("the labels of a host are limited to %d bytes together\n"+
			"  Remove some, or use shorter ones.", sizeMax)
	}

	return []byte(value), nil
}
