package workloads

import (
	"cmp"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Ranks of cells that may have an image, most likely first.
const (
	holderRuns    = iota // runs an instance with the image
	holderRan            // has started one, but may still be pulling
	holderAnother        // runs another revision of the workload
)

// Holders returns up to most peers that run or ran a workload with the image, most likely first. It uses only local
// state. Each cell breaks ties differently, which spreads the load.
func (o *Orchestrator) Holders(image [32]byte, avoid func(wire.CellID) bool, most int) []wire.CellID {
	ranks := make(map[wire.CellID]int)
	for _, view := range o.views.workloads {
		for _, spec := range []*workload.Spec{view.spec, view.wanted} {
			if spec != nil && spec.ImageDigest == image {
				o.rankHolders(ranks, view, spec.InstanceDigest())
			}
		}
	}

	var holders []wire.CellID
	for id := range ranks {
		if isReachable(o.member(id)) && !avoid(id) {
			holders = append(holders, id)
		}
	}

	slices.SortFunc(holders, func(a, b wire.CellID) int {
		return cmp.Or(cmp.Compare(ranks[a], ranks[b]), cmp.Compare(a^o.self, b^o.self))
	})
	return holders[:min(len(holders), most)]
}

// isReachable reports whether a member is likely to answer a request for an image.
func isReachable(m controller.Member) bool { return m.InService && m.Address.IsValid() && !m.Suspected }

// rankHolders ranks the cells that have an endpoint for the workload.
func (o *Orchestrator) rankHolders(ranks map[wire.CellID]int, view *workloadView, digest uint64) {
	for cell, instance := range view.instances() {
		if cell == o.self || instance.State == schema.EndpointStopped {
			continue
		}

		rank := holderRan
		switch {
		case instance.Digest != digest:
			rank = holderAnother
		case instance.State == schema.EndpointReady || instance.State == schema.EndpointUnready ||
			instance.State == schema.EndpointDraining:
			rank = holderRuns
		}

		if before, known := ranks[cell]; !known || rank < before {
			ranks[cell] = rank
		}
	}
}

// Loaders returns up to most peers on which an operator may have loaded the image. Loading is not replicated, so the
// cells on which its workloads were applied come first and arbitrary others follow.
func (o *Orchestrator) Loaders(image [32]byte, avoid func(wire.CellID) bool, most int) []wire.CellID {
	applied := map[wire.CellID]bool{}
	for _, view := range o.views.workloads {
		if view.wanted != nil && view.wanted.ImageDigest == image {
			if register, found := o.host.Store().Get([]byte(view.key)); found {
				dot, _, _ := register.Latest()
				applied[dot.Actor] = true
			}
		}
	}

	var first, others []wire.CellID
	for m := range o.host.Members() {
		switch {
		case m.ID == o.self || !isReachable(m) || avoid(m.ID):
		case applied[m.ID]:
			first = append(first, m.ID)
		default:
			others = append(others, m.ID)
		}
	}

	first = append(first, others...)
	return first[:min(len(first), most)]
}

// SkipsLoader reports whether Loaders leaves out a cell that is in service, because it is suspected or avoided.
func (o *Orchestrator) SkipsLoader(avoid func(wire.CellID) bool) bool {
	for m := range o.host.Members() {
		if m.ID != o.self && m.InService && (m.Suspected || avoid(m.ID)) {
			return true
		}
	}

	return false
}
