package move

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
	"colloid.net/cli/firewall"
	"colloid.net/internal/movejournal"
)

// journal has what neither Docker nor the cluster could tell about a project after an interruption. It exists from before the first
// write of a move until the project's last step, and is saved before each change that it describes.
type journal struct {
	movejournal.Entry
	ID     uint64   `json:"id"`               // see plan.Move; the members of a set share it
	Origin *origin  `json:"origin,omitempty"` // nil if an earlier version has begun the move
	Groups []string `json:"groups"`           // the volumes that the attempts have created

	// Containers has the project's containers as they were before the move stopped them. It is empty while Docker serves.
	Containers []stoppedContainer `json:"containers,omitempty"`
	// Neighbours is like Containers for those that stop with the set. One member has them all.
	Neighbours []stoppedContainer `json:"neighbours,omitempty"`
	// Opened has the firewall's rules that the attempts have added for the set's ports.
	Opened []firewall.Opening `json:"opened,omitempty"`

	NeedsEdge    bool     `json:"needs_edge,omitempty"`
	Placeholders []string `json:"placeholders,omitempty"`
}

// stoppedContainer is a container that a move has stopped, or has found stopped.
type stoppedContainer struct {
	ID        string               `json:"id"`
	Name      string               `json:"name"`
	Depth     int                  `json:"depth"` // see compose.Project.Depth
	Ran       bool                 `json:"ran"`
	Restart   engine.RestartPolicy `json:"restart"`
	StartedAt string               `json:"started_at,omitempty"` // its last start, once the move has seen it stopped
}

// hostJournal has the journals of all projects on this host whose move is unfinished.
type hostJournal struct {
	app     *client.App
	entries map[string]*journal // by the project's name, as Compose writes it
	keeper  *hostsetup.Keeper   // nil without the host's lock
}

func readJournal(a *client.App) (*hostJournal, error) {
	h := &hostJournal{app: a, entries: map[string]*journal{}}
	err := hostsetup.ReadJournal(a, &h.entries)
	maps.DeleteFunc(h.entries, func(name string, j *journal) bool { return j == nil || j.Project != name })
	return h, err
}

// entry returns a project's journal, or nil. Earlier versions have kept it among the records of the account that began the move.
func (h *hostJournal) entry(project string) *journal {
	if h.entries[project] == nil {
		if earlier := client.MoveJournal[journal](h.app, project).Load(); earlier != nil {
			h.entries[project] = earlier
		}
	}
	return h.entries[project]
}

// setOf returns the journals of the projects that move together with one, including its own.
func (h *hostJournal) setOf(j *journal) (all []*journal) {
	for _, name := range slices.Sorted(maps.Keys(h.entries)) {
		if h.entries[name].ID == j.ID {
			all = append(all, h.entries[name])
		}
	}
	return all
}

// ErrOvertaken means that another move has run while this command has waited for the host's lock. All that the command has read
// of the cluster and of Docker may be out of date, so it must begin again.
var ErrOvertaken = errors.New("another command has moved projects meanwhile")

// lock waits for all other moves on this host. The caller must call unlock, also after an error.
func (h *hostJournal) lock(ctx context.Context) error {
	keeper, hasWaited, err := hostsetup.LockMoves(ctx, h.app)
	if err != nil {
		return exit.Wrap("lock the journal of moves", err)
	}

	h.keeper = keeper
	present, err := readJournal(h.app)
	if err != nil {
		return err
	}

	for name := range h.entries {
		present.entry(name)
	}
	if hasWaited || !reflect.DeepEqual(present.entries, h.entries) {
		return ErrOvertaken
	}
	return nil
}

func (h *hostJournal) unlock() {
	if h.keeper != nil {
		h.keeper.Close()
		h.keeper = nil
	}
}

// save needs the lock.
func (h *hostJournal) save() error {
	if err := h.keeper.Write(h.entries); err != nil {
		return exit.Wrap("record the progress of the move", err)
	}

	for name := range h.entries {
		client.MoveJournal[journal](h.app, name).Forget()
	}
	return nil
}

// forget ends the moves of some projects.
func (h *hostJournal) forget(ended ...*journal) error {
	for _, j := range ended {
		delete(h.entries, j.Project)
		client.MoveJournal[journal](h.app, j.Project).Forget()
	}
	return h.save()
}

// isReleased accepts a nil journal.
func (j *journal) isReleased() bool { return j != nil && j.Released }

// noteContainers records containers that are about to be stopped. What an interrupted attempt has done to them does not count.
func noteContainers(containers []engine.Container, depth func(engine.Container) int, earlier []stoppedContainer) (noted []stoppedContainer) {
	for _, c := range containers {
		entry := stoppedContainer{ID: c.ID, Name: c.Name, Depth: depth(c), Ran: c.State.Running, Restart: c.HostConfig.RestartPolicy}
		if at := slices.IndexFunc(earlier, func(old stoppedContainer) bool { return old.ID == c.ID }); at >= 0 {
			entry.Ran = entry.Ran || earlier[at].Ran
			if !entry.Restart.Restarts() {
				entry.Restart = earlier[at].Restart
			}
		}
		noted = append(noted, entry)
	}
	return noted
}

// stoppedBy returns all containers that some journals list.
func stoppedBy(journals []*journal) (all []stoppedContainer) {
	for _, j := range journals {
		all = slices.Concat(all, j.Containers, j.Neighbours)
	}
	return all
}

// layersOf returns the IDs of some containers in groups, of which each depends only on earlier ones.
func layersOf(containers []stoppedContainer) (layers [][]string) {
	byDepth := map[int][]string{}
	for _, c := range containers {
		byDepth[c.Depth] = append(byDepth[c.Depth], c.ID)
	}
	for _, depth := range slices.Sorted(maps.Keys(byDepth)) {
		layers = append(layers, byDepth[depth])
	}
	return layers
}

// returnToDocker undoes all that the move of a set has done to Docker. The caller must know that no workload has been released.
// A container that fails to start does not keep the others from starting.
func (h *hostJournal) returnToDocker(ctx context.Context, docker *engine.Client, set []*journal) error {
	var failures []error
	for _, j := range set {
		failures = append(failures, hostsetup.Remove(ctx, h.app, j.Project))
		closePorts(ctx, h.app, j.Opened)
		j.Opened = nil
	}

	present, err := docker.Containers(ctx)
	if err != nil {
		return errors.Join(append(failures, err)...)
	}

	var ran []stoppedContainer
	for _, c := range stoppedBy(set) {
		if !slices.ContainsFunc(present, func(p engine.Container) bool { return p.ID == c.ID }) {
			continue
		}
		if c.Restart.Restarts() {
			failures = append(failures, docker.Each(ctx, []string{c.ID}, "update", "--restart", c.Restart.String()))
		}
		if c.Ran {
			ran = append(ran, c)
		}
	}

	// Docker completes a stop whose client has gone. Until then, starting that container would succeed and have no effect.
	start := "start"
	if slices.ContainsFunc(ran, func(c stoppedContainer) bool { return c.StartedAt == "" }) {
		start = "restart"
	}

	for _, layer := range layersOf(ran) {
		failures = append(failures, docker.Each(ctx, layer, start))
	}
	if err := errors.Join(failures...); err != nil {
		return err
	}

	// The projects run. A journal that still lists their containers only makes a later attempt start them once more.
	for _, j := range set {
		j.Containers, j.Neighbours = nil, nil
	}
	if err := h.save(); err != nil {
		h.app.Talk("warning: %v", err)
	}
	return nil
}
