package client

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// Replica is one instance of a workload, as status numbers them.
type Replica struct {
	Key   string
	Index int
	Info  api.InstanceInfo
	host  string // set instead of index for an instance that no longer exists
}

// Instance identifies a replica independently of its index.
type Instance struct {
	Key, Cell, Digest string
	Slot              int
}

// Instance returns the ID of the replica's instance.
func (r *Replica) Instance() Instance {
	return Instance{r.Key, r.Info.Cell, r.Info.Digest, r.Info.Slot}
}

// Name returns the display name, such as "web/2".
func (r *Replica) Name() string {
	_, name, _ := strings.Cut(r.Key, ".")
	if r.host != "" {
		return output.Printable(name) + "@" + r.host
	}
	return fmt.Sprintf("%s/%d", output.Printable(name), r.Index)
}

// CellID returns the ID of the cell that runs the replica.
func (r *Replica) CellID() uint64 {
	id, _ := strconv.ParseUint(r.Info.Cell, 16, 64)
	return id
}

// Request returns a request addressed to this replica.
func (r *Replica) Request() *attach.Request {
	return &attach.Request{Key: r.Key, Slot: uint16(r.Info.Slot), Digest: r.Info.Digest}
}

// Reference is a parsed WORKLOAD, WORKLOAD/INDEX or WORKLOAD@CELL.
type Reference struct {
	Workload string
	Index    int // -1: none
	Cell     string
}

// ParseReference parses an argument that names a workload or one of its replicas.
func ParseReference(text string) (Reference, error) {
	r := Reference{Workload: text, Index: -1}
	if before, after, found := strings.Cut(text, "@"); found {
		r.Workload, r.Cell = before, after
		if after == "" {
			return r, exit.Errorf(exit.Usage, "%.80q: missing cell after the @", text)
		}
	} else if before, after, found := strings.Cut(text, "/"); found {
		n, err := strconv.Atoi(after)
		if err != nil || n < 0 || strconv.Itoa(n) != after {
			return r, exit.Errorf(exit.Usage, "%.80q: expected WORKLOAD/INDEX with a number from ps, or WORKLOAD@CELL", text)
		}
		r.Workload, r.Index = before, n
	}

	return r, nil
}

// Known returns an error if the workload does not exist. fullKey checks only short names.
func Known(status *api.Status, key string) error {
	for _, w := range status.Workloads {
		if w.Key == key {
			return nil
		}
	}
	return exit.Errorf(exit.Failed, "workload %s not found: see colloid status", output.Printable(key))
}

// Name formats the reference with the workload's short name.
func (r *Reference) Name(key string) string {
	_, name, _ := strings.Cut(key, ".")
	return output.Printable(name + "@" + r.Cell)
}

// Find returns the replicas that match the reference.
func (r *Reference) Find(status *api.Status, key string) ([]Replica, error) {
	var all []Replica
	for _, w := range status.Workloads {
		if w.Key == key {
			for i, info := range w.Instances {
				all = append(all, Replica{Key: key, Index: i, Info: info})
			}
		}
	}

	switch {
	case r.Cell != "":
		cell, err := FindCell(status.Cells, r.Cell)
		if err != nil {
			return nil, err
		}

		var there []Replica
		for _, one := range all {
			if one.Info.Cell == cell.ID {
				there = append(there, one)
			}
		}

		return there, nil
	case r.Index >= len(all) && len(all) == 0:
		return nil, exit.Errorf(exit.Failed, "%s has no instances yet: see `colloid explain %s`", output.Printable(key), output.Printable(key))
	case r.Index >= 1 && len(all) == 1:
		return nil, exit.Errorf(exit.Failed, "%s has no replica %d, only %s: see colloid ps", output.Printable(key), r.Index, all[0].Name())
	case r.Index >= len(all):
		return nil, exit.Errorf(exit.Failed, "%s has no replica %d, only %d (%s to %s): see colloid ps", output.Printable(key), r.Index,
			len(all), all[0].Name(), all[len(all)-1].Name())
	case r.Index >= 0:
		return all[r.Index : r.Index+1], nil
	}

	return all, nil
}

// FindReplica resolves a reference that must match exactly one replica.
func FindReplica(a *App, s *Session, text string) (*Replica, *api.Status, error) {
	r, err := ParseReference(text)
	if err != nil {
		return nil, nil, err
	}

	key, err := s.FullKey(r.Workload)
	if err != nil {
		return nil, nil, err
	}

	status, err := s.Status(false)
	if err != nil {
		return nil, nil, err
	}
	if err := Known(status, key); err != nil {
		return nil, nil, err
	}

	found, err := r.Find(status, key)

	// After a failover, the dead cell's instance is still listed.
	unreachable := func(r Replica) bool { return r.Info.State == "unreachable" }
	if live := slices.DeleteFunc(slices.Clone(found), unreachable); len(live) > 0 {
		found = live
	}

	switch {
	case err != nil:
		return nil, nil, err
	case len(found) == 0:
		return nil, nil, exit.Errorf(exit.Failed, "%s has no instances yet: see `colloid explain %s`", output.Printable(text), output.Printable(key))
	case len(found) > 1:
		return nil, nil, exit.Errorf(exit.Usage, "%s matches %d replicas: choose one from %s to %s", output.Printable(text), len(found),
			found[0].Name(), found[len(found)-1].Name())
	}

	return &found[0], status, nil
}

// HostOf returns the display name of a cell.
func HostOf(status *api.Status, id string) string {
	for _, c := range status.Cells {
		if c.ID == id && c.Hostname != "" {
			return output.Printable(c.Hostname)
		}
	}
	return output.ShortID(id)
}

// FindPrevious returns a placeholder for each live cell, since any of them may have run the workload earlier.
func (r *Reference) FindPrevious(status *api.Status, key string) (found []Replica, err error) {
	only := ""
	if r.Cell != "" {
		cell, err := FindCell(status.Cells, r.Cell)
		if err != nil {
			return nil, err
		}
		only = cell.ID
	}

	for _, cell := range status.Cells {
		anyLiveCell := only == "" && cell.State == "alive"
		if cell.ID == only || anyLiveCell {
			found = append(found, Replica{Key: key, host: HostOf(status, cell.ID), Info: api.InstanceInfo{Cell: cell.ID}})
		}
	}

	return found, nil
}
