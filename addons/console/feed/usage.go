package feed

import (
	"context"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

const (
	sampleInterval = 5 * time.Second
	sampleLifetime = 3 * sampleInterval
	historyPoints  = int(15 * time.Minute / sampleInterval)
	// sampledCellsMax leaves streams for the logs of other read-only users.
	sampledCellsMax = api.StreamsReadersMax / 2
)

// Usage is the latest resource usage of one instance.
type Usage struct {
	attach.InstanceUsage
	Cell string `json:"cell"`
	// Millicores is the CPU use between the last two samples, or nil if there was only one.
	Millicores *float64 `json:"millicores,omitempty"`
}

// Point is the total usage of a workload's or a cell's measured instances. A nil value was not measured.
type Point struct {
	Time       int64    `json:"time"` // Unix milliseconds
	Millicores *float64 `json:"millicores"`
	Memory     *float64 `json:"memory_bytes"`
}

// Sampler receives resource usage from each cell's runnerd, and keeps 15 minutes of totals. For the day before
// those, it has each cell's usage by minute.
type Sampler struct {
	options Options
	latest  func() Snapshot

	mutex   sync.Mutex
	streams map[uint32]*usageStream // by handle
	handle  uint32                  // the last one used
	history map[string][]Point      // by workload key or cell ID
	days    map[string]day          // by cell ID
}

type usageStream struct {
	cell      string
	buffer    []byte // an incomplete frame
	closed    bool
	received  time.Time // time of the last sample, or of opening the stream
	sampled   int64     // Unix milliseconds on the remote clock
	instances []Usage
	isPast    bool // the last sample was a stored one
	day       day  // nil if no history is kept
}

func newSampler(options Options, latest func() Snapshot) *Sampler {
	return &Sampler{options: options, latest: latest, streams: map[uint32]*usageStream{}, days: map[string]day{}}
}

// Current returns the usage of the instances that were measured recently, in no particular order.
func (s *Sampler) Current() (all []Usage) {
	var responding map[string]bool
	if status := s.latest().Status; status != nil {
		responding = respondingCells(status)
	}

	s.mutex.Lock()
	defer s.mutex.Unlock()

	for _, stream := range s.streams {
		if responding[stream.cell] && !stream.isPast && time.Since(stream.received) < sampleLifetime {
			all = append(all, stream.instances...)
		}
	}

	return all
}

// hasMeasured reports whether a cell's runnerd has sampled a run's instance after a time.
func (s *Sampler) hasMeasured(r run, after time.Time) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	isIt := func(u Usage) bool { return u.Key == r.key && int(u.Slot) == r.slot && u.Digest == r.digest }
	for _, stream := range s.streams {
		isFresh := !stream.isPast && stream.received.After(after)
		if stream.cell == r.cell && isFresh && slices.ContainsFunc(stream.instances, isIt) {
			return true
		}
	}
	return false
}

// History returns the totals for a workload key or a cell ID, oldest first.
func (s *Sampler) History(subject string) []Point {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	// The first points may precede the first samples.
	recent := s.history[subject]
	first := slices.IndexFunc(recent, func(p Point) bool { return p.Millicores != nil })
	if len(recent) == 0 {
		return s.totalsBefore(subject, math.MaxInt64)
	}

	// Without any, the empty points show that the subject uses nothing now.
	first = max(first, 0)

	return append(s.totalsBefore(subject, recent[first].Time), recent[first:]...)
}

