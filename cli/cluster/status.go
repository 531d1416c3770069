package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/workloads"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// watchInterval is the refresh interval of `status --watch`.
const watchInterval = 2 * time.Second

// StatusCommand returns `colloid status`.
func StatusCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var metrics, watch bool
	command := &cobra.Command{
		Use:   "status [WORKLOAD|PROJECT]",
		Short: "Show cells, workloads, conflicts and alarms",
		Long: `Shows the cluster as this cell sees it. Exits with status 3 if something needs an operator's attention.
With a name, it shows a workload's instances, volumes and recent events, or the workloads of a project.
--metrics prints Prometheus metrics instead. --watch refreshes every two seconds until interrupted; with -o json
it prints one document per line.`,
		Example:           "  colloid status\n  colloid status web\n  colloid status --watch -o json",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		RunE: func(command *cobra.Command, names []string) error {
			hasOtherOptions := watch || len(names) > 0 || format == client.FormatJSON
			if metrics && hasOtherOptions {
				return exit.Errorf(exit.Usage, "--metrics cannot be combined with a name, --watch or -o json")
			}
			if watch {
				return watchStatus(command.Context(), a, names, format)
			}
			return a.With(func(s *client.Session) error { return showStatus(a, s, names, format, metrics) })
		},
	}

	format.Register(command)
	command.Flags().BoolVar(&metrics, "metrics", false, "print metrics in Prometheus text format")
	command.Flags().BoolVarP(&watch, "watch", "w", false, "refresh every two seconds")
	return command
}

func showStatus(a *client.App, s *client.Session, names []string, format client.OutputFormat, metrics bool) (err error) {
	var status *api.Status
	if len(names) == 0 {
		status, err = s.Status(metrics || format == client.FormatJSON)
	} else {
		status, err = workloads.StatusOf(s, names)
		if err == nil {
			status.NeedsHuman = slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool {
				_, bad := workloads.Tolerance[w.State]
				return bad || slices.ContainsFunc(status.Alarms, func(alarm api.Alarm) bool {
					return alarm.Severity == "critical" && strings.HasPrefix(alarm.Text, w.Key+":")
				})
			})
		}
	}

	switch {
	case err != nil:
	case metrics:
		return writeMetrics(a.Output, status)
	case format == client.FormatJSON:
		err = a.PrintJSON(statusDocument(status, names))
	default:
		err = printSelection(a.Output, s, status, names)
	}

	if err == nil && status.NeedsHuman {
		return exit.Silent(exit.NeedsOperator)
	}

	return err
}

// statusDocument returns the JSON output: the whole status, or the list of the selected workloads.
func statusDocument(status *api.Status, names []string) any {
	if len(names) > 0 {
		return status.Workloads
	}
	return status
}

func printSelection(w io.Writer, s *client.Session, status *api.Status, names []string) error {
	switch {
	case len(names) == 0:
		return printStatus(w, status)
	case len(status.Workloads) == 1:
		return workloads.PrintDetails(w, s, status, &status.Workloads[0])
	}
	return printWorkloads(w, status)
}

// watchStatus prints the status until ctx is done, reconnecting if the daemon restarts.
func watchStatus(ctx context.Context, a *client.App, names []string, format client.OutputFormat) error {
	ctx, stop := a.Out.While(ctx)
	defer stop()

	a.Watches.Store(true)
	screen := output.IsTerminal(a.Output)
	for {
		var picture strings.Builder
		err := a.With(func(s *client.Session) error {
			status, err := workloads.StatusOf(s, names)
			if err != nil {
				return err
			}
			if format == client.FormatJSON {
				return json.NewEncoder(&picture).Encode(statusDocument(status, names))
			}
			return printSelection(&output.Writer{To: &picture, Columns: output.WidthOf(a.Output)}, s, status, names)
		})
		if err != nil {
			exit.Report(a.Errors, err)
		} else {
			if screen && format != client.FormatJSON {
				fmt.Fprint(a.Output, "\x1b[H\x1b[2J") // clear the screen
			}
			fmt.Fprint(a.Output, picture.String())
		}

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(watchInterval):
		}
	}
}

// printStatus prints the status as text.
func printStatus(w io.Writer, status *api.Status) error {
	if status.Cell.Isolated != "" {
		output.PrintWrapped(w, "ATTENTION: ", status.Cell.Isolated)
		fmt.Fprintln(w)
	}

	printSelf(w, status.Cell)
	alive, members := 0, 0
	for _, c := range status.Cells {
		if c.State != "gone" {
			members++
		}
		if c.State == "alive" && !c.Unreached {
			alive++
		}
	}

	fmt.Fprintf(w, "\nCELLS  %d of %d alive\n", alive, members)
	t := output.NewTable(w, "CELL", "HOST", "ADDRESS", "STATE", "REACH", "HEARD", "INSTANCES").Optional("REACH", "HEARD")
	for _, c := range status.Cells {
		heard := "never"
		switch {
		case c.Self:
			heard = "self"
		case c.HeardSeconds >= 0:
			heard = fmt.Sprintf("%.1fs ago", c.HeardSeconds)
		}

		state := client.MemberStateOf(&c)
		if c.Drained {
			state += " (drained)"
		}
		if c.HeldSeconds > 0 {
			state += fmt.Sprintf(", flap damping %ds", c.HeldSeconds)
		}

		t.Row(c.ID, output.OrDash(c.Hostname), c.Address, state, describeReach(c), heard, fmt.Sprint(c.Instances))
	}

	if err := t.Flush(); err != nil {
		return err
	}

	fmt.Fprintln(w, "\nWORKLOADS")
	if err := printWorkloads(w, status); err != nil {
		return err
	}

	for _, c := range status.Conflicts {
		printConflict(w, c)
	}

	printAlarms(w, status)
	return nil
}

