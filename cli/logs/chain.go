package logs

import (
	"slices"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

// chain follows one replica from each of its instances to the next.
type chain struct {
	current client.Replica
	away    bool // it has no instance
}

// next returns the instance to follow, or nil if there is none, and a message describing any change.
func (c *chain) next(status *api.Status) (*client.Replica, string) {
	candidates := slices.DeleteFunc(client.Replicas(status, c.current.Key), func(r client.Replica) bool {
		return r.Info.Slot != c.current.Info.Slot
	})

	wasAway := c.away
	c.away = len(candidates) == 0
	if c.away && wasAway {
		return nil, ""
	}
	if c.away {
		return nil, c.current.Name() + " is gone; waiting for its replacement"
	}

	// An instance is followed to its last line, even if its successor is ready before that.
	best := candidates[0]
	for _, r := range candidates {
		isSuperseded := r.IsUnreachable() && !best.IsUnreachable()
		if r.Instance() == c.current.Instance() && !isSuperseded {
			return &r, ""
		}
	}

	c.current = best
	return &best, best.Name() + " has a new instance on " + client.HostOf(status, best.Info.Cell)
}
