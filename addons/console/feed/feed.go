// Package feed follows one cell through its local API, for the web console and the metrics exporter.
package feed

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"sync"
	"time"

	"colloid.net/ipc/api"
)

const (
	eventsMax = 1000
	// Snapshot.Outages is limited in number and in age.
	outageEventsMax = 50_000
	outageAgeMax    = 30 * 24 * time.Hour
	// staleAfter is how long an update may be overdue before a snapshot is stale.
	staleAfter = 4 * api.WatchHeartbeat
)

// Options configures a Feed.
type Options struct {
	Socket   string
	Interval time.Duration // minimum delay between updates
	// LocalUsage samples the resource usage of the local cell's instances only.
	LocalUsage bool
}

// Snapshot is the cluster as one cell reported it. Its contents are shared and must not be modified.
type Snapshot struct {
	Version  uint64      // increases with each update
	Time     time.Time   // when Status was read
	Status   *api.Status // nil until the first update
	Events   []api.Event // oldest first
	Outages  []api.Event // the events of outages and unwatched periods, which are kept for longer
	MayWrite bool        // meshd accepts changes from this process's user
	Problem  string      // why the snapshot is stale; empty if it is current
}

// Feed holds the latest Snapshot and recent resource usage. It is safe for concurrent use.
type Feed struct {
	Usage   *Sampler
	options Options
	doubts  doubts // used only by read

	mutex   sync.Mutex
	latest  Snapshot
	updated chan struct{} // closed and replaced by each update
}

// New returns a feed that is stale until Run has reached meshd.
func New(options Options) *Feed {
	f := &Feed{options: options, updated: make(chan struct{}), latest: Snapshot{Problem: "connecting to meshd"}}
	f.Usage = newSampler(options, f.Latest)
	return f
}

// Run updates the feed until ctx is cancelled.
func (f *Feed) Run(ctx context.Context) {
	var group sync.WaitGroup
	group.Go(func() { f.Usage.run(ctx) })
	api.Follower{Socket: f.options.Socket, Interval: f.options.Interval, Read: f.read, Lost: f.lost}.Run(ctx)
	group.Wait()
}

// Latest returns the latest snapshot.
func (f *Feed) Latest() Snapshot {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	s := f.latest
	if s.Problem == "" && time.Since(s.Time) > f.options.Interval+staleAfter {
		s.Problem = "meshd is not responding"
	}
	return s
}

// Next waits until the latest version differs from after, or ctx is done, and returns the latest snapshot.
func (f *Feed) Next(ctx context.Context, after uint64) Snapshot {
	f.mutex.Lock()
	version, updated := f.latest.Version, f.updated
	f.mutex.Unlock()
	if version == after {
		select {
		case <-updated:
		case <-ctx.Done():
		}
	}

	return f.Latest()
}

func (f *Feed) publish(s Snapshot) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	s.Version = f.latest.Version + 1
	f.latest = s
	close(f.updated)
	f.updated = make(chan struct{})
}

func (f *Feed) lost(err error) {
	if s := f.Latest(); s.Problem != err.Error() {
		s.Problem = err.Error()
		f.publish(s)
	}
}

func (f *Feed) read(client *api.Client, _ bool) error {
	const withMetrics = 1
	status, err := api.ReadStatus(client.DoJSON, withMetrics)
	if err != nil {
		return err
	}

	// Each cell keeps and numbers its own events, and another one answers once a remote console has lost its host.
	previous := f.Latest()
	if previous.Status != nil && previous.Status.Cell.ID != status.Cell.ID {
		previous = Snapshot{}
	}

	s := Snapshot{Time: time.Now(), Status: status, Events: previous.Events}
	if err := client.DoJSON(api.CodeAccess, nil, &s.MayWrite); err != nil {
		return err
	}

	var after uint64
	if len(s.Events) > 0 {
		after = s.Events[len(s.Events)-1].Sequence
	}

	var events []api.Event
	if err := client.DoJSON(api.CodeEvents, binary.BigEndian.AppendUint64(nil, after), &events); err != nil {
		return err
	}

	s.Events = append(slices.Clip(s.Events), events...)
	s.Events = s.Events[max(0, len(s.Events)-eventsMax):]
	s.Outages = keepOutages(slices.Concat(previous.Outages, events))

	if !f.options.LocalUsage { // only the samples of the other cells can end a doubt early
		f.doubts = f.doubts.next(status, s.Time, f.Usage.hasMeasured)
	}
	markUnknown(status, f.doubts)
	f.publish(s)
	return nil
}

func keepOutages(events []api.Event) []api.Event {
	events = slices.DeleteFunc(events, func(e api.Event) bool {
		isOther := e.Outage == nil && e.Unwatched == nil
		return isOther || time.Since(e.Time) > outageAgeMax
	})
	return events[max(0, len(events)-outageEventsMax):]
}

// Responding reports whether a cell is a member that answers the local cell.
func Responding(c api.CellInfo) bool {
	return (c.State == api.MemberAlive || c.State == api.MemberLeaving) && !c.Unreached
}

// respondingCells returns the result of Responding by cell ID.
func respondingCells(status *api.Status) map[string]bool {
	responding := map[string]bool{}
	for _, c := range status.Cells {
		responding[c.ID] = Responding(c)
	}
	return responding
}

// markUnknown marks the health last reported by unresponsive cells as unknown, and that of the doubted instances. meshd keeps
// it until failover.
func markUnknown(status *api.Status, doubted doubts) {
	responding := respondingCells(status)
	for i, c := range status.Cells {
		if c.Unreached && c.State == api.MemberAlive {
			status.Cells[i].State = "unreachable"
		}
	}

	for i := range status.Workloads {
		w := &status.Workloads[i]
		for j, instance := range w.Instances {
			_, isDoubted := doubted[runOf(w.Key, instance)]
			isCurrent := responding[instance.Cell] && !isDoubted
			if instance.State != api.InstanceReady || isCurrent {
				continue
			}

			w.Instances[j].State = "unknown"
			w.Serving--
			if instance.Placed && instance.Digest == w.Digest {
				w.Ready--
			}
			if w.State == api.WorkloadOK && w.Ready < w.Replicas {
				w.State, w.Reason = "unknown", "host "+instance.Cell+" has not reported its instances since it stopped responding"
			}
		}

		w.State, w.Reason = w.ShownState()
	}

	for i, v := range status.Volumes {
		if v.State == api.VolumeOK && !responding[v.Owner] {
			status.Volumes[i].State, status.Volumes[i].Serving = "unknown", false
		}
	}

	if ingress := status.Ingress; ingress != nil {
		for i, edge := range ingress.Edges {
			ingress.Edges[i].Up = edge.Up && responding[edge.Cell]
		}
		for _, route := range ingress.Routes {
			maps.DeleteFunc(route.Edges, func(cell string, _ api.RouteReport) bool { return !responding[cell] })
		}
	}
}
