package health

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

const (
	// publishedMax bounds the alarms that one cell publishes.
	publishedMax = 32
	// refreshInterval is how often a changed text is published, so that an alarm that counts seconds costs little traffic.
	refreshInterval = time.Minute
	// subjectMax is the size limit of a published subject in bytes.
	subjectMax = 80
)

var (
	validID   = regexp.MustCompile(`^[0-9a-f]{16}$`)
	validCode = regexp.MustCompile(`^[a-z0-9-]{1,40}$`)
)

// record is the value of alarm.<cell>.alarm-<ID>.
type record struct {
	api.Alarm
	// fading is set if the alarm has gone, but not yet for long enough to count as cleared. Status no longer shows it.
	fading bool

	// From the key.
	writer wire.CellID
	id     string
}

func keyOf(cell wire.CellID, id string) string {
	return schema.PrefixAlarm + cell.String() + ".alarm-" + id
}

// encode returns one line for each field, shortened to fit in a value.
func (r record) encode() []byte {
	head := string(r.Code) + "\n" + string(r.Severity) + "\n" + strconv.FormatBool(r.fading) + "\n"
	for _, subject := range []string{r.Cell, r.Workload, r.Volume, r.Item, strings.Join(r.Affects, " ")} {
		head += OneLine(subject, subjectMax) + "\n"
	}

	space := wire.ValueMax - len(head) - 1
	hint := OneLine(r.Hint, max(space/3, space-len(r.Text)))
	return []byte(head + hint + "\n" + OneLine(r.Text, space-len(hint)))
}

// OneLine returns at most size bytes of valid UTF-8 without a line break.
func OneLine(text string, size int) string {
	text = strings.ReplaceAll(cmdline.JoinRemedy(text), "\n", " ")
	return strings.ToValidUTF8(text[:min(len(text), size)], "")
}

// parseRecord is the inverse of encode. It ignores further lines, and returns false for any other value.
func parseRecord(value []byte) (record, bool) {
	lines := strings.Split(string(value), "\n")
	if len(lines) < 10 {
		return record{}, false
	}

	r := record{fading: lines[2] == "true", Alarm: api.Alarm{
		Code: api.AlarmCode(lines[0]), Severity: api.Severity(lines[1]),
		Cell: lines[3], Workload: lines[4], Volume: lines[5], Item: lines[6], Affects: strings.Fields(lines[7]),
		Hint: lines[8], Text: lines[9],
	}}
	return r, r.isValid()
}

func (r record) isValid() bool { return validCode.MatchString(string(r.Code)) && r.Severity.Rank() > 0 }

// KeyChanged implements controller.Controller.
func (c *Controller) KeyChanged(_ schema.FamilyID, name []byte) {
	writer, _ := schema.WriterOf(name)
	id, isAlarm := strings.CutPrefix(string(name), keyOf(writer, ""))
	if !isAlarm || !validID.MatchString(id) {
		return
	}

	value, _ := c.host.Value(string(name))
	r, isValid := parseRecord(value)
	if !isValid {
		delete(c.published[writer], id)
		if len(c.published[writer]) == 0 {
			delete(c.published, writer)
		}
		return
	}

	r.writer, r.id, r.Reporter = writer, id, writer.String()
	r.Host = cmp.Or(r.Cell, r.Reporter)
	if c.published[writer] == nil {
		c.published[writer] = map[string]record{}
	}
	c.published[writer][id] = r
}

// records returns what the members have published, the most urgent first.
func (c *Controller) records() (all []record) {
	for cell, records := range c.published {
		if m, known := c.host.Member(cell); !known || m.State == schema.Gone {
			continue
		}

		// A member that exceeds the limit must not crowd out the others.
		sorted := slices.SortedFunc(maps.Values(records), byUrgency)
		all = append(all, sorted[:min(len(sorted), publishedMax)]...)
	}

	slices.SortFunc(all, byUrgency)
	return all
}

func byUrgency(a, b record) int {
	return cmp.Or(b.Severity.Rank()-a.Severity.Rank(), cmp.Compare(a.writer, b.writer), cmp.Compare(a.id, b.id))
}

// publish makes this cell's records follow the alarms that only it observes.
func (c *Controller) publish() {
	self, now := c.host.Self().ID, c.host.Now()
	obsolete := maps.Clone(c.published[self])

	refresh := now.Sub(c.refreshed) >= refreshInterval
	if refresh {
		c.refreshed = now
	}

	for _, r := range c.ownRecords() {
		old := obsolete[r.id]
		delete(obsolete, r.id)
		if refresh || old.Severity != r.Severity || old.fading != r.fading {
			c.host.Publish(keyOf(self, r.id), r.encode())
		}
	}

	for _, id := range slices.Sorted(maps.Keys(obsolete)) {
		c.host.Publish(keyOf(self, id), nil)
	}
}

// ownRecords returns the records that this cell should have.
func (c *Controller) ownRecords() (records []record) {
	published := c.published[c.host.Self().ID]
	for id, s := range c.tracker.sightings {
		_, isPublished := published[id]
		isSteady := s.isRaised || (isPublished && !c.tracker.hasCleared(id))

		r := record{Alarm: s.alarm, id: id, fading: !s.present}
		if isSteady && !r.ClusterWide && r.isValid() {
			records = append(records, r)
		}
	}

	// After a restart, the cell may need some time to notice a lasting problem again.
	for id, old := range published {
		if c.tracker.sightings[id] == nil && !c.tracker.hasCleared(id) {
			old.fading = true
			records = append(records, old)
		}
	}

	slices.SortFunc(records, byUrgency)
	return records[:min(len(records), publishedMax)]
}
