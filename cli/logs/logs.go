// Package logs reads the logs of instances from their hosts, and prints them in the order of time.
package logs

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
)

const (
	// logsPollInterval is how often --follow checks for new or moved replicas.
	logsPollInterval = time.Second
	// Stored lines are buffered for up to logsGather, or logsGatherMax bytes, to sort them by time. Later lines are
	// printed as they arrive.
	logsGather    = 3 * time.Second
	logsGatherMax = 8 << 20
	// logsRetry is the delay before a failed log stream is reopened.
	logsRetry = 2 * time.Second
	// logsFailureDelay is how long a followed stream must keep failing before that is reported. Most failures end in a restart or a
	// failover, which have messages of their own.
	logsFailureDelay = 5 * time.Second
	// logsNever is a time in the far future, in Unix milliseconds.
	logsNever = 1 << 48
	// logsHeld is the longest line, in bytes, that is printed without splitting.
	logsHeld = 64 << 10
)

// RegisterStyle adds the flags that say how lines are printed. shorthand is that of --timestamps, or "".
func (f *Follower) RegisterStyle(flags *pflag.FlagSet, shorthand string) {
	flags.BoolVarP(&f.timestamps, "timestamps", shorthand, false, "show timestamps (accurate to 0.1s)")
	flags.BoolVar(&f.noColour, "no-color", false, "do not colour the names of the containers")
	flags.BoolVar(&f.noPrefix, "no-log-prefix", false, "do not print the names of the containers")
}

// Attach follows the logs of Names from a time on, until all their containers have exited for good.
func (f *Follower) Attach(ctx context.Context, a *client.App, since time.Time) error {
	const clockSkew = 2 * time.Second
	f.Since = since.Add(-clockSkew).UnixMilli()
	f.Reference.Index = -1
	f.Tail = -1
	f.Follow = true
	return Show(ctx, a, f)
}

// Follower holds the state of the logs command. Only the printing goroutine accesses its fields.
type Follower struct {
	Reference          client.Reference
	Names              []string // used if Reference names no workload; without any, the selected project is shown
	Follow             bool
	noColour, noPrefix bool
	Since              int64 // Unix milliseconds
	Tail               int
	timestamps         bool
	Previous           bool
	History            bool   // also read the logs of removed instances
	Until              int64  // Unix milliseconds, or 0
	version            string // if set, only instances with this digest

	app         *client.App
	keys        []string // of the workloads
	deployed    []string // the keys of all workloads in the cluster, when keys was last updated
	composeKeys []string // those of keys that belong to the selected Compose file, if History is set
	name        string   // of the workload or project, for messages
	streams     *client.Multiplexer
	sources     map[client.Instance]*source
	queued      []*source // see openRetained
	events      chan logEvent
	printer     logPrinter
	chain       *chain // set if a replica was selected by index
	haveExited  bool   // at the last refresh, no container was going to write any more
	failed      bool   // some replica's log was unavailable
	said        string
	status      *api.Status     // the latest
	unreachable map[string]bool // the IDs of the cells that have been reported as unreachable
}

// source is the log of one replica.
type source struct {
	replica  client.Replica
	host     string
	remote   *client.Remote
	open     bool
	fresh    bool      // appeared after the command started
	present  bool      // all stored lines have arrived
	retry    time.Time // earliest retry after a failure
	retained bool      // it stands for the removed instances on a cell
	failing  time.Time // since when its streams have failed, or zero
	// The resume position: the last timestamp, and the number of lines seen with it.
	last int64
	seen int
	skip int // lines to skip after reopening
	held []byte
}

type logEvent struct {
	from *source
	by   *client.Remote // events from a replaced stream are ignored
	line attach.Line
	kind attach.Kind // KindLine, KindPresent or, at the end, 0
	err  error
}

