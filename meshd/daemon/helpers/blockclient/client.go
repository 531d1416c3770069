// Package blockclient connects the controller of synchronous volumes to blockd.
package blockclient

import (
	"errors"

	"colloid.net/internal/workload"
	"colloid.net/ipc/blockpb"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"colloid.net/meshd/volumes/synchronous"
)

// Client implements helperlink.Client. It belongs to meshd's event loop.
type Client struct {
	Link       *helperlink.Link
	Controller *synchronous.Driver
}

// Connected implements helperlink.Client.
func (c *Client) Connected() {}

// Retry implements helperlink.Client. The controller repeats a command that was not sent.
func (c *Client) Retry() {}

// Disconnected implements helperlink.Client.
func (c *Client) Disconnected() { c.Controller.HelperDisconnected() }

// Event implements helperlink.Client.
func (c *Client) Event(event *blockpb.Event) error {
	switch body := event.Body.(type) {
	case *blockpb.Event_Host:
		c.Link.Describe(body.Host.Software, nil)
		c.Controller.HelperListed(body.Host)
	case *blockpb.Event_Status:
		if !workload.ValidVolumeGroup(body.Status.Group) {
			return errors.New("invalid volume name")
		}
		c.Controller.HelperStatus(body.Status)
	}

	return nil
}

// Desire sends a command of the controller, and reports whether it could.
func (c *Client) Desire(d *blockpb.Desired) bool { return c.Link.Send(&blockpb.Command{Desired: d}) }

// SetRelaying tells blockd whether a shutdown has to wait because this host is a relay, and reports whether it could.
func (c *Client) SetRelaying(isRelaying bool) bool {
	return c.Link.Send(&blockpb.Command{Relaying: &isRelaying})
}
