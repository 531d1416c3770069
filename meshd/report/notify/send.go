package notify

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/report/health"
	"colloid.net/meshd/store/schema"
)

const (
	// offerTimeout is how long notifyd may be silent before another cell sends. It exceeds the time limit of a delivery.
	offerTimeout = 12 * time.Second
	// problemTimeout ends the alarm about a failed delivery that this cell has not had to repeat.
	problemTimeout = 5 * time.Minute
	// openMax bounds the alarms of each severity that a webhook has been told about. Further ones wait for room.
	openMax = 200
)

// problem is a failure that notifyd has reported.
type problem struct {
	text     string
	until    clock.Instant
	failures int // since the last delivery
}

func positionOf(value []byte) (uint64, bool) {
	position, err := strconv.ParseUint(string(value), 10, 63) // leaves room to add one
	return position, err == nil
}

// serve handles api.CodeNotify.
func (c *Controller) serve(payload []byte, reply func(controller.Response)) {
	var request api.NotifyRequest
	if err := json.Unmarshal(payload, &request); err != nil {
		reply(controller.Failure(api.ErrorInvalid, "malformed request for notifications: "+err.Error()))
		return
	}
	if self := c.host.Self(); self.Booting {
		reply(controller.Syncing())
		return
	}

	if request.Webhook == "" { // notifyd repeats this for as long as its policy is unusable
		c.problems[""] = problem{text: request.Problem, until: c.host.Now().Add(offerTimeout)}
		reply(controller.JSON(api.NotifyReply{}))
		return
	}

	if err := c.checkRequest(request); err != nil {
		reply(controller.Failure(api.ErrorInvalid, err.Error()))
		return
	}

	c.hostname = c.nameOf(c.host.Self().ID)
	c.publishBrought(request.Webhook)
	c.renewOffer(request)
	if request.Delivered != nil {
		c.recordDelivery(request.Webhook, *request.Delivered)
	}

	var answer api.NotifyReply
	if c.isSender(request.Webhook) {
		answer = c.work(request)
	}

	reply(controller.JSON(answer))
}

// publishBrought writes the records that this cell has brought from another cluster.
func (c *Controller) publishBrought(webhook string) {
	for _, id := range byUrgency(c.brought[webhook]) {
		c.recordDelivery(webhook, c.notification(id, c.brought[webhook][id]))
	}
	delete(c.brought, webhook)
}

// nameOf returns the name of a cell in notifications, or "" if it is not a member.
func (c *Controller) nameOf(cell wire.CellID) string {
	m, known := c.host.Member(cell)
	if !known {
		return ""
	}
	return cmp.Or(m.Contact.Hostname, cell.String())
}

// checkRequest returns an error if notifyd's request is malformed, or would add too many webhooks.
func (c *Controller) checkRequest(request api.NotifyRequest) error {
	if !validID.MatchString(request.Webhook) {
		return fmt.Errorf("webhook %.40q: expected 16 hexadecimal digits", request.Webhook)
	}

	if request.Delivered != nil {
		if err := checkDelivered(*request.Delivered); err != nil {
			return err
		}
	}

	// After a change of the policy, the old offers last until they time out.
	if _, known := c.offers[request.Webhook]; !known && len(c.offers) >= 2*api.WebhooksMax {
		return fmt.Errorf("a host can have at most %d webhooks", api.WebhooksMax)
	}

	return nil
}

// renewOffer keeps this cell in a webhook's queue. A cell goes to the end when it has restarted, so that the sender does
// not change again, and when a delivery has failed, so that a cell with a better connection can try.
func (c *Controller) renewOffer(request api.NotifyRequest) {
	now := c.host.Now()
	self := c.host.Self().ID
	webhook := request.Webhook
	_, wasOffered := c.offers[webhook]

	c.offers[webhook] = now.Add(offerTimeout)
	if request.Problem != "" {
		c.problems[webhook] = problem{
			text: request.Problem + " (in the last five minutes)", until: now.Add(problemTimeout),
			failures: c.problems[webhook].failures + 1,
		}
	}

	_, isQueued := c.queues[webhook][self]
	if wasOffered && isQueued && request.Problem == "" {
		return
	}

	var last uint64
	for cell, position := range c.queues[webhook] {
		if cell != self {
			last = max(last, position)
		}
	}

	c.host.Publish(c.ownKey(subjectOffer, webhook), strconv.AppendUint(nil, last+1, 10))
	mirror(c.queues, webhook, self, last+1, true)
}

