// Package bpfclient connects the network controller to bpfd.
package bpfclient

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/bpfpb"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"colloid.net/meshd/network"
	"colloid.net/meshd/network/vip"
)

const chunkSize = 32 << 10

// Client implements helperlink.Client. Set the exported fields before binding it.
type Client struct {
	Link    *helperlink.Link
	Network *network.Controller
	VIPs    *vip.Controller

	desired []byte // encoded bpfpb.Network
	current []byte // the state being sent, or the last one sent
	offset  int    // bytes of current already sent
}

// Configure sends the desired state, now or when bpfd can take it. A later call replaces a state not yet sent.
func (c *Client) Configure(n *bpfpb.Network) {
	c.desired, _ = proto.Marshal(n) // its strings are ASCII
	c.Retry()
	c.Confirm() // bpfd may have this state already
}

// Confirm tells the network controller if bpfd has applied the desired state.
func (c *Client) Confirm() {
	isSent := len(c.desired) > 0 && c.offset == len(c.current) && bytes.Equal(c.current, c.desired)
	if isSent && c.Link.IsIdle() {
		c.Network.Configured()
	}
}

// Connected implements helperlink.Client.
func (c *Client) Connected() {
	c.current, c.offset = nil, 0
	c.Retry()
}

// Disconnected implements helperlink.Client.
func (c *Client) Disconnected() {}

// Retry implements helperlink.Client.
func (c *Client) Retry() {
	for {
		// A transfer that has begun is completed before the next one starts.
		sentOutdated := c.offset == len(c.current) && !bytes.Equal(c.current, c.desired)
		if c.offset == 0 || sentOutdated {
			c.current = c.desired
			c.offset = 0
		}

		end := min(c.offset+chunkSize, len(c.current))
		chunk := &bpfpb.Chunk{Data: c.current[c.offset:end], Last: end == len(c.current)}
		if end == c.offset || !c.Link.Send(&bpfpb.Command{Body: &bpfpb.Command_Network{Network: chunk}}) {
			return
		}

		c.offset = end
	}
}

// Event implements helperlink.Client.
func (c *Client) Event(event *bpfpb.Event) error {
	switch body := event.Body.(type) {
	case *bpfpb.Event_Host:
		c.Link.Describe(body.Host.Version, nil)
		c.Network.HostChanged(body.Host)
	case *bpfpb.Event_Balancer:
		c.VIPs.BalancerChanged(body.Balancer)
	case *bpfpb.Event_Port:
		c.VIPs.TrafficChanged(body.Port)
	case *bpfpb.Event_Traffic:
		c.Network.TrafficChanged(body.Traffic)
	}

	return nil
}
