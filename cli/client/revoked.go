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

// learnRevocations drops the hosts from a context that the chosen cell, or a peer, proves to be revoked.
func (a *App) learnRevocations(target *Context, chosen *link) {
	views := []*trust.View{chosen.revocations}
	isConfirmed := false
	for peer := range chosen.peers.all(1) {
		view := peer.link.revocations
		views = append(views, view)
		if view != nil {
			isConfirmed = isInTouch(&peer.link.self)
			break
		}
	}
	if !isConfirmed && len(target.Cells) > 1 {
		chosen.peers.warnAlone()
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

	for _, destination := range target.drop(revoked, CellsRevoked) {
		a.Talk("warning: %s was revoked, so context %s no longer uses it", destination, target.Name)
	}
	_ = a.DropCells(target.Cluster, revoked, CellsRevoked) // if the file is read-only, the next command finds out again
}

// revocationsAt returns a cell's unverified roster and revocations, or nil.
func revocationsAt(dial api.Dialer) *trust.View {
	connection, err := dial.Client()
	if err != nil {
		return nil
	}
	defer connection.Close()

	view := new(trust.View)
	if connection.DoJSON(api.CodeTrust, []byte(trust.PrefixRevoke), view) != nil {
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

// Values for the areRevoked argument of DropCells.
const (
	CellsLeft    = false
	CellsRevoked = true
)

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
