package cli

import (
	"slices"

	"colloid.net/ipc/api"
)

// chain follows one replica and its replacements. Indexes shift as replicas come and go, so the index is used only to
// select the first replica.
type chain struct {
	key     string
	current instance
	index   int  // current index
	away    bool // gone and not yet replaced
	// others and beside hold the replicas that existed when current was selected and when it was last healthy. They
	// cannot be its replacement.
	others, beside map[instance]bool
	// former lists previously followed replicas, oldest first. One may return and displace its replacement.
	former []instance
}

// chainMax is the maximum length of chain.former.
const chainMax = 64

func newChain(r *replica, key string, status *api.Status) *chain {
	c := &chain{key: key, current: r.instance(), index: r.index}
	c.others = instancesOf(replicasOf(status, key))
	c.beside = c.others
	return c
}

func instancesOf(all []replica) map[instance]bool {
	of := map[instance]bool{}
	for i := range all {
		of[all[i].instance()] = true
	}
	return of
}

// next returns the replica to follow, or nil if there is none, and a message describing any change.
func (c *chain) next(status *api.Status) (*replica, string) {
	all := replicasOf(status, c.key)
	var current *replica
	for i := range all {
		if all[i].instance() == c.current {
			current = &all[i]
		}
	}
	if current != nil && current.info.State != "unreachable" {
		remark := ""
		if c.away || current.index != c.index {
			before := replica{key: c.key, index: c.index}
			remark = before.name() + " is now " + current.name()
		}
		c.index, c.away = current.index, false
		// A replacement starts while the old cell is only suspected.
		suspected := func(cell api.CellInfo) bool {
			return cell.ID == current.info.Cell && (cell.State == "suspect" || cell.Unreached)
		}
		if !slices.ContainsFunc(status.Cells, suspected) {
			c.beside = instancesOf(all)
		}
		return current, remark
	}
	before := replica{key: c.key, index: c.index}
	if r := c.successor(all, current != nil); r != nil {
		c.former = append(c.former[max(0, len(c.former)+1-chainMax):], c.current)
		c.current, c.index, c.away = r.instance(), r.index, false
		c.others = instancesOf(all)
		c.beside = c.others
		return r, before.name() + " was replaced by " + r.name() + " on " + hostOf(status, r.info.Cell)
	}
	if current != nil {
		return current, ""
	}
	if c.away {
		return nil, ""
	}
	c.away = true
	return nil, before.name() + " is gone; waiting for its replacement"
}

// successor picks the closest match among newer replicas, or else a previously followed one. If current is only
// unreachable, it may return, so only replicas that appeared since then count as newer.
func (c *chain) successor(all []replica, silent bool) (best *replica) {
	score := 0
	for i := range all {
		r := &all[i]
		id := r.instance()
		n := 1
		switch {
		case id == c.current || r.info.State == "unreachable":
			continue
		case id.cell == c.current.cell && id.digest != c.current.digest: // updated in place
			if n = 3; id.slot == c.current.slot {
				n = 4
			}
		case c.others[id] || silent && c.beside[id]:
			continue
		case id.cell == c.current.cell:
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
			if all[j].instance() == c.former[i] && all[j].info.State != "unreachable" {
				return &all[j]
			}
		}
	}
	return nil
}

func replicasOf(status *api.Status, key string) []replica {
	all, _ := (&reference{index: -1}).find(status, key)
	return all
}
