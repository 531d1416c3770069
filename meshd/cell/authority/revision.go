package authority

import (
	"fmt"
	"strconv"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Each cell publishes the revision of the cluster file that its host has got, so that one which was down during a
// change can tell. runnerd notices the other kind of drift, a policy that was edited by hand.

// revisionGrace is the time that a command has to reach this host after another.
const revisionGrace = 45 * time.Second

type fileRevision struct {
	cluster     string
	own, newest uint64
	behindSince clock.Instant // valid while newest exceeds own
}

func revisionKey(id wire.CellID) string { return schema.PrefixHealth + id.String() + ".revision" }

// SetFileRevision reports the cluster file that was last applied to this host. Call it inside Cell.Do.
func (c *Controller) SetFileRevision(cluster string, revision uint64) {
	if cluster != c.fileRevision.cluster || revision != c.fileRevision.own {
		c.fileRevision = fileRevision{cluster: cluster, own: revision}
		c.recountRoots = c.active
		c.Republish()
	}
}

// hasFile reports whether the host has got a cluster file of the cell's present cluster.
func (c *Controller) hasFile() bool { return c.fileRevision.cluster == c.trustStore.Cluster.String() }

func (c *Controller) publishRevision() {
	if c.hasFile() {
		c.host.Publish(revisionKey(c.host.Self().ID), strconv.AppendUint(nil, c.fileRevision.own, 10))
	}
}

func (c *Controller) compareRevisions() {
	if !c.hasFile() {
		return
	}

	r := &c.fileRevision
	if r.newest <= r.own {
		r.behindSince = c.host.Now()
	}

	r.newest = 0
	for m := range c.host.Members() {
		value, _ := c.host.Value(revisionKey(m.ID))
		revision, err := strconv.ParseUint(string(value), 10, 64)
		if err == nil && m.State != schema.Gone && c.Admitted(m.ID) {
			r.newest = max(r.newest, revision)
		}
	}
}

func (c *Controller) revisionAlarm(alarm func(api.Alarm)) {
	r := c.fileRevision
	if c.hasFile() && r.newest > r.own && c.host.Now().Sub(r.behindSince) >= revisionGrace {
		alarm(api.AlarmPolicyDrift.Warning(
			fmt.Sprintf("this host has revision %d of the cluster file, and has missed revision %d", r.own, r.newest),
			"To bring the host up to date, run `colloid cluster apply`.").ForItem("revision"))
	}
}
