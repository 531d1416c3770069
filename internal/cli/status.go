package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// watchInterval is the refresh interval of `status --watch`.
const watchInterval = 2 * time.Second

func statusCommand(a *app) *cobra.Command {
	var format outputFormat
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
		ValidArgsFunction: a.completeKeys,
		RunE: func(command *cobra.Command, names []string) error {
			if metrics && (watch || len(names) > 0 || format == formatJSON) {
				return fail(ExitUsage, "--metrics cannot be combined with a name, --watch or -o json")
			}
			if watch {
				return watchStatus(command.Context(), a, names, format)
			}
			return a.with(func(s *session) error { return showStatus(a, s, names, format, metrics) })
		},
	}
	format.register(command)
	command.Flags().BoolVar(&metrics, "metrics", false, "print metrics in Prometheus text format")
	command.Flags().BoolVarP(&watch, "watch", "w", false, "refresh every two seconds")
	return command
}

func showStatus(a *app, s *session, names []string, format outputFormat, metrics bool) (err error) {
	var status *api.Status
	if len(names) == 0 {
		status, err = s.status(metrics || format == formatJSON)
	} else if status, err = s.statusOf(names); err == nil {
		status.NeedsHuman = slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool {
			_, bad := tolerance[w.State]
			return bad || slices.ContainsFunc(status.Alarms, func(alarm api.Alarm) bool {
				return alarm.Severity == "critical" && strings.HasPrefix(alarm.Text, w.Key+":")
			})
		})
	}
	switch {
	case err != nil:
	case metrics:
		return writeMetrics(a.Output, status)
	case format == formatJSON:
		err = a.printJSON(statusDocument(status, names))
	default:
		err = printSelection(a.Output, s, status, names)
	}
	if err == nil && status.NeedsHuman {
		return silent(ExitNeedsHuman)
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

func printSelection(w io.Writer, s *session, status *api.Status, names []string) error {
	switch {
	case len(names) == 0:
		return printStatus(w, status)
	case len(status.Workloads) == 1:
		return printDetails(w, s, status, &status.Workloads[0])
	}
	return printWorkloads(w, status)
}

// watchStatus prints the status until ctx is done, reconnecting if the daemon restarts.
func watchStatus(ctx context.Context, a *app, names []string, format outputFormat) error {
	ctx, stop := a.out.while(ctx)
	defer stop()
	a.watches.Store(true)
	screen := isTerminal(a.Output)
	for {
		var picture strings.Builder
		err := a.with(func(s *session) error {
			status, err := s.statusOf(names)
			if err != nil {
				return err
			}
			if format == formatJSON {
				return json.NewEncoder(&picture).Encode(statusDocument(status, names))
			}
			return printSelection(&output{to: &picture, columns: widthOf(a.Output)}, s, status, names)
		})
		if err != nil {
			report(a.Errors, err)
		} else {
			if screen && format != formatJSON {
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

func isTerminal(w io.Writer) bool {
	if o, ok := w.(*output); ok {
		w = o.to
	}
	file, ok := w.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(file.Fd()), unix.TCGETS)
	return err == nil
}

// printStatus prints the status as text.
func printStatus(w io.Writer, status *api.Status) error {
	if status.Cell.Isolated != "" {
		printWrapped(w, "ATTENTION: ", status.Cell.Isolated)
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
	t := newTable(w, "CELL", "HOST", "ADDRESS", "STATE", "REACH", "HEARD", "INSTANCES").optional("REACH", "HEARD")
	for _, c := range status.Cells {
		heard := "never"
		switch {
		case c.Self:
			heard = "self"
		case c.HeardSeconds >= 0:
			heard = fmt.Sprintf("%.1fs ago", c.HeardSeconds)
		}
		state := memberStateOf(&c)
		if c.Drained {
			state += " (drained)"
		}
		if c.HeldSeconds > 0 {
			state += fmt.Sprintf(", flap damping %ds", c.HeldSeconds)
		}
		t.row(c.ID, orDash(c.Hostname), c.Address, state, describeReach(c), heard, fmt.Sprint(c.Instances))
	}
	if err := t.flush(); err != nil {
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

// memberStateOf formats a cell's membership state, noting if it may be stale.
func memberStateOf(c *api.CellInfo) string {
	if c.Revoked {
		return "revoked"
	}
	if c.Unreached && c.State == "alive" {
		return "no answer, last alive"
	}
	return c.State
}

func printSelf(w io.Writer, c api.CellSelf) {
	printWrapped(w, "cell ", fmt.Sprintf("%s  %s  cluster %s  join %s  up %s", c.ID, printable(c.State), printable(c.Cluster),
		printable(c.Join), duration(c.UptimeSeconds)))
	printWrapped(w, "  ", fmt.Sprintf("at %s, meshd %s, %s, %s, state in %s", printable(c.Address), printable(c.Version),
		printable(c.Driver), counted(int(c.Keys), "key"), printable(c.StateDirectory)))
	if !c.Authoritative {
		fmt.Fprintln(w, "  syncing: this cell does not stop instances or accept configuration yet")
	}
	for _, h := range c.Helpers {
		connected := "not connected"
		if h.Connected {
			connected = "connected"
		}
		if h.SilentSeconds > 0 {
			connected = "not responding for " + duration(h.SilentSeconds)
		}
		fmt.Fprintf(w, "  %s %s\n", printable(strings.TrimSpace(h.Name+" "+h.Version)), connected)
		for _, d := range h.Degradations {
			printWrapped(w, "    note: ", d)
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
	t := newTable(w, "KEY", "RUNTIME", "READY", "STATE", "HOSTS").optional("RUNTIME")
	for _, l := range status.Workloads {
		var hosts, unusual []string
		for _, r := range instanceRows(status, l) {
			if r.State != "unreachable" || r.Placed {
				hosts = append(hosts, r.Host)
			}
			if text := describeInstance(r.InstanceInfo); text != "" {
				unusual = append(unusual, fmt.Sprintf("%s on %s (%s)", r.Name, r.Host, text))
			}
		}
		slices.Sort(hosts)
		t.row(l.Key, l.Runtime, readiness(&l), l.State, orDash(strings.Join(abridged(slices.Compact(hosts)), ", ")))
		for _, note := range slices.Concat([]string{withHostNames(status, l.Reason)}, abridged(unusual), l.Notes) {
			t.note(note)
		}
	}
	return t.flush()
}

func abridged(list []string) []string {
	if len(list) <= instancesShown {
		return list
	}
	return append(list[:instancesShown], fmt.Sprintf("and %d more", len(list)-instancesShown))
}

// readiness formats the ready count. During a rollout or conflict, ready instances of other versions count too, up to
// the desired number, and are noted separately.
func readiness(w *api.WorkloadStatus) string {
	old := 0
	for _, i := range w.Instances {
		if i.State == "ready" && i.Digest != w.Digest {
			old++
		}
	}
	old = min(old, max(w.Replicas-w.Ready, 0))
	text := fmt.Sprintf("%d/%d", w.Ready+old, w.Replicas)
	switch {
	case w.State == "ended" && w.Ready == 0 || w.State == "scheduled":
		return "-"
	case old == 0:
		return text
	case w.State == "conflict": // neither version is the old one
		return text + fmt.Sprintf(" (%d in another version)", old)
	case w.Ready == 0:
		return text + " (old version)"
	}
	return text + fmt.Sprintf(" (%d in the old version)", old)
}

// describeInstance lists what is unusual about an instance, or returns "".
func describeInstance(i api.InstanceInfo) string {
	var notes []string
	switch {
	case i.ExitCode != nil && *i.ExitCode < 0:
		notes = append(notes, i.State+", exit unknown")
	case i.ExitCode != nil:
		notes = append(notes, fmt.Sprintf("%s, exit %d", i.State, *i.ExitCode))
	case i.State != "ready":
		notes = append(notes, i.State)
	}
	if !i.Placed && i.State != "unreachable" {
		notes = append(notes, "to be replaced or removed")
	}
	if i.Restarts > 0 {
		notes = append(notes, counted(int(i.Restarts), "restart"))
	}
	if i.OOMKills > 0 {
		notes = append(notes, fmt.Sprintf("%d OOM-killed", i.OOMKills))
	}
	return strings.Join(notes, ", ")
}

func printConflict(w io.Writer, c api.ConflictInfo) {
	fmt.Fprintf(w, "\nCONFLICT on %s: %d values were written at the same time\n", printable(c.Key), len(c.Values))
	texts := describeValues(c.Key, c.Values)
	for i, v := range c.Values {
		fmt.Fprintf(w, "  %d  %s  by cell %s at {%s}\n", i+1, texts[i], v.Actor, dotOf(v))
	}
	if cell, drain := drainedCell(c.Key); drain {
		fmt.Fprintf(w, "  the cell accepts no new workloads until this is resolved; decide with `colloid drain %s` "+
			"or `colloid uncordon %s`\n", cell, cell)
		return
	}
	fmt.Fprintf(w, "  running instances are unchanged; choose a value with\n"+
		"    colloid resolve %s --seen %s --take N\n    colloid resolve %s --seen %s --from-file FILE\n",
		printable(c.Key), c.Digest, printable(c.Key), c.Digest)
}

func printAlarms(w io.Writer, status *api.Status) {
	if len(status.Alarms) > 0 {
		fmt.Fprintln(w, "\nALARMS")
	}
	for _, alarm := range status.Alarms {
		printWrapped(w, fmt.Sprintf("%-8s  ", printable(alarm.Severity)), withHostNames(status, alarm.Text))
		printWrapped(w, "          ", withHostNames(status, alarmHint(alarm)))
	}
}

// alarmHint returns the remedy for an alarm. Helpers report a corrupt journal as a policy error, whose hint does not
// apply to it.
func alarmHint(alarm api.Alarm) string {
	if strings.Contains(alarm.Text, "audit journal is corrupt") {
		return "on that host, investigate with `colloid audit verify` before sealing; running workloads are not affected"
	}
	return alarm.Hint
}
