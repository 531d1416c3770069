package cli

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// replica is one instance of a workload, as status numbers them.
type replica struct {
	key   string
	index int
	info  api.InstanceInfo
	host  string // set instead of index for an instance that no longer exists
}

// instance identifies a replica independently of its index.
type instance struct {
	cell, digest string
	slot         int
}

func (r *replica) instance() instance { return instance{r.info.Cell, r.info.Digest, r.info.Slot} }

// name returns the display name, such as "web/2".
func (r *replica) name() string {
	_, name, _ := strings.Cut(r.key, ".")
	if r.host != "" {
		return printable(name) + "@" + r.host
	}
	return fmt.Sprintf("%s/%d", printable(name), r.index)
}

func (r *replica) cellID() uint64 {
	id, _ := strconv.ParseUint(r.info.Cell, 16, 64)
	return id
}

// request returns a request addressed to this replica.
func (r *replica) request() *attach.Request {
	return &attach.Request{Key: r.key, Slot: uint16(r.info.Slot), Digest: r.info.Digest}
}

// reference is a parsed WORKLOAD, WORKLOAD/INDEX or WORKLOAD@CELL.
type reference struct {
	workload string
	index    int // -1: none
	cell     string
}

func parseReference(text string) (reference, error) {
	r := reference{workload: text, index: -1}
	if before, after, found := strings.Cut(text, "@"); found {
		r.workload, r.cell = before, after
		if after == "" {
			return r, fail(ExitUsage, "%.80q: missing cell after the @", text)
		}
	} else if before, after, found := strings.Cut(text, "/"); found {
		n, err := strconv.Atoi(after)
		if err != nil || n < 0 || strconv.Itoa(n) != after {
			return r, fail(ExitUsage, "%.80q: expected WORKLOAD/INDEX with a number from ps, or WORKLOAD@CELL", text)
		}
		r.workload, r.index = before, n
	}
	return r, nil
}

// known returns an error if the workload does not exist. fullKey checks only short names.
func known(status *api.Status, key string) error {
	for _, w := range status.Workloads {
		if w.Key == key {
			return nil
		}
	}
	return fail(ExitError, "workload %s not found: see colloid status", printable(key))
}

// name formats the reference with the workload's short name.
func (r *reference) name(key string) string {
	_, name, _ := strings.Cut(key, ".")
	return printable(name + "@" + r.cell)
}

// find returns the replicas that match the reference.
func (r *reference) find(status *api.Status, key string) ([]replica, error) {
	var all []replica
	for _, w := range status.Workloads {
		if w.Key == key {
			for i, info := range w.Instances {
				all = append(all, replica{key: key, index: i, info: info})
			}
		}
	}
	switch {
	case r.cell != "":
		cell, err := findCell(status.Cells, r.cell)
		if err != nil {
			return nil, err
		}
		var there []replica
		for _, one := range all {
			if one.info.Cell == cell.ID {
				there = append(there, one)
			}
		}
		return there, nil
	case r.index >= len(all) && len(all) == 0:
		return nil, fail(ExitError, "%s has no instances yet: see `colloid explain %s`", printable(key), printable(key))
	case r.index >= 1 && len(all) == 1:
		return nil, fail(ExitError, "%s has no replica %d, only %s: see colloid ps", printable(key), r.index, all[0].name())
	case r.index >= len(all):
		return nil, fail(ExitError, "%s has no replica %d, only %d (%s to %s): see colloid ps", printable(key), r.index,
			len(all), all[0].name(), all[len(all)-1].name())
	case r.index >= 0:
		return all[r.index : r.index+1], nil
	}
	return all, nil
}

// findReplica resolves a reference that must match exactly one replica.
func findReplica(a *app, s *session, text string) (*replica, *api.Status, error) {
	r, err := parseReference(text)
	if err != nil {
		return nil, nil, err
	}
	key, err := s.fullKey(r.workload)
	if err != nil {
		return nil, nil, err
	}
	status, err := s.status(false)
	if err != nil {
		return nil, nil, err
	}
	if err := known(status, key); err != nil {
		return nil, nil, err
	}
	found, err := r.find(status, key)
	// After a failover, the dead cell's instance is still listed.
	unreachable := func(r replica) bool { return r.info.State == "unreachable" }
	if live := slices.DeleteFunc(slices.Clone(found), unreachable); len(live) > 0 {
		found = live
	}
	switch {
	case err != nil:
		return nil, nil, err
	case len(found) == 0:
		return nil, nil, fail(ExitError, "%s has no instances yet: see `colloid explain %s`", printable(text), printable(key))
	case len(found) > 1:
		return nil, nil, fail(ExitUsage, "%s matches %d replicas: choose one from %s to %s", printable(text), len(found),
			found[0].name(), found[len(found)-1].name())
	}
	return &found[0], status, nil
}

// hostOf returns the display name of a cell.
func hostOf(status *api.Status, id string) string {
	for _, c := range status.Cells {
		if c.ID == id && c.Hostname != "" {
			return printable(c.Hostname)
		}
	}
	return shortID(id)
}

// findPrevious returns a placeholder for each live cell, since any of them may have run the workload earlier.
func (r *reference) findPrevious(status *api.Status, key string) (found []replica, err error) {
	only := ""
	if r.cell != "" {
		cell, err := findCell(status.Cells, r.cell)
		if err != nil {
			return nil, err
		}
		only = cell.ID
	}
	for _, cell := range status.Cells {
		if cell.ID == only || only == "" && cell.State == "alive" {
			found = append(found, replica{key: key, host: hostOf(status, cell.ID), info: api.InstanceInfo{Cell: cell.ID}})
		}
	}
	return found, nil
}
