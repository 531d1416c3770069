// Package gwclient connects the VIP controller to gwd.
package gwclient

import (
	"colloid.net/ipc/gwpb"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"colloid.net/meshd/network/vip"
)

// Client implements helperlink.Client. Set both fields before binding it.
type Client struct {
	Link *helperlink.Link
	VIPs *vip.Controller

	version string
}

// Lease sends a lease. One that cannot be sent is dropped, because the next follows shortly.
func (c *Client) Lease(lease *gwpb.Lease) { c.Link.Send(&gwpb.Command{Lease: lease}) }

// Connected implements helperlink.Client.
func (c *Client) Connected() { c.version = "" }

// Disconnected implements helperlink.Client.
func (c *Client) Disconnected() {}

// Retry implements helperlink.Client.
func (c *Client) Retry() {}

// Event implements helperlink.Client.
func (c *Client) Event(event *gwpb.Event) error {
	if report := event.Report; report != nil {
		if report.Version != c.version {
			c.version = report.Version
			c.Link.Describe(c.version, nil)
		}
		c.Link.MarkReady()
		c.VIPs.GatewayChanged(report)
		if report.IsIdle() {
			c.Link.Rest()
		}
	}
	return nil
}
