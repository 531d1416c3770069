package client

import (
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client/ssh"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// A stolen host still answers SSH, and can hide that it was revoked. Before the CLI uses a host of a context, it
// therefore asks another one. A revocation counts only with an admin's signature, so no host can slander the others.

// witnessesMax is the number of other hosts that are asked at once. The first answer is enough.
const witnessesMax = 2

// learnRevocations drops the hosts from a context that the chosen cell, or one of the witnesses, proves to be revoked.
func (a *App) learnRevocations(target *Context, chosen *link, witnesses []ssh.Destination) {
	views := []*trust.View{a.revocationsAt(chosen)}
	for group := range slices.Chunk(witnesses, witnessesMax) {
		view := a.askWitnesses(target.Cluster, group)
		if view != nil {
			views = append(views, view)
			break
		}
	}
	if len(views) == 1 && len(target.Cells) > 1 {
		a.Talk("warning: no other host confirms that %s has not been revoked", chosen.destination)
	}

	var revoked []string
	for subject := range trust.Verified(target.Root, views...).Heads {
		id, isRevocation := strings.CutPrefix(subject, trust.PrefixRevoke)
		if isRevocation && !slices.Contains(target.Revoked, id) {
			revoked = append(revoked, id)
		}
	}
	if len(revoked) == 0 {
		return
	}

	for _, destination := range target.drop(revoked, true) {
		a.Talk("warning: %s was revoked, so context %s no longer uses it", destination, target.Name)
	}
	_ = a.DropCells(target.Cluster, revoked, true) // if the file is read-only, the next command finds out again
}

// askWitnesses returns the revocations of the first cell that answers and is in touch with its cluster, or nil.
func (a *App) askWitnesses(cluster string, witnesses []ssh.Destination) *trust.View {
	answers := make(chan *trust.View, len(witnesses))
	for _, destination := range witnesses {
		go func() {
			l, self, err := a.connect(destination, destination.Start, cluster)
			if err != nil || !isInTouch(self) {
				answers <- nil
				return
			}

			answers <- a.revocationsAt(l)
			l.relay.Close()
		}()
	}

	for range witnesses {
		view := <-answers
		if view != nil {
			return view
		}
	}
	return nil
}

func isInTouch(self *api.CellSelf) bool { return self.State == api.PhaseActive && self.Isolated == "" }

// revocationsAt returns a cell's unverified roster and revocations, or nil.
func (a *App) revocationsAt(l *link) *trust.View {
	s, err := a.sessionOn(l)
	if err != nil {
		return nil
	}
	defer s.Close()

	view := new(trust.View)
	err = s.Client.DoJSON(api.CodeTrust, []byte(trust.PrefixRevoke), view)
	if err != nil {
		return nil
	}
	return view
}

// drop removes the hosts of some cells, and returns them.
func (c *Context) drop(ids []string, areRevoked bool) (dropped []ssh.Destination) {
	if areRevoked {
		c.Revoked = slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.Revoked, ids))))
	}

	var kept []ssh.Destination
	for _, destination := range c.Cells {
		if slices.Contains(ids, c.IDs[destination]) {
			dropped = append(dropped, destination)
			delete(c.IDs, destination)
		} else {
			kept = append(kept, destination)
		}
	}

	c.Cells = kept
	return dropped
}

// DropCells removes the hosts of cells that have left a cluster, or were revoked, from all its contexts.
func (a *App) DropCells(cluster string, ids []string, areRevoked bool) error {
	contexts, err := a.Contexts()
	if err != nil || len(contexts.All) == 0 {
		return err
	}

	return a.UpdateContexts(func(contexts *Contexts) error {
		for _, c := range contexts.All {
			if c.Cluster == cluster {
				c.drop(ids, areRevoked)
			}
		}
		return nil
	})
}

// Avoid keeps this run from using a host, given by its destination, its name or its cell's ID. It reports whether the
// selected cluster had that host, and has another.
func (a *App) Avoid(name string) bool {
	target, _ := a.Target()
	if target == nil {
		return false
	}

	others := *target
	others.Cells = slices.DeleteFunc(slices.Clone(target.Cells), func(d ssh.Destination) bool {
		return d.String() == name || d.Host == name || target.IDs[d] == name
	})
	if len(others.Cells) == 0 || len(others.Cells) == len(target.Cells) {
		return false
	}

	a.Select(&others)
	return true
}

// Select makes the rest of this run use another context. Open sessions stay on their cells.
func (a *App) Select(target *Context) {
	r := &a.remote
	r.dialMutex.Lock()
	defer r.dialMutex.Unlock()

	r.selectOnce.Do(func() {})
	r.target, r.selectErr = target, nil
	r.current, r.failedAt = nil, time.Time{}
}