// Show prints the logs of the referenced replicas.
func Show(ctx context.Context, a *client.App, f *Follower) (err error) {
	ctx, stop := a.Out.While(ctx)
	defer stop()

	f.app, f.sources, f.events = a, map[client.Instance]*source{}, make(chan logEvent, 64)
	f.unreachable = map[string]bool{}
	f.printer = newLogPrinter(a, f.timestamps)
	f.printer.colour = f.printer.colour && !f.noColour
	f.printer.noPrefix = f.noPrefix
	s, err := a.Dial()
	if err != nil {
		return err
	}
	defer s.Close()

	if err := f.selectWorkloads(s); err != nil {
		return err
	}

	status, err := s.Status()
	if err != nil {
		return err
	}
	if err := client.Known(status, f.keys[0]); err != nil {
		return err
	}

	replicas, err := f.find(status)
	if err != nil {
		return err
	}
	if len(replicas) == 0 && !f.Follow && len(f.keysWithHistory(status)) == 0 {
		return exit.Errorf(exit.Failed, "%s has no instances yet\n  See `%s`.", f.name, cmdline.Format("colloid explain %s", client.NameOf(f.keys[0])))
	}

	aloneOnCell := f.Reference.Cell != "" && len(replicas) == 1 && !f.History
	f.printer.single = f.Reference.Index >= 0 || aloneOnCell
	f.printer.gathering = !f.printer.single // a single log needs no sorting
	if f.Reference.Index >= 0 {
		f.chain = &chain{current: replicas[0]}
	}

	a.Watches.Store(f.Follow)
	f.streams, err = client.DialStreams(s)
	if err != nil {
		return err
	}
	defer f.disconnect()

	s.Close() // long-running commands hold only one connection
	f.warnOfUnaskedCells(status)
	f.look(status, replicas)
	f.addRetained(status)
	f.printer.started = f.printer.started || !f.printer.gathering
	err = f.run(ctx)
	f.printer.flush()
	if err == nil && f.Previous && len(f.sources) == 0 {
		return exit.Errorf(exit.Failed, "%s has no previous log; output from before a restart is in the current log",
			f.name)
	}
	if err == nil && f.failed && !f.Follow {
		return exit.Silent(exit.Failed)
	}

	return err
}

// selectWorkloads resolves the reference's name. A replica's index needs a single workload.
func (f *Follower) selectWorkloads(s *client.Session) (err error) {
	if f.Reference.Index >= 0 {
		f.name, err = s.FullKey(f.Reference.Workload)
		f.keys = []string{f.name}
		f.name = client.NameOf(f.name)
		return err
	}

	if f.Reference.Workload != "" {
		f.Names = []string{f.Reference.Workload}
	}

	f.keys, err = s.Select(f.Names)
	f.name = strings.Join(f.Names, ", ")
	if f.name == "" {
		project, _ := s.App.LocalProject() // Select reports the error
		f.name = project.Name
	}
	if len(f.keys) == 1 {
		f.name = client.NameOf(f.keys[0])
	}

	return err
}

// find returns the replicas that the reference selects.
func (f *Follower) find(status *api.Status) ([]client.Replica, error) {
	find := f.Reference.Find
	if f.Previous {
		find = f.Reference.FindPrevious
	}

	var all []client.Replica
	for _, key := range f.keys {
		replicas, err := find(status, key)
		if err != nil {
			return nil, err
		}
		all = append(all, replicas...)
	}

	if f.version != "" {
		return slices.DeleteFunc(all, func(r client.Replica) bool { return r.Info.Digest != f.version }), nil
	}

	// Docker would have removed a container that an update has replaced. One that is being followed stays open.
	return slices.DeleteFunc(all, func(r client.Replica) bool { return r.Info.Replaced }), nil
}

func (f *Follower) disconnect() {
	if f.streams == nil {
		return
	}
	f.streams.Close()
	f.streams = nil
	for _, s := range f.sources {
		s.open = false
	}
}

// run prints lines until all streams close or ctx is done.
func (f *Follower) run(ctx context.Context) error {
	gather := time.NewTimer(logsGather) //nolint:forbidigo // it batches the lines of open streams
	defer gather.Stop()

	look := time.NewTicker(logsPollInterval) //nolint:forbidigo // the same loop serves the open streams
	defer look.Stop()

	for {
		f.openRetained()
		if f.printer.gathering && f.allPresent() {
			f.printer.flush()
		}
		if !f.Follow && f.allEnded() {
			return nil
		}

		select {
		case <-ctx.Done():
			if !f.Follow {
				return ctx.Err() // the output is incomplete
			}
			return nil
		case event := <-f.events:
			f.handle(event)
		case <-gather.C:
			f.printer.flush()
		case <-look.C:
			if !f.Follow {
				continue
			}
			if over := f.refresh(); over {
				return nil
			}
		}
	}
}

func (f *Follower) allPresent() bool {
	for _, s := range f.sources {
		if s.open && !s.present {
			return false
		}
	}
	return true
}

func (f *Follower) allEnded() bool {
	for _, s := range f.sources {
		if s.open {
			return false
		}
	}
	return true
}

// say prints a diagnostic unless it repeats the previous one.
func (f *Follower) say(format string, arguments ...any) {
	f.printer.flush()
	f.app.Talk("colloid: "+format, arguments...)
}

