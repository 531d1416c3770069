package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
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
		Use:   "status",
		Short: "Show cells, workloads, conflicts and alarms",
		Long: `Shows the cluster as this cell sees it. Exits with status 3 if something needs an operator's attention.
--metrics prints Prometheus metrics instead. --watch refreshes every two seconds until interrupted; with -o json
it prints one document per line.`,
		Example: "  colloid status\n  colloid status --watch -o json",
		Args:    cobra.NoArgs,
		RunE: func(command *cobra.Command, _ []string) error {
			if metrics && (watch || format == formatJSON) {
				return fail(ExitUsage, "--metrics cannot be combined with --watch or -o json")
			}
			if watch {
				return watchStatus(command.Context(), a, format)
			}
			return a.with(func(s *session) error { return showStatus(a, s, format, metrics) })
		},
	}
	format.register(command)
	command.Flags().BoolVar(&metrics, "metrics", false, "print metrics in Prometheus text format")
	command.Flags().BoolVarP(&watch, "watch", "w", false, "refresh every two seconds")
	return command
}

func showStatus(a *app, s *session, format outputFormat, metrics bool) error {
	status, err := s.status(metrics || format == formatJSON)
	if err != nil {
		return err
	}
	switch {
	case metrics:
		return writeMetrics(a.Output, status)
	case format == formatJSON:
		err = a.printJSON(status)
	default:
		err = printStatus(a.Output, status)
	}
	if err == nil && status.NeedsHuman {
		return silent(ExitNeedsHuman)
	}
	return err
}

// watchStatus prints the status until ctx is done, reconnecting if the daemon restarts.
func watchStatus(ctx context.Context, a *app, format outputFormat) error {
	ctx, stop := a.out.while(ctx)
	defer stop()
	a.watches.Store(true)
	screen := isTerminal(a.Output)
	for {
		var picture strings.Builder
		err := a.with(func(s *session) error {
			status, err := s.status(false)
			if err != nil {
				return err
			}
			if format == formatJSON {
				return json.NewEncoder(&picture).Encode(status)
			}
			return printStatus(&picture, status)
		})
		if err != nil {
			report(a.Errors, err)
		} else {
			if screen && format != formatJSON {
				fmt.Fprint(a.Output, "\x1b[H\x1b[2J") // home, clear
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
		fmt.Fprintf(w, "ATTENTION: %s\n\n", printable(status.Cell.Isolated))
	}
	printSelf(w, status.Cell)
	alive := 0
	for _, c := range status.Cells {
		if c.State == "alive" && !c.Unreached {
			alive++
		}
	}
	fmt.Fprintf(w, "\nCELLS  %d of %d alive\n", alive, len(status.Cells))
	t := newTable(w, "CELL", "HOST", "ADDRESS", "STATE", "REACH", "HEARD", "INSTANCES")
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
	if err := printWorkloads(w, status.Workloads); err != nil {
		return err
	}
	for _, c := range status.Conflicts {
		printConflict(w, c)
	}
	printAlarms(w, status.Alarms)
	return nil
}

// memberStateOf formats a cell's membership state, noting if it may be stale.
func memberStateOf(c *api.CellInfo) string {
	if c.Unreached && c.State == "alive" {
		return "no answer, last alive"
	}
	return c.State
}

func printSelf(w io.Writer, c api.CellSelf) {
	fmt.Fprintf(w, "cell %s  %s  cluster %s  join %s  up %s\n", c.ID, printable(c.State), printable(c.Cluster),
		printable(c.Join), duration(c.UptimeSeconds))
	fmt.Fprintf(w, "  at %s, meshd %s, %s, %s, state in %s\n", printable(c.Address), printable(c.Version),
		printable(c.Driver), counted(int(c.Keys), "key"), printable(c.StateDirectory))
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
			fmt.Fprintf(w, "    without: %s\n", printable(d))
		}
	}
}

// instancesShown bounds the instances listed per workload; -o json has them all.
const instancesShown = 8

