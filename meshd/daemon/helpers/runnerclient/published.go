package runnerclient

import (
	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/network"
)

// Publish replaces the ports that runnerd is to publish for the cluster. They are sent again after each reconnection.
func (c *Client) Publish(p network.Publication) {
	part := &runnerpb.Publish{First: true}
	c.publication = []*runnerpb.Publish{part}
	size := 0
	for _, w := range p.Workloads {
		spec, err := workload.Encode(w.Spec)
		if err != nil {
			continue // cannot happen to a spec that was decoded
		}
		size += len(w.Key) + len(spec)
		if size > fragmentSize/2 {
			part, size = new(runnerpb.Publish), len(w.Key)+len(spec)
			c.publication = append(c.publication, part)
		}

		part.Workloads = append(part.Workloads, &runnerpb.Publisher{Key: w.Key, Spec: spec})
	}

	c.serial++
	part.Last, part.Serial = true, c.serial
	part.ClusterNetwork = p.HasNetwork
	c.publicationSent = 0
	c.sendPublication()
}

// IsPublishing reports whether runnerd has yet to confirm the last argument of Publish. One that is down holds no ports.
func (c *Client) IsPublishing() bool { return c.isReporting && c.published != c.serial }

// sendPublication sends until the ring is full. Retry continues.
func (c *Client) sendPublication() {
	for c.publicationSent < len(c.publication) && len(c.unsent) == 0 {
		if !c.Send(&runnerpb.Command{Body: &runnerpb.Command_Publish{Publish: c.publication[c.publicationSent]}}) {
			return
		}
		c.publicationSent++
	}
}
