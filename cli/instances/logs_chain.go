package instances

import (
	"slices"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

// chain follows one replica and its replacements. Indexes shift as replicas come and go, so the index is used only to
// select the first replica.
type chain struct {
	key     string
	current client.Instance
	index   int  // current index
	away    bool // gone and not yet replaced
	// others and beside hold the replicas that existed when current was selected and when it was last healthy. They
	// cannot be its replacement.
	others, beside map[client.Instance]bool
	// former lists previously followed replicas, oldest first. One may return and displace its replacement.
	former []client.Instance
}

// chainMax is the maximum length of chain.former.
const chainMax = 64

func newChain(r *client.Replica, key string, status *api.Status) *chain {
	c := &chain{key: key, current: r.Instance(), index: r.Index}
	c.others = instancesOf(replicasOf(status, key))
	c.beside = c.others
	return c
}

func instancesOf(all []client.Replica) map[client.Instance]bool {
	of := map[client.Instance]bool{}
	for i := range all {
		of[all[i].Instance()] = true
	}
	return of
}

// next returns the replica to follow, or nil if there is none, and a message describing any change.
func (c *chain) next(status *api.Status) (*client.Replica, string) {
	all := replicasOf(status, c.key)
	var current *client.Replica
	for i := range all {
		if all[i].Instance() == c.current {
			current = &all[i]
		}
	}

	if current != nil && current.Info.State != "unreachable" {
		remark := ""
		if c.away || current.Index != c.index {
			before := client.Replica{Key: c.key, Index: c.index}
			remark = before.Name() + " is now " + current.Name()
		}

		c.index, c.away = current.Index, false

		// A replacement starts while the old cell is only suspected.
		suspected := func(cell api.CellInfo) bool {
			return cell.ID == current.Info.Cell && (cell.State == "suspect" || cell.Unreached)
		}
		if !slices.ContainsFunc(status.Cells, suspected) {
			c.beside = instancesOf(all)
		}

		return current, remark
	}

	before := client.Replica{Key: c.key, Index: c.index}
	if r := c.successor(all, current != nil); r != nil {
		c.former = append(c.former[max(0, len(c.former)+1-chainMax):], c.current)
		c.current, c.index, c.away = r.Instance(), r.Index, false
		c.others = instancesOf(all)
		c.beside = c.others
		return r, before.Name() + " was replaced by " + r.Name() + " on " + client.HostOf(status, r.Info.Cell)
	}

	if current != nil {
		return current, ""
	}
	if c.away {
		return nil, ""
	}

	c.away = true
	return nil, before.Name() + " is gone; waiting for its replacement"
}

// successor picks the closest match among newer replicas, or else a previously followed one. If current is only
// unreachable, it may return, so only replicas that appeared since then count as newer.
func (c *chain) successor(all []client.Replica, silent bool) (best *client.Replica) {
	score := 0
	for i := range all {
		r := &all[i]
		id := r.Instance()
		n := 1
		ranAlongside := silent && c.beside[id]

		switch {
		case id == c.current || r.Info.State == "unreachable":
			continue
		case id.Cell == c.current.Cell && id.Digest != c.current.Digest: // updated in place
			n = 3
			if id.Slot == c.current.Slot {
				n = 4
			}
		case c.others[id] || ranAlongside:
			continue
		case id.Cell == c.current.Cell:
			n = 2
		}

		if n > score {
			best, score = r, n
		}
	}

	if best != nil {
		return best
	}

	for i := len(c.former) - 1; i >= 0; i-- {
		for j := range all {
			if all[j].Instance() == c.former[i] && all[j].Info.State != "unreachable" {
				return &all[j]
			}
		}
	}

	return nil
}

func replicasOf(status *api.Status, key string) []client.Replica {
	all, _ := (&client.Reference{Index: -1}).Find(status, key)
	return all
}