func printSelf(w io.Writer, c api.CellSelf) {
	output.PrintWrapped(w, "cell ", fmt.Sprintf("%s  %s  cluster %s  join %s  up %s", c.ID, output.Printable(string(c.State)), output.Printable(c.Cluster),
		output.Printable(c.Join), output.Duration(c.UptimeSeconds)))
	output.PrintWrapped(w, "  ", fmt.Sprintf("at %s, meshd %s, %s, %s, state in %s", output.Printable(c.Address), output.Printable(c.Version),
		output.Printable(c.Driver), output.Counted(int(c.Keys), "key"), output.Printable(c.StateDirectory)))
	if !c.Authoritative {
		fmt.Fprintln(w, "  syncing: this cell does not stop instances or accept configuration yet")
	}

	for _, h := range c.Helpers {
		connected := "not connected"
		if h.Connected {
			connected = "connected"
		}
		if h.SilentSeconds > 0 {
			connected = "not responding for " + output.Duration(h.SilentSeconds)
		}

		fmt.Fprintf(w, "  %s %s\n", output.Printable(strings.TrimSpace(h.Name+" "+h.Version)), connected)
		for _, d := range h.Degradations {
			output.PrintWrapped(w, "    note: ", d)
		}
	}
}

// instancesShown bounds the instances listed per workload; -o json has them all.
const instancesShown = 8

func printWorkloads(w io.Writer, status *api.Status) error {
	if len(status.Workloads) == 0 {
		fmt.Fprintln(w, "none yet: colloid apply -f FILE")
		return nil
	}

	t := output.NewTable(w, "KEY", "RUNTIME", "READY", "STATE", "HOSTS").Optional("RUNTIME")
	for _, l := range status.Workloads {
		var hosts, unusual []string
		for _, r := range workloads.InstanceRows(status, l) {
			if r.State != "unreachable" || r.Placed {
				hosts = append(hosts, r.Host)
			}
			if text := describeInstance(r.InstanceInfo); text != "" {
				unusual = append(unusual, fmt.Sprintf("%s on %s (%s)", r.Name, r.Host, text))
			}
		}

		slices.Sort(hosts)
		t.Row(l.Key, l.Runtime, client.Readiness(&l), string(l.State), output.OrDash(strings.Join(abridged(slices.Compact(hosts)), ", ")))
		for _, note := range slices.Concat([]string{client.WithHostNames(status, l.Reason)}, abridged(unusual), l.Notes) {
			t.Note(note)
		}
	}

	return t.Flush()
}

func abridged(list []string) []string {
	if len(list) <= instancesShown {
		return list
	}
	return append(list[:instancesShown], fmt.Sprintf("and %d more", len(list)-instancesShown))
}

// describeInstance lists what is unusual about an instance, or returns "".
func describeInstance(i api.InstanceInfo) string {
	var notes []string
	switch {
	case i.ExitCode != nil && *i.ExitCode < 0:
		notes = append(notes, string(i.State)+", exit unknown")
	case i.ExitCode != nil:
		notes = append(notes, fmt.Sprintf("%s, exit %d", i.State, *i.ExitCode))
	case i.State != "ready":
		notes = append(notes, string(i.State))
	}

	if !i.Placed && i.State != "unreachable" {
		notes = append(notes, "to be replaced or removed")
	}
	if i.Restarts > 0 {
		notes = append(notes, output.Counted(int(i.Restarts), "restart"))
	}
	if i.OOMKills > 0 {
		notes = append(notes, fmt.Sprintf("%d OOM-killed", i.OOMKills))
	}

	return strings.Join(notes, ", ")
}

func printConflict(w io.Writer, c api.ConflictInfo) {
	fmt.Fprintf(w, "\nCONFLICT on %s: %d values were written at the same time\n", output.Printable(c.Key), len(c.Values))
	texts := client.DescribeValues(c.Key, c.Values)
	for i, v := range c.Values {
		fmt.Fprintf(w, "  %d  %s  by cell %s at {%s}\n", i+1, texts[i], v.Actor, client.DotOf(v))
	}

	if cell, drain := drainedCell(c.Key); drain {
		fmt.Fprintf(w, "  the cell accepts no new workloads until this is resolved; decide with `colloid cells drain %s` "+
			"or `colloid cells uncordon %s`\n", cell, cell)
		return
	}

	fmt.Fprintf(w, "  running instances are unchanged; choose a value with\n"+
		"    colloid resolve %s --seen %s --take N\n    colloid resolve %s --seen %s --from-file FILE\n",
		output.Printable(c.Key), c.Digest, output.Printable(c.Key), c.Digest)
}

func printAlarms(w io.Writer, status *api.Status) {
	if len(status.Alarms) > 0 {
		fmt.Fprintln(w, "\nALARMS")
	}
	for _, alarm := range status.Alarms {
		output.PrintWrapped(w, fmt.Sprintf("%-8s  ", output.Printable(string(alarm.Severity))), client.WithHostNames(status, alarm.Text))
		output.PrintWrapped(w, "          ", client.WithHostNames(status, client.AlarmHint(alarm)))
	}
}
