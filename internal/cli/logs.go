package cli

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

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
	// logsNever is a time in the far future, in Unix milliseconds.
	logsNever = 1 << 48
	// logsHeld is the longest line, in bytes, that is printed without splitting.
	logsHeld = 64 << 10
)

func logsCommand(a *app) *cobra.Command {
	var f follower
	var since string
	command := &cobra.Command{
		Use:               "logs WORKLOAD[/INDEX | @CELL]",
		ValidArgsFunction: a.completeFirst(workloadAndReplicaNames),
		Short:             "Print the logs of a workload",
		Long: `Prints the standard output and standard error of all replicas, prefixing each line with the replica's name.
WORKLOAD/INDEX selects one replica, as numbered by "colloid ps"; WORKLOAD@CELL selects those on one cell.
Each replica keeps its last 10 to 20 MiB of output, across restarts.

--follow streams new output and tracks replicas as they move, restart or are replaced. Exits with status 1 if
the log of any replica is unavailable.`,
		Example: "  colloid logs web --since 10m\n  colloid logs web/0 --follow --tail 20",
		Args:    cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			var err error
			if f.reference, err = parseReference(arguments[0]); err != nil {
				return err
			}
			if since != "" {
				if f.since, err = parseSince(since, time.Now()); err != nil {
					return err
				}
			}
			if f.previous && (f.follow || f.reference.index >= 0) {
				return fail(ExitUsage, "--previous takes WORKLOAD or WORKLOAD@CELL and cannot be combined with --follow")
			}
			if f.tail < -1 {
				return fail(ExitUsage, "--tail is %d, expected a number of lines or -1 for all", f.tail)
			}
			return showLogs(command.Context(), a, &f)
		},
	}
	flags := command.Flags()
	flags.BoolVarP(&f.previous, "previous", "p", false, "show the last removed instance on each cell, such as a failed update")
	flags.BoolVarP(&f.follow, "follow", "f", false, "stream new output")
	flags.StringVar(&since, "since", "", "show lines since a duration ago (10m) or a time (2026-01-02T15:04:05Z)")
	flags.IntVar(&f.tail, "tail", -1, "number of recent lines to show per replica (-1 for all)")
	flags.BoolVarP(&f.timestamps, "timestamps", "t", false, "show timestamps (accurate to 0.1s)")
	return command
}

