package workloads

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"io"
	"slices"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/instances"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// eventPrinter holds the state of the events command.
type eventPrinter struct {
	source string    // the session path that after belongs to
	newest time.Time // of the events so far
	format client.OutputFormat
	follow bool
	name   string
	since  int64  // Unix milliseconds
	after  uint64 // sequence of the last event handled
}

// EventsCommand returns `colloid events`.
func EventsCommand(a *client.App) *cobra.Command {
	var p eventPrinter
	var since string
	command := &cobra.Command{
		Use:   "events [WORKLOAD|PROJECT|CELL]",
		Short: "Show outages, and recent changes of hosts, workloads and alarms",
		Long: `Prints the changes that this host has observed lately, up to 1000, and who has signed them. It also prints each
project's last 100 outages of the past 30 days, and the periods in which this host was not watching.
With -o json it prints one object per line.`,
		Example:           "  colloid events --since 10m\n  colloid events web -f",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		Annotations:       client.Properties{Immediate: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) (err error) {
			if len(arguments) > 0 {
				p.name = arguments[0]
			}

			if since != "" {
				p.since, err = instances.ParseSince(since, time.Now())
				if err != nil {
					return err
				}
			}

			return p.run(command.Context(), a)
		},
	}

	p.format.Register(command, api.Event{})
	command.Flags().BoolVarP(&p.follow, "follow", "f", false, "stream new events")
	command.Flags().StringVar(&since, "since", "", "show events since a duration ago (10m) or a time (2026-01-02T15:04:05Z)")
	return command
}

func (p *eventPrinter) run(ctx context.Context, a *client.App) error {
	ctx, stop := a.Out.While(ctx)
	defer stop()

	a.Watches.Store(p.follow)
	poll := func() error { return a.With(func(s *client.Session) error { return p.printNew(a, s) }) }
	err := poll()
	if err != nil || !p.follow {
		return err
	}

	const interval = 500 * time.Millisecond
	_ = client.Poll(ctx, interval, func() (bool, error) {
		connected := err == nil
		err = poll()
		if err != nil && connected {
			a.Talk("colloid: %v; retrying", err)
		}
		return false, nil
	})
	return nil // an interrupt is the normal end
}

func (p *eventPrinter) printNew(a *client.App, s *client.Session) error {
	if p.source != s.Path && p.after > 0 { // another cell of the context numbers its events differently
		p.after = 0
		p.since = max(p.since, p.newest.UnixMilli()+1)
	}

	if p.source == "" {
		p.name = s.Qualify(p.name)
	}

	p.source = s.Path
	events, err := Events(s, p.after)
	if err != nil || len(events) == 0 {
		return err
	}

	status, err := s.Status()
	if err != nil {
		return err
	}

	cell, cellErr := client.FindCell(status.Cells, p.name)
	names := []string{p.name} // may be a deleted workload
	for _, w := range status.Workloads {
		if p.name == w.Key || p.name == client.NameOf(w.Key) || p.name == w.Project {
			names = append(names, client.NameOf(w.Key))
		}
	}

	isCell := cellErr == nil && len(names) == 1 // "db" may also be an ID prefix
	p.after = events[len(events)-1].Sequence
	p.newest = events[len(events)-1].Time
	events = slices.DeleteFunc(events, func(e api.Event) bool {
		aboutCell := isCell && e.Cell == cell.ID
		isAlwaysShown := p.name == "" || e.Unwatched != nil
		return !isAlwaysShown && !isAbout(e, names...) && !aboutCell
	})

	isMatch := func(e api.Event) bool { return p.name == "" || e.Unwatched == nil }
	matchesNothing := !slices.ContainsFunc(events, isMatch) && len(names) == 1 && !isCell
	if matchesNothing && !p.follow {
		return s.UnknownWorkload(p.name)
	}

	for _, e := range events {
		switch {
		case e.Time.UnixMilli() < p.since:
		case p.format == client.FormatJSON:
			err = json.NewEncoder(a.Output).Encode(e)
		default:
			printEvent(a.Output, status, e)
		}
	}

	return err
}

// Events returns the events of the cell whose sequence is above after.
func Events(s *client.Session, after uint64) (events []api.Event, err error) {
	err = s.Call(api.CodeEvents, binary.BigEndian.AppendUint64(nil, after), &events)
	return events, s.Explain("events", err)
}

// isAbout reports whether an event concerns one of the named workloads or projects.
func isAbout(e api.Event, names ...string) bool {
	subjects := append([]string{e.Workload}, e.Hosted...)
	if e.Outage != nil {
		subjects = append(subjects, e.Outage.Project)
	}
	if e.Alarm != nil {
		for _, key := range e.Alarm.Affects {
			subjects = append(subjects, client.NameOf(key))
		}
	}

	return slices.ContainsFunc(subjects, func(subject string) bool { return slices.Contains(names, subject) })
}

func printEvent(w io.Writer, status *api.Status, e api.Event) {
	subject := e.Workload
	if e.Workload == "" && e.Cell == "" {
		subject = "cluster"
	} else if e.Workload == "" {
		subject = client.CellName(status, e.Cell)
	} else if e.Cell != "" {
		subject += "@" + client.CellName(status, e.Cell)
	}
	output.PrintWrapped(w, e.Time.Local().Format(time.Stamp)+"  ", subject+": "+client.WithHostNames(status, e.Text))
}
