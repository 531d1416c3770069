package volumes

import (
	"context"
	"errors"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/verify"
	"colloid.net/ipc/api"
)

// Find returns the volume that an operator's name for it means, which may be that of a workload or a Compose service.
func Find(ctx context.Context, s *client.Session, name string) (api.VolumeStatus, error) {
	c, err := Open(ctx, s, name, 0)
	return c.VolumeStatus, err
}

// Open is like [Find], but returns a client whose waits give up after timeout without progress. 0 means no limit.
func Open(ctx context.Context, s *client.Session, name string, timeout time.Duration) (*Client, error) {
	c := &Client{ctx: ctx, app: s.App, session: s, timeout: timeout}
	return c, c.findQualified(name)
}

func (c *Client) findQualified(name string) error {
	err := c.find(name)
	if err == nil || errors.Is(err, verify.ErrDisagreement) {
		return err
	}

	service, _, _ := strings.Cut(name, "/")
	return c.find(c.session.Qualify(service) + strings.TrimPrefix(name, service))
}

// Remove deletes a volume that no workload uses from all cells, like "colloid volumes rm".
func Remove(ctx context.Context, s *client.Session, name string) error {
	c := &Client{ctx: ctx, app: s.App, session: s}
	if err := c.find(name); err != nil {
		return err
	}
	if err := c.selectKind(""); err != nil {
		return err
	}
	return c.request(api.VolumeRequest{Remove: true})
}
