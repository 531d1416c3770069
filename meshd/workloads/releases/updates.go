package releases

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// decodeNote reads a note that any member may have written.
func decodeNote(value []byte) (note api.UpdateNote, isValid bool) {
	if json.Unmarshal(value, &note) != nil || !workload.ValidName(note.Project) {
		return note, false
	}
	if p := note.Problem; p != nil {
		_, _, isKey := workload.SplitKey(p.Workload)
		return note, isKey && len(p.Version) <= 16
	}
	return note, true
}

// encodeNote shortens a problem's text until the note fits.
func encodeNote(note api.UpdateNote) []byte {
	for {
		value, _ := json.Marshal(note) // it has just been decoded
		if len(value) <= wire.ValueMax {
			return value
		}

		text := note.Problem.Text
		note.Problem.Text = strings.ToValidUTF8(text[:len(text)*7/8], "")
	}
}

// noteUpdate serves api.CodeNoteUpdate.
func (c *Controller) noteUpdate(payload []byte, reply func(controller.Response)) {
	note, isValid := decodeNote(payload)
	if !isValid {
		reply(controller.Failure(api.ErrorInvalid, "malformed note of an update"))
		return
	}

	key := schema.UpdatesKey(note.Project)
	_, isStored := c.updates[note.Project]
	switch {
	case note.IsNightly || note.Problem != nil:
		c.host.Write(key, encodeNote(note), func(err error) {
			if err != nil {
				reply(c.host.WriteFailure(key, err))
				return
			}
			reply(controller.Response{Status: api.OK})
		})
		return
	case isStored:
		c.host.Publish(key, nil)
	}
	reply(controller.Response{Status: api.OK})
}

// loadNote mirrors the key with a project's note.
func (c *Controller) loadNote(project string) {
	value, _ := c.host.Value(schema.UpdatesKey(project))
	if note, isValid := decodeNote(value); isValid && note.Project == project {
		c.updates[project] = note
	} else {
		delete(c.updates, project)
	}
}

// describeUpdates adds the notes to the first page of the status, and raises the alarms about the workloads of any page.
func (c *Controller) describeUpdates(status *api.Status, isFirstPage bool) {
	if len(c.updates) == 0 {
		return
	}

	if isFirstPage {
		status.Updates = slices.SortedFunc(maps.Values(c.updates), func(a, b api.UpdateNote) int { return cmp.Compare(a.Project, b.Project) })
	}

	for _, w := range status.Workloads {
		project := cmp.Or(w.Project, schema.WorkloadName(w.Key))
		if p := c.updates[project].Problem; p != nil && p.Workload == w.Key && p.Version == w.Digest {
			status.Raise(updateAlarm(project, p).ForWorkload(w.Key).Everywhere())
		}
	}
}

func updateAlarm(project string, p *api.UpdateProblem) api.Alarm {
	if p.IsCritical() {
		return api.AlarmUpdateFailed.Critical("the update of "+project+" has failed in production: "+p.Text,
			"To return to the images and the data from before the update, run `"+
				cmdline.Format("colloid rollback %s %d --with-data", project, p.WayBack)+"`. That discards the later writes.")
	}

	return api.AlarmUpdateHeld.Warning(project+" keeps its old images: "+p.Text,
		"For the details of a nightly run, see `journalctl -u colloid-update`. To try again, run `"+cmdline.Format("sudo colloid update %s", project)+"`.")
}