// parseSince converts a timestamp, or a duration before now, to Unix milliseconds.
func parseSince(text string, now time.Time) (int64, error) {
	if ago, err := time.ParseDuration(text); err == nil && ago >= 0 {
		return max(1, now.Add(-ago).UnixMilli()), nil
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil || at.UnixMilli() <= 0 {
		return 0, fail(ExitUsage, "--since is %.60q, expected a duration as in 10m or a time as in %s", text,
			now.UTC().Format(time.RFC3339))
	}
	return at.UnixMilli(), nil
}

// follower holds the state of the logs command. Only the printing goroutine accesses its fields.
type follower struct {
	reference  reference
	follow     bool
	since      int64 // Unix milliseconds
	tail       int
	timestamps bool
	previous   bool
	// until is set by `colloid run`. Following ends when it returns true, and lines have no prefix.
	until func(*api.Status, *api.WorkloadStatus) bool

	app     *app
	key     string
	streams *multiplexer
	sources map[instance]*source
	events  chan logEvent
	printer logPrinter
	chain   *chain // set if a replica was selected by index
	failed  bool   // some replica's log was unavailable
	said    string
}

// source is the log of one replica.
type source struct {
	replica replica
	host    string
	remote  *remote
	open    bool
	fresh   bool      // appeared after the command started
	present bool      // all stored lines have arrived
	retry   time.Time // earliest retry after a failure
	gone    bool      // its cell was reported as unreachable
	// The resume position: the last timestamp, and the number of lines seen with it.
	last int64
	seen int
	skip int // lines to skip after reopening
	held []byte
}

type logEvent struct {
	from *source
	by   *remote // events from a replaced stream are ignored
	line attach.Line
	kind attach.Kind // KindLine, KindPresent or, at the end, 0
	err  error
}

func showLogs(ctx context.Context, a *app, f *follower) (err error) {
	ctx, stop := a.out.while(ctx)
	defer stop()
	f.app, f.sources, f.events = a, map[instance]*source{}, make(chan logEvent, 64)
	f.printer = newLogPrinter(a, f.timestamps)
	f.printer.bare = f.until != nil
	s, err := a.dial()
	if err != nil {
		return err
	}
	defer s.close()
	if f.key, err = s.fullKey(f.reference.workload); err != nil {
		return err
	}
	status, err := s.status(false)
	if err != nil {
		return err
	}
	if err := known(status, f.key); err != nil {
		return err
	}
	find := f.reference.find
	if f.previous {
		find = f.reference.findPrevious
	}
	replicas, err := find(status, f.key)
	if err != nil {
		return err
	}
	if len(replicas) == 0 && !f.follow {
		return fail(ExitError, "%s has no instances yet: see `colloid explain %s`", printable(f.key), printable(f.key))
	}
	f.printer.single = f.reference.index >= 0 || f.reference.cell != "" && len(replicas) == 1
	f.printer.gathering = !f.printer.single // a single log needs no sorting
	if f.reference.index >= 0 {
		f.chain = newChain(&replicas[0], f.key, status)
	}
	a.watches.Store(f.follow)
	if f.streams, err = dialStreams(s); err != nil {
		return err
	}
	defer f.disconnect()
	s.close() // long-running commands hold only one connection
	f.look(status, replicas)
	f.printer.started = f.printer.started || !f.printer.gathering
	err = f.run(ctx)
	f.printer.flush()
	if err == nil && f.previous && len(f.sources) == 0 {
		return fail(ExitError, "%s has no previous log; output from before a restart is in the current log",
			printable(f.key))
	}
	if err == nil && f.failed && !f.follow {
		return silent(ExitError)
	}
	return err
}

func (f *follower) disconnect() {
	if f.streams == nil {
		return
	}
	f.streams.close()
	f.streams = nil
	for _, s := range f.sources {
		s.open = false
	}
}

// run prints lines until all streams close or ctx is done.
func (f *follower) run(ctx context.Context) error {
	gather := time.NewTimer(logsGather)
	defer gather.Stop()
	look := time.NewTicker(logsPollInterval)
	defer look.Stop()
	for {
		if f.printer.gathering && f.allPresent() {
			f.printer.flush()
		}
		if !f.follow && f.allEnded() {
			return nil
		}
		select {
		case <-ctx.Done():
			if !f.follow {
				return ctx.Err() // the output is incomplete
			}
			return nil
		case event := <-f.events:
			f.handle(event)
		case <-gather.C:
			f.printer.flush()
		case <-look.C:
			if !f.follow {
				continue
			}
			if over := f.refresh(); over {
				return nil
			}
		}
	}
}

func (f *follower) allPresent() bool {
	for _, s := range f.sources {
		if s.open && !s.present {
			return false
		}
	}
	return true
}

func (f *follower) allEnded() bool {
	for _, s := range f.sources {
		if s.open {
			return false
		}
	}
	return true
}

// say prints a diagnostic unless it repeats the previous one.
func (f *follower) say(format string, arguments ...any) {
	f.printer.flush()
	if f.until == nil || !f.follow { // a job's log is expected to be missing until it starts
		f.app.talk("colloid: "+format, arguments...)
	}
}

func (f *follower) open(s *source) {
	request := s.replica.request()
	request.Previous = f.previous
	request.Follow, request.SinceUnixMilliseconds = f.follow, uint64(f.since)
	switch {
	case s.last > 0: // resume
		request.SinceUnixMilliseconds, s.skip = uint64(s.last), s.seen
	case s.fresh: // read a new replica's whole log
	case f.tail == 0: // skip stored lines, regardless of clock skew
		request.SinceUnixMilliseconds = logsNever
	case f.tail > 0:
		request.TailLines = uint32(min(f.tail, 1<<31))
	}
	opened, err := f.streams.open(api.StreamLogs, s.replica.cellID(), s.replica.key, nil, request)
	if err != nil {
		f.ended(s, err)
		return
	}
	s.remote, s.open = opened, true
	go f.read(s, opened)
}

// read converts a stream into events. It runs in its own goroutine.
func (f *follower) read(s *source, from *remote) {
	defer from.Close()
	if !f.follow {
		_ = from.CloseWrite()
	}
	reader := attach.NewReader(from)
	for {
		event := logEvent{from: s, by: from}
		kind, payload, err := next(reader)
		switch {
		case err != nil:
			event.err = err
		case kind == attach.KindAccepted:
			continue
		case kind == attach.KindPresent:
			event.kind = kind
		case kind == attach.KindLine:
			event.kind = kind
			if event.line, event.err = attach.ParseLine(payload); event.err == nil {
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

func (f *follower) handle(event logEvent) {
	s := event.from
	switch {
	case event.by != s.remote:
		return
	case event.err != nil:
		f.ended(s, event.err)
	case event.kind == attach.KindPresent:
		s.present = true
	default:
		f.line(s, event.line)
	}
}

func (f *follower) line(s *source, line attach.Line) {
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
	f.printer.line(s, line)
}

// ended handles a log stream that finished or failed.
func (f *follower) ended(s *source, err error) {
	s.open = false
	f.printer.finish(s)
	if f.previous && strings.Contains(err.Error(), attach.NoPreviousLog) {
		delete(f.sources, s.replica.instance())
		return
	}
	if errors.Is(err, io.EOF) && !f.follow {
		s.present = true
		return
	}
	s.retry = time.Now().Add(logsRetry)
	reason := describeStreamError(err)
	f.failed = true
	if text := s.replica.name() + " on " + s.host + ": " + reason; text != f.said {
		f.said = text
		f.say("%s", text)
	}
}