// endSilentOffers takes this cell out of the queues of the webhooks that notifyd no longer asks for.
func (c *Controller) endSilentOffers() {
	now := c.host.Now()
	maps.DeleteFunc(c.offers, func(_ string, until clock.Instant) bool { return until.Reached(now) })

	// An offer from before a restart stays until notifyd has had time to connect.
	if now.Sub(c.started) < offerTimeout {
		return
	}

	for _, webhook := range slices.Sorted(maps.Keys(c.queues)) {
		if _, offered := c.offers[webhook]; !offered {
			c.host.Publish(c.ownKey(subjectOffer, webhook), nil)
			delete(c.problems, webhook)
		}
	}
}

// isSender reports whether this cell is the first reachable one in a webhook's queue.
func (c *Controller) isSender(webhook string) bool {
	self := c.host.Self().ID
	own := c.queues[webhook][self]
	for cell, position := range c.queues[webhook] {
		isAhead := cmp.Or(cmp.Compare(position, own), cmp.Compare(cell, self)) < 0
		if isAhead && c.isReachable(cell) {
			return false
		}
	}

	return true
}

func (c *Controller) isReachable(cell wire.CellID) bool {
	m, known := c.host.Member(cell)
	if !known || m.Suspected {
		return false
	}
	return m.State != schema.Dead && m.State != schema.Gone
}

// recordDelivery publishes what a webhook has been told, so that no sender repeats it. The record of a raised alarm is
// written, and that of a cleared one is deleted.
func (c *Controller) recordDelivery(webhook string, n api.Notification) {
	delete(c.problems, webhook)
	var value []byte
	if !n.Cleared {
		value = record{code: n.Code, severity: n.Severity, host: n.Host, text: n.Text, hint: n.Hint}.encode()
	}

	r, isOpen := parseRecord(value) // a cleared alarm has no value, which does not parse
	// work hands out openMax alarms for each of the two severities. The limit here allows twice that total.
	if isOpen && len(c.notified[webhook]) > 4*openMax {
		return // only a faulty notifyd reports more than it was given
	}
	if !isOpen {
		value = nil
	}

	c.host.Publish(notifiedKey(webhook, n.ID), value)

	// The reply to this request must not offer the same notification again.
	mirror(c.notified, webhook, n.ID, r, isOpen)
}

// work returns the next notification for a webhook, if there is one: a raised alarm that it has not been told about, or
// the end of one that it has. On request, the reply also lists the alarms that are open at the webhook.
func (c *Controller) work(request api.NotifyRequest) api.NotifyReply {
	var reply api.NotifyReply
	told := c.notified[request.Webhook]

	// An isolated cell cannot tell which of the others' problems are over, so it only reports new ones.
	isCurrent := !c.host.Self().Isolated
	if request.ListOpen && isCurrent {
		for _, id := range byUrgency(told) {
			reply.Open = append(reply.Open, c.notification(id, told[id]))
		}
	}

	raised := c.allRaised()
	var due []api.Notification
	for _, id := range untold(raised, told) {
		n := c.notification(id, raised[id])
		_, n.Escalated = told[id]
		due = append(due, n)
	}

	for _, id := range byUrgency(told) {
		_, isRaised := raised[id]

		// A cell withdraws an alarm about itself only when it has cleared. For an alarm about the cluster, this cell must
		// have observed that, since it may have started only recently.
		isAboutOneCell := told[id].host != ""
		isOver := isAboutOneCell || c.alarms.HasCleared(id)
		if isCurrent && !isRaised && isOver {
			n := c.notification(id, told[id])
			n.Cleared = true
			due = append(due, n)
		}
	}

	if len(due) == 0 {
		return reply
	}

	// After a failure the next notification gets its turn, so that one that the webhook refuses blocks no other.
	reply.Next = &due[c.problems[request.Webhook].failures%len(due)]
	if !reply.Next.Cleared { // the record of a cleared one has the names already
		reply.Next.Text = c.withHostnames(reply.Next.Text)
		reply.Next.Hint = c.hintWithHostnames(reply.Next.Hint)
	}

	return reply
}