func (s *Sampler) run(ctx context.Context) {
	for ctx.Err() == nil {
		if connection, err := api.DialStreams(s.options.Socket); err == nil {
			s.serve(ctx, connection)
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}

// serve maintains the streams until the connection fails.
func (s *Sampler) serve(ctx context.Context, connection *api.StreamConnection) {
	defer connection.Close()
	defer context.AfterFunc(ctx, func() { connection.Close() })()

	failed := make(chan struct{})
	go func() {
		defer close(failed)
		for event, err := connection.Next(); err == nil; event, err = connection.Next() {
			s.receive(event)
		}
	}()

	check, record := time.Tick(time.Second), time.Tick(sampleInterval)
	for {
		select {
		case <-check:
			s.subscribe(connection)
		case now := <-record:
			s.record(now)
		case <-failed:
			s.mutex.Lock()
			defer s.mutex.Unlock()
			clear(s.streams)
			return
		}
	}
}

// subscribe ignores write errors, because the reader of the connection fails too.
func (s *Sampler) subscribe(connection *api.StreamConnection) {
	status := s.latest().Status
	if status == nil {
		return
	}

	expired, added := s.plan(status)
	for _, handle := range expired {
		_ = connection.Cancel(handle)
	}

	request, _ := (&attach.Request{IntervalMilliseconds: uint32(sampleInterval.Milliseconds()), History: !s.options.LocalUsage}).Encode()
	for _, open := range added {
		_ = connection.Open(open)
		_ = connection.Write(open.Handle, attach.Append(nil, attach.KindRequest, request))
	}
}

// plan replaces silent streams and adds missing ones. A closed stream counts as silent, which delays its retry.
func (s *Sampler) plan(status *api.Status) (expired []uint32, added []api.StreamOpen) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	covered := map[string]bool{}
	for handle, stream := range s.streams {
		covered[stream.cell] = time.Since(stream.received) < sampleLifetime
		if !covered[stream.cell] {
			expired = append(expired, handle)
			delete(s.streams, handle)
		}
	}

	for _, c := range status.Cells {
		id, err := strconv.ParseUint(c.ID, 16, 64)
		hasSamples := c.Instances > 0 || (!s.options.LocalUsage && len(status.Cells) <= sampledCellsMax)
		isSelected := c.Self || !s.options.LocalUsage
		needed := Responding(c) && hasSamples && isSelected
		if err == nil && needed && !covered[c.ID] && len(s.streams) < sampledCellsMax {
			s.handle++
			s.streams[s.handle] = &usageStream{cell: c.ID, received: time.Now(), day: s.dayOf(c.ID)}
			added = append(added, api.StreamOpen{Handle: s.handle, Kind: api.StreamMetrics, Cell: id, Name: "cell.usage"})
		}
	}

	return expired, added
}

func (s *Sampler) receive(event api.StreamEvent) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	stream := s.streams[event.Handle]
	if stream != nil && !stream.closed && (event.Closed || event.Fin || stream.consume(event.Data) != nil) {
		stream.closed, stream.instances = true, nil
	}
}

func (u *usageStream) consume(data []byte) error {
	for u.buffer = append(u.buffer, data...); ; {
		kind, payload, size, err := attach.Decode(u.buffer)
		if err != nil || size == 0 {
			return err
		}

		u.buffer = u.buffer[size:]
		if kind == attach.KindUsage {
			sample, err := attach.ParseUsage(payload)
			if err != nil {
				return err
			}
			u.update(sample)
		}
	}
}

func (u *usageStream) update(sample *attach.Usage) {
	previous := map[int]*uint64{}
	for _, instance := range u.instances {
		previous[instance.PID] = instance.CPUMicroseconds
	}

	elapsed := sample.UnixMilliseconds - u.sampled
	u.instances, u.sampled, u.received = nil, sample.UnixMilliseconds, time.Now()
	for _, instance := range sample.Instances {
		usage := Usage{InstanceUsage: instance, Cell: u.cell}
		before, after := previous[instance.PID], instance.CPUMicroseconds
		if before != nil && after != nil && *after >= *before && elapsed > 0 {
			usage.Millicores = new(float64(*after-*before) / float64(elapsed))
		}
		u.instances = append(u.instances, usage)
	}

	u.isPast = sample.Past
	u.day.add(sample.UnixMilliseconds, u.instances)
}

// record adds a point for each workload and cell, and drops the history of those that no longer exist.
func (s *Sampler) record(now time.Time) {
	status := s.latest().Status
	if status == nil {
		return
	}

	totals := map[string]Point{}
	for _, usage := range s.Current() {
		totals[usage.Key], totals[usage.Cell] = totals[usage.Key].plus(usage), totals[usage.Cell].plus(usage)
	}

	s.mutex.Lock()
	defer s.mutex.Unlock()

	history := map[string][]Point{}
	extend := func(subject string) {
		point, old := totals[subject], s.history[subject]
		point.Time = now.UnixMilli()
		history[subject] = append(old[max(0, len(old)+1-historyPoints):], point)
	}

	for _, w := range status.Workloads {
		extend(w.Key)
	}

	for _, c := range status.Cells {
		extend(c.ID)
	}

	s.history = history
	s.expireDays(now)
}

func (p Point) plus(usage Usage) Point {
	return Point{Millicores: add(p.Millicores, usage.Millicores), Memory: add(p.Memory, usage.MemoryBytes)}
}

func add[T uint64 | float64](sum *float64, value *T) *float64 {
	switch {
	case value == nil:
		return sum
	case sum == nil:
		return new(float64(*value))
	}
	return new(*sum + float64(*value))
}