func printWorkloads(w io.Writer, workloads []api.WorkloadStatus) error {
	fmt.Fprintln(w, "\nWORKLOADS")
	if len(workloads) == 0 {
		fmt.Fprintln(w, "none yet: colloid apply -f FILE")
		return nil
	}
	t := newTable(w, "KEY", "RUNTIME", "READY", "STATE", "INSTANCES")
	for _, l := range workloads {
		shown := make([]string, 0, instancesShown)
		for i, instance := range l.Instances {
			if i == instancesShown {
				shown = append(shown, fmt.Sprintf("and %d more", len(l.Instances)-i))
				break
			}
			shown = append(shown, fmt.Sprintf("/%d %s", i, describeInstance(instance)))
		}
		t.row(l.Key, l.Runtime, readiness(&l), l.State+reason(l.Reason),
			orDash(strings.Join(shown, ", ")))
	}
	if err := t.flush(); err != nil {
		return err
	}
	for _, l := range workloads {
		for _, note := range l.Notes {
			fmt.Fprintf(w, "  %s: %s\n", printable(l.Key), printable(note))
		}
	}
	return nil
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
	case old == 0:
		return text
	case w.State == "conflict": // neither version is the old one
		return text + fmt.Sprintf(" (%d in another version)", old)
	case w.Ready == 0:
		return text + " (old version)"
	}
	return text + fmt.Sprintf(" (%d in the old version)", old)
}

// describeInstance formats an instance's address and, unless it is ready, its state.
func describeInstance(i api.InstanceInfo) string {
	where := shortID(i.Cell)
	if i.Address != "" {
		where += " " + i.Address
	}
	separator := ":"
	for _, port := range i.Ports {
		if port == 0 {
			continue // unpublished container port
		}
		where += fmt.Sprintf("%s%d", separator, port)
		separator = ","
	}
	var notes []string
	switch {
	case i.ExitCode != nil && *i.ExitCode < 0:
		notes = append(notes, i.State+", exit unknown")
	case i.ExitCode != nil:
		notes = append(notes, fmt.Sprintf("%s, exit %d", i.State, *i.ExitCode))
	case i.State != "ready":
		notes = append(notes, i.State)
	}
	if !i.Placed {
		notes = append(notes, "surplus")
	}
	if i.Restarts > 0 {
		notes = append(notes, counted(int(i.Restarts), "restart"))
	}
	if i.OOMKills > 0 {
		notes = append(notes, fmt.Sprintf("%d OOM-killed", i.OOMKills))
	}
	if len(notes) > 0 {
		where += " (" + strings.Join(notes, ", ") + ")"
	}
	return where
}

func printConflict(w io.Writer, c api.ConflictInfo) {
	fmt.Fprintf(w, "\nCONFLICT on %s: %d values were written at the same time\n", printable(c.Key), len(c.Values))
	texts := describeValues(c.Key, c.Values)
	for i, v := range c.Values {
		fmt.Fprintf(w, "  %d  %s  by cell %s at {%s}\n", i+1, texts[i], v.Actor, dotOf(v))
	}
	if cell, drain := drainedCell(c.Key); drain {
		fmt.Fprintf(w, "  it takes no new work meanwhile; decide with `colloid drain %s` or `colloid uncordon %s`\n", cell, cell)
		return
	}
	fmt.Fprintf(w, "  running instances are unchanged; choose a value with\n"+
		"    colloid resolve %s --seen %s --take N\n    colloid resolve %s --seen %s --from-file FILE\n",
		printable(c.Key), c.Digest, printable(c.Key), c.Digest)
}

func printAlarms(w io.Writer, alarms []api.Alarm) {
	if len(alarms) == 0 {
		return
	}
	fmt.Fprintln(w, "\nALARMS")
	for _, alarm := range alarms {
		fmt.Fprintf(w, "%-8s  %s\n", printable(alarm.Severity), printable(alarm.Text))
		if alarm.Hint != "" {
			fmt.Fprintf(w, "          %s\n", printable(alarm.Hint))
		}
	}
}