// allRaised returns the alarms that are worth a notification, by ID.
func (c *Controller) allRaised() map[string]record {
	raised := map[string]record{}
	for id, alarm := range c.alarms.Raised() {
		if !isSeverity(alarm.Severity) {
			continue
		}

		reporter, _ := wire.DecodeCellID(alarm.Reporter)
		raised[id] = record{
			code: alarm.Code, severity: alarm.Severity, host: c.nameOf(reporter), text: alarm.Text, hint: alarm.Hint,
			isConsequence: alarm.Consequence,
		}
	}

	return raised
}

// untold returns the IDs of the alarms that are new or have become critical, the most urgent first.
func untold(raised, told map[string]record) (ids []string) {
	open := map[api.Severity]int{}
	for _, r := range told {
		open[r.severity]++
	}

	for _, id := range byUrgency(raised) {
		severity := raised[id].severity
		isKnown := told[id].severity == severity || told[id].severity == api.Critical
		if !isKnown && !raised[id].isConsequence && open[severity] < openMax {
			ids = append(ids, id)
		}
	}

	return ids
}

func (c *Controller) notification(id string, r record) api.Notification {
	cluster := fmt.Sprintf("%016x", c.host.Self().Cluster)
	return api.Notification{ID: id, Code: r.code, Cluster: cluster, Severity: r.severity, Host: r.host, Text: r.text, Hint: r.hint}
}

// hintWithHostnames is like withHostnames, but leaves the commands between backquotes as they must be typed.
func (c *Controller) hintWithHostnames(hint string) string {
	parts := strings.Split(hint, "`")
	for i := 0; i < len(parts); i += 2 {
		parts[i] = c.withHostnames(parts[i])
	}
	return strings.Join(parts, "`")
}

// withHostnames adds the host name to each cell ID in a text, since the reader has no list of cells at hand.
func (c *Controller) withHostnames(text string) string {
	return cellID.ReplaceAllStringFunc(text, func(digits string) string {
		id, _ := wire.DecodeCellID(digits)
		if m, known := c.host.Member(id); known && m.Contact.Hostname != "" {
			return m.Contact.Hostname + " (" + digits + ")"
		}
		return digits
	})
}

// Status implements controller.Controller.
func (c *Controller) Status(status *api.Status) {
	if cells := c.providers(); len(cells) > 0 {
		status.Protections = append(status.Protections, api.Protection{Name: api.ProtectionNotifications, Cells: cells})
	}

	for _, webhook := range slices.Sorted(maps.Keys(c.problems)) {
		p := c.problems[webhook]
		if p.until.Reached(c.host.Now()) {
			continue
		}
		status.Raise(api.AlarmNotifyFailing.Warning("notifyd: "+health.OneLine(p.text, 400),
			"Check the webhook's server, and its URL in /etc/colloid/notifyd.policy on that host.").ForItem(webhook))
	}

	if c.hasSingleSender() {
		status.Raise(api.AlarmNotifySingleSender.New(api.Info,
			"a webhook is set up only on this host, so the webhook would not be told if this host failed",
			"Add the same webhook on the other hosts with `colloid cluster policy add notifyd 'webhook FORMAT ${WEBHOOK_URL}'`."))
	}
}

// providers returns the IDs of the members that have a webhook.
func (c *Controller) providers() (cells []string) {
	for _, queue := range c.queues {
		for cell := range queue {
			if m, known := c.host.Member(cell); known && m.State != schema.Gone {
				cells = append(cells, cell.String())
			}
		}
	}

	slices.Sort(cells)
	return slices.Compact(cells)
}

// hasSingleSender reports whether this cell is alone in a queue although the cluster has other cells.
func (c *Controller) hasSingleSender() bool {
	isAlone := false
	for webhook := range c.offers {
		isAlone = isAlone || len(c.queues[webhook]) == 1
	}

	if !isAlone {
		return false
	}

	for m := range c.host.Members() {
		if m.ID != c.host.Self().ID && m.State != schema.Gone {
			return true
		}
	}

	return false
}

// checkDelivered checks the fields that recordDelivery stores without shortening them.
func checkDelivered(n api.Notification) error {
	if !validID.MatchString(n.ID) {
		return fmt.Errorf("notification %.40q: expected 16 hexadecimal digits", n.ID)
	}
	if !n.Cleared && !isSeverity(n.Severity) {
		return fmt.Errorf("severity %.40q: expected %s or %s", n.Severity, api.Warning, api.Critical)
	}
	return nil
}
