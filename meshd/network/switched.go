package network

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/ipc/bpfpb"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// switches follows the services that have switched: their new connections go only to the desired revision, although another one
// still runs. A command may return from an update once every host says so. A host that does not, such as one without room for the
// tag, only makes the command wait until the old instances have exited.
type switches struct {
	// These are values of schema.SwitchedKey.
	sent      []byte // for the last message to bpfd
	confirmed []byte // for the last message that bpfd has applied
}

// switchTag stands for a revision of a service. digest has the form of api.WorkloadStatus.Digest.
func (c *Controller) switchTag(name, digest string) []byte {
	return binary.BigEndian.AppendUint64(nil, c.host.Store().Hash([]byte(name+" "+digest)))
}

func hasTag(tags, tag []byte) bool {
	for other := range slices.Chunk(tags, schema.SwitchedTagSize) {
		if bytes.Equal(other, tag) {
			return true
		}
	}
	return false
}

// switchedTo returns the digest of the desired revision if the service has switched to it.
func (s *service) switchedTo() (digest uint64, ok bool) {
	hasTwoRevisions := slices.ContainsFunc(s.instances, func(i instance) bool { return i.digest != s.instances[0].digest })

	// A port that the update closes still leads to the old revision; see keepEarlier.
	if !hasTwoRevisions || len(s.earlierPublishers()) > 0 {
		return 0, false
	}

	backends := s.backends()
	digest = s.spec.InstanceDigest()
	return digest, len(backends) > 0 && !slices.ContainsFunc(backends, func(i instance) bool { return i.digest != digest })
}

// noteSwitches takes note of the configuration that bpfd is about to get.
func (c *Controller) noteSwitches() {
	c.switches.sent = nil
	for s := range c.addressed() {
		if digest, ok := s.switchedTo(); ok {
			c.switches.sent = append(c.switches.sent, c.switchTag(s.name, fmt.Sprintf("%016x", digest))...)
		}
	}
}

// Configured handles bpfd's acknowledgement of the last argument of Config.Configure. It may be called repeatedly.
func (c *Controller) Configured() {
	hasFailed := slices.ContainsFunc(c.bpfd.GetAlarms(), func(a *bpfpb.Alarm) bool { return a.Code == string(api.AlarmNetworkFailing) })
	c.switches.confirmed = c.switches.sent
	if hasFailed {
		c.switches.confirmed = nil
	}

	var value []byte
	if tags := c.switches.confirmed; len(tags) > 0 && len(c.peers) > 0 {
		value = tags[:min(len(tags), wire.ValueMax)]
	}

	key := schema.SwitchedKey(c.host.Self().ID)
	if stored, _ := c.host.Value(key); !bytes.Equal(stored, value) {
		c.host.Publish(key, value)
	}
}

// HasSwitched reports whether every reachable host of the cluster network has confirmed that it sends a service's new connections
// only to one revision, although another still runs.
func (c *Controller) HasSwitched(name, digest string) bool {
	self, tag := c.host.Self().ID, c.switchTag(name, digest)
	for m := range c.host.Members() {
		_, hasNetwork := c.host.Value(schema.NetworkKey(m.ID))
		isSilent := m.State == schema.Suspect || m.Suspected
		isReachable := m.State != schema.Dead && m.State != schema.Gone && !isSilent
		if m.ID == self || !hasNetwork || !isReachable {
			continue
		}

		if tags, _ := c.host.Value(schema.SwitchedKey(m.ID)); !hasTag(tags, tag) {
			return false
		}
	}

	return hasTag(c.switches.confirmed, tag)
}
