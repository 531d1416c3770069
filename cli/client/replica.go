package client

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

// Replica is one instance of a workload. Its number is Info.Slot, which is also that of its volumes.
type Replica struct {
	Key  string
	Info api.InstanceInfo
	host string // names an instance that no longer exists, or whose number does not identify it
}

// Instance identifies one of the instances that a replica has over time.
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
	return fmt.Sprintf("%s/%d", output.Printable(name), r.Info.Slot)
}

// Reference returns the argument that selects the replica in any project.
func (r *Replica) Reference() string { return r.Key + strings.TrimPrefix(r.Name(), NameOf(r.Key)) }

// IsUnreachable reports whether the instance's cell does not respond.
func (r *Replica) IsUnreachable() bool { return r.Info.State == api.InstanceUnreachable }

// rank orders the instances that one replica has during an update or after a failover. The lowest stands for it.
func (r *Replica) rank() int {
	switch r.Info.State {
	case api.InstanceReady:
		return 0
	case api.InstanceReserved, api.InstanceEnded, api.InstanceFailed:
		return 2
	case api.InstanceUnreachable:
		return 3
	}
	return 1
}

// Replicas returns the instances of a workload by number. Of those with one name, the first is what that name means.
func Replicas(status *api.Status, key string) []Replica {
	w := FindWorkload(status, key)
	if w == nil {
		return nil
	}

	var all []Replica
	for _, info := range w.Instances {
		r := Replica{Key: key, Info: info}
		sharesNumber := func(other api.InstanceInfo) bool { return other.Slot == info.Slot && other.Cell != info.Cell }
		if w.EveryCell && slices.ContainsFunc(w.Instances, sharesNumber) {
			r.host = CellName(status, info.Cell)
		}
		all = append(all, r)
	}

	// An old instance stays ready while its successor is on probation, but gets no new requests.
	age := func(r Replica) int {
		switch {
		case r.Info.Digest == w.Digest:
			return 0
		case r.Info.Replaced:
			return 2
		}
		return 1
	}

	slices.SortStableFunc(all, func(a, b Replica) int {
		return cmp.Or(a.Info.Slot-b.Info.Slot, cmp.Compare(a.host, b.host), a.rank()-b.rank(), age(a)-age(b))
	})
	return all
}

// onePerName keeps the instance that each name means, of a list in the order of Replicas.
func onePerName(all []Replica) []Replica {
	return slices.CompactFunc(all, func(a, b Replica) bool { return a.Name() == b.Name() })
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
			return r, exit.Errorf(exit.Usage, "%.80q: missing host after the @", text)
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

// Known returns an error if the workload does not exist. FullKey checks only short names.
func Known(status *api.Status, key string) error {
	for _, w := range status.Workloads {
		if w.Key == key {
			return nil
		}
	}
	return exit.Errorf(exit.Failed, "workload %s not found\n  List the workloads with `colloid ps`.", output.Printable(NameOf(key)))
}

// Name formats the reference with the workload's short name.
func (r *Reference) Name(key string) string {
	_, name, _ := strings.Cut(key, ".")
	return output.Printable(name + "@" + r.Cell)
}

// Find returns the instances that match the reference. A number selects exactly one.
func (r *Reference) Find(status *api.Status, key string) ([]Replica, error) {
	all := Replicas(status, key)
	if r.Cell != "" {
		cell, err := FindCell(status.Cells, r.Cell)
		if err != nil {
			return nil, err
		}
		return slices.DeleteFunc(all, func(one Replica) bool { return one.Info.Cell != cell.ID }), nil
	}
	if r.Index < 0 {
		return all, nil
	}

	name := NameOf(key)
	found := onePerName(slices.DeleteFunc(all, func(one Replica) bool { return one.Info.Slot != r.Index }))
	switch len(found) {
	case 0:
		return nil, exit.Errorf(exit.Failed, "%s/%d has no instance\n  See `%s`.", name, r.Index,
			cmdline.Format("colloid ps %s", name))
	case 1:
		return found, nil
	}

	return nil, exit.Errorf(exit.Usage, "%s/%d runs on %d hosts\n  Name one, such as %s.", name, r.Index, len(found), found[0].Name())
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

	status, err := s.Status()
	if err != nil {
		return nil, nil, err
	}
	if err := Known(status, key); err != nil {
		return nil, nil, err
	}

	// Each stateful replica has its own data, so the one that happens to run must not stand in for the others.
	isWhole := r.Index < 0 && r.Cell == ""
	isStateful := key == workload.Key(workload.KindStateful, NameOf(key))
	if w := FindWorkload(status, key); isWhole && isStateful && w.Replicas > 1 {
		return nil, nil, exit.Errorf(exit.Usage, "%s has %d replicas\n  Choose one from `%s`.",
			NameOf(key), w.Replicas, cmdline.Format("colloid ps %s", NameOf(key)))
	}

	found, err := r.Find(status, key)
	found = onePerName(found)
	if live := slices.DeleteFunc(slices.Clone(found), func(r Replica) bool { return r.IsUnreachable() }); len(live) > 0 {
		found = live
	}

	switch {
	case err != nil:
		return nil, nil, err
	case len(found) == 0 && FindWorkload(status, key).Stopped:
		return nil, nil, exit.Errorf(exit.Failed, "%s is stopped\n  Start it with `%s`.", NameOf(key), cmdline.Format("colloid start %s", NameOf(key)))
	case len(found) == 0:
		return nil, nil, exit.Errorf(exit.Failed, "%s has no instances yet\n  See `%s`.",
			output.Printable(text), cmdline.Format("colloid explain %s", NameOf(key)))
	case len(found) > 1 && isWhole && s.Qualify(r.Workload) != r.Workload: // Docker Compose takes the first
	case len(found) > 1:
		return nil, nil, exit.Errorf(exit.Usage, "%s matches %d replicas\n  Choose one from %s to %s.", output.Printable(text), len(found),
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
		anyLiveCell := only == "" && cell.State == api.MemberAlive
		if cell.ID == only || anyLiveCell {
			found = append(found, Replica{Key: key, host: HostOf(status, cell.ID), Info: api.InstanceInfo{Cell: cell.ID}})
		}
	}

	return found, nil
}