func (f *Follower) open(s *source) {
	request := s.replica.Request()
	request.Previous = f.Previous
	request.WholeContainer = !f.History && !f.Previous && !s.fresh // otherwise the earlier lines come from another source
	request.Follow, request.SinceUnixMilliseconds = f.Follow && !s.retained, uint64(f.Since)
	if s.retained {
		request.History = true
		request.Digest = f.version
	}
	switch {
	case s.last > 0: // resume
		request.SinceUnixMilliseconds, s.skip = uint64(s.last), s.seen
	case s.fresh: // read a new replica's whole log
	case f.Tail == 0: // skip stored lines, regardless of clock skew
		request.SinceUnixMilliseconds = logsNever
	case f.Tail > 0:
		request.TailLines = uint32(min(f.Tail, 1<<31))
	}

	opened, err := f.streams.Open(api.StreamLogs, s.replica.CellID(), s.replica.Key, nil, request)
	if err != nil {
		f.ended(s, err)
		return
	}

	s.remote, s.open = opened, true
	go f.read(s, opened)
}

// read converts a stream into events. It runs in its own goroutine.
func (f *Follower) read(s *source, from *client.Remote) {
	defer from.Close()

	if !f.Follow || s.retained {
		_ = from.CloseWrite()
	}

	reader := attach.NewReader(from)
	for {
		event := logEvent{from: s, by: from}
		kind, payload, err := client.Next(reader)
		switch {
		case err != nil:
			event.err = err
		case kind == attach.KindAccepted:
			continue
		case kind == attach.KindPresent:
			event.kind = kind
		case kind == attach.KindLine:
			event.kind = kind
			event.line, event.err = attach.ParseLine(payload)
			if event.err == nil {
				event.line.Text = append([]byte(nil), event.line.Text...)
			}
		default:
			event.err = attach.ErrMalformed
		}

		f.events <- event
		if event.err != nil {
			return
		}
	}
}

func (f *Follower) handle(event logEvent) {
	s := event.from
	switch {
	case event.by != s.remote:
		return
	case event.err != nil:
		f.ended(s, event.err)
	case event.kind == attach.KindPresent:
		s.present, s.failing = true, time.Time{}
	default:
		f.line(s, event.line)
	}
}

func (f *Follower) line(s *source, line attach.Line) {
	if f.Until != 0 && line.UnixMilliseconds > f.Until {
		return
	}

	if s.last > 0 && line.UnixMilliseconds > 0 && s.skip > 0 {
		if line.UnixMilliseconds < s.last {
			return
		}

		if line.UnixMilliseconds == s.last {
			if !line.Partial { // count a split line once
				s.skip--
			}
			return
		}

		s.skip = 0
	}

	if line.UnixMilliseconds != s.last {
		s.last, s.seen = line.UnixMilliseconds, 0
	}
	if !line.Partial {
		s.seen++
	}

	if s.retained && slices.Contains(f.composeKeys, s.replica.Key) {
		f.app.TalkOnce("warning: unlike Docker Compose, --since and --until include the containers that were replaced\n" +
			"  For the present container alone, add --index 1.")
	}
	f.printer.line(s, line)
}

// mayBeMissing reports whether the output is complete even if a cell does not have a source's log.
func (f *Follower) mayBeMissing(s *source) bool {
	if f.Previous || s.retained {
		return true // every cell is asked
	}

	// The instance was removed after status had listed it, so its lines come with its cell's retained logs.
	return f.History && !f.Follow
}

// ended handles a log stream that finished or failed.
func (f *Follower) ended(s *source, err error) {
	s.open = false
	f.printer.finish(s)

	refusal, isRefused := errors.AsType[*client.Refused](err)
	if isRefused && refusal.NotFound && f.mayBeMissing(s) {
		delete(f.sources, s.replica.Instance())
		return
	}
	if errors.Is(err, io.EOF) && (!f.Follow || s.retained) {
		s.present = true
		return
	}

	s.retry = time.Now().Add(logsRetry)
	f.failed = true
	if s.failing.IsZero() {
		s.failing = time.Now()
	}

	isPermanent := isRefused && !refusal.NotFound
	isLasting := time.Since(s.failing) >= logsFailureDelay && !f.unreachable[s.replica.Info.Cell]
	isRetried := f.Follow && !s.retained
	if isRetried && !isPermanent && !isLasting {
		return
	}

	reason := client.WithHostNames(f.status, client.DescribeStreamError(err))
	if text := s.replica.Name() + " on " + s.host + ": " + reason; text != f.said {
		f.said = text
		f.say("%s", text)
	}
}
