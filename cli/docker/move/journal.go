package move

import (
	"context"
	"errors"
	"maps"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
)

// journal has what neither Docker nor the cluster could tell after an interruption. It exists from before the first write of a
// move until its last step, and is saved before each change that it describes.
type journal struct {
	Project   string   `json:"project"` // as Compose writes it
	Directory string   `json:"directory"`
	ID        uint64   `json:"id"`     // see plan.Move
	Groups    []string `json:"groups"` // the volumes that the attempts have created
	// Containers has the project's containers as they were before the move stopped them. It is empty while Docker serves.
	Containers []stoppedContainer `json:"containers,omitempty"`

	// Released is set from just before the release. The next attempt clears it if it finds all workloads held.
	Released     bool     `json:"released,omitempty"`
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

// loadJournal returns nil if there is none.
func loadJournal(a *client.App, project string) *journal {
	return client.MoveJournal[journal](a, project).Load()
}

func (j *journal) save(a *client.App) error {
	return exit.Wrap("record the progress of the move", client.MoveJournal[journal](a, j.Project).Save(j))
}

func (j *journal) forget(a *client.App) { client.MoveJournal[journal](a, j.Project).Forget() }

// isReleased accepts a nil journal.
func (j *journal) isReleased() bool { return j != nil && j.Released }

// noteContainers records the containers that are about to be stopped. What an interrupted attempt has done to them does not count.
func (j *journal) noteContainers(s *survey) {
	earlier := j.Containers
	j.Containers = nil
	for _, c := range s.own {
		entry := stoppedContainer{ID: c.ID, Name: c.Name, Depth: s.project.Depth(c.Service()), Ran: c.State.Running, Restart: c.HostConfig.RestartPolicy}
		if at := slices.IndexFunc(earlier, func(old stoppedContainer) bool { return old.ID == c.ID }); at >= 0 {
			entry.Ran = entry.Ran || earlier[at].Ran
			if !entry.Restart.Restarts() {
				entry.Restart = earlier[at].Restart
			}
		}
		j.Containers = append(j.Containers, entry)
	}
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

// returnToDocker undoes all that a move has done to Docker. The caller must know that no workload has been released. A container
// that fails to start does not keep the others from starting.
func (j *journal) returnToDocker(ctx context.Context, a *client.App, docker *engine.Client) error {
	failures := []error{hostsetup.Remove(ctx, a, j.Project)}
	present, err := docker.Containers(ctx)
	if err != nil {
		return errors.Join(append(failures, err)...)
	}

	var ran []stoppedContainer
	for _, c := range j.Containers {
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

	// The project runs. A journal that still lists its containers only makes a later attempt start them once more.
	j.Containers = nil
	if err := j.save(a); err != nil {
		a.Talk("warning: %v", err)
	}
	return nil
}
