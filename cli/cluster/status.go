package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/exit"
	"colloid.net/cli/live"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/cli/workloads"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/projects"
	"colloid.net/ipc/api"
)

// watchInterval is the refresh interval of `status --watch`.
const watchInterval = 2 * time.Second

// StatusCommand returns `colloid status`.
func StatusCommand(a *client.App) *cobra.Command {
	var view statusView
	var metrics, watch bool
	command := &cobra.Command{
		Use:   "status [WORKLOAD|PROJECT]",
		Short: "Show projects, alarms, hosts and workloads",
		Long: `Shows the state of the cluster, and exits with status 3 if something needs your attention. The output begins with a
line for each project: its URL, state, host, latest release and the age of its last backup. DATA says how many
complete copies the volumes have, what a dead host would cost, and the next step to lower that cost.

Name a project to see its alarms, services, volumes and recent outages. Name a workload to see its alarms,
instances, volumes and recent events.

--metrics prints Prometheus metrics instead, including the CPU time, memory and traffic of all instances. --watch
refreshes every two seconds; with -o json, it prints one document per line.`,
		Example:           "  colloid status\n  colloid status shop\n  colloid status shop-web\n  colloid status --watch -o json",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		Annotations:       client.Properties{Immediate: true, OwnView: true}.Annotations(),
		RunE: func(command *cobra.Command, names []string) error {
			view.names = names
			hasOtherOptions := watch || len(names) > 0 || view.format == client.FormatJSON
			if metrics && hasOtherOptions {
				return exit.Errorf(exit.Usage, "--metrics cannot be combined with a name, --watch or -o json")
			}
			if watch {
				return view.watch(command.Context(), a)
			}
			if metrics {
				return a.With(func(s *client.Session) error { return printMetrics(a, s) })
			}
			return a.With(func(s *client.Session) error { return view.show(a, s) })
		},
	}

	view.format.Register(command, api.Status{}, []workloadWithAlarms{})
	command.Flags().BoolVarP(&view.verbose, "verbose", "v", false, "add the details of this host's daemons")
	command.Flags().BoolVar(&metrics, "metrics", false, "print metrics in Prometheus text format")
	command.Flags().BoolVarP(&watch, "watch", "w", false, "refresh every two seconds")
	return command
}

// statusView is the part of the status that the operator has asked for, and its format.
type statusView struct {
	names   []string // of workloads or projects; empty for the whole cluster
	format  client.OutputFormat
	verbose bool
}

// read returns the status, with only the selected workloads and the alarms that concern them.
func (v statusView) read(s *client.Session) (*api.Status, error) {
	if len(v.names) == 0 {
		read := s.Status
		if v.format == client.FormatJSON {
			read = s.StatusWithMetrics
		}

		status, err := read()
		if err == nil {
			volumes.ExplainSplit(status, s.StatusOfPeer)
			live.RaiseStale(s, status)
			hostsetup.RaiseOutdated(s, status)
		}
		return status, err
	}

	status, err := workloads.StatusOf(s, v.names)
	if err != nil {
		return nil, err
	}

	volumes.ExplainSplit(status, s.StatusOfPeer)
	live.RaiseStale(s, status)

	// Whatever an isolated cell shows may be stale.
	all := status.Alarms
	isSelected := func(alarm api.Alarm) bool {
		concerns := func(w api.WorkloadStatus) bool { return alarm.Concerns(w.Key) }
		return slices.ContainsFunc(status.Workloads, concerns) || alarm.Code == api.AlarmCellIsolated
	}
	status.Alarms = slices.DeleteFunc(slices.Clone(all), func(alarm api.Alarm) bool { return !isSelected(alarm) })
	status.NeedsHuman = countAlarms(status, api.Critical) > 0

	// Their causes are shown too, but do not change the exit status.
	for _, cause := range all {
		follows := func(alarm api.Alarm) bool { return alarm.Consequence && alarm.Group == cause.Group }
		if !cause.Consequence && !isSelected(cause) && slices.ContainsFunc(status.Alarms, follows) {
			status.Raise(cause)
		}
	}

	for _, w := range status.Workloads {
		_, isBad := deploy.Tolerance[w.State]
		status.NeedsHuman = status.NeedsHuman || isBad
	}

	return status, nil
}

func (v statusView) show(a *client.App, s *client.Session) error {
	status, err := v.read(s)
	if err != nil {
		return err
	}

	if v.format == client.FormatJSON {
		err = a.PrintJSON(v.document(status))
	} else {
		err = v.print(a.Output, s, status)
	}

	if err == nil && status.NeedsHuman {
		return exit.Silent(exit.NeedsOperator)
	}
	return err
}

// workloadWithAlarms is one element of `colloid status NAME -o json`.
type workloadWithAlarms struct {
	api.WorkloadStatus
	Alarms []api.Alarm `json:"alarms,omitempty"`
}

// document returns the JSON output: the whole status, or the list of the selected workloads with their alarms.
func (v statusView) document(status *api.Status) any {
	if len(v.names) == 0 {
		return status
	}

	entries := []workloadWithAlarms{}
	for _, w := range status.Workloads {
		alarms := slices.DeleteFunc(slices.Clone(status.Alarms), func(alarm api.Alarm) bool { return !alarm.Concerns(w.Key) })
		entries = append(entries, workloadWithAlarms{w, alarms})
	}
	return entries
}

func (v statusView) print(w io.Writer, s *client.Session, status *api.Status) error {
	if s.App.IsRemote() {
		nameReporter(status)
	}

	list := projects.List(status)
	if len(v.names) > 0 {
		list = slices.DeleteFunc(list, func(p projects.Project) bool { return p.Name != v.names[0] })
	}
	if err := printProjects(w, status, list); err != nil {
		return err
	}

	moving := hostsetup.Moving(s)
	if len(v.names) == 0 || len(status.Alarms) > 0 {
		fmt.Fprintln(w, verdict(status, moving))
		client.PrintAlarms(w, status)
		fmt.Fprintln(w)
	}

	if PrintTied(w, status) {
		fmt.Fprintln(w)
	}

	switch {
	case len(v.names) == 0:
		if redundancy := projects.RedundancyOf(status); len(redundancy) > 0 {
			printAdvisedRedundancy(w, s.App, redundancy)
			fmt.Fprintln(w)
		}
		printUpdates(w, status)
		adviseOnNotifications(w, s.App, status)
		printSelf(w, status.Cell, v.verbose)
		return printCluster(w, s, status, len(moving) > 0)
	case len(list) == 1:
		return printProject(w, s, status, list[0])
	case len(status.Workloads) == 1:
		return workloads.PrintDetails(w, s, status, &status.Workloads[0])
	}
	return printWorkloads(w, status)
}

// nameReporter words the answering cell's alarms about itself like those of other cells, for an operator who does not
// know which host has answered.
func nameReporter(status *api.Status) {
	for i, alarm := range status.Alarms {
		if alarm.Cell == status.Cell.ID && !strings.Contains(alarm.Text, alarm.Cell) {
			status.Alarms[i].Text = alarm.Cell + " reports: " + alarm.Text
		}
	}
}

// verdict sums up a status in one line. It is OK only if every workload can do its work now. moving has the projects that
// are on their way from Docker.
func verdict(status *api.Status, moving []string) string {
	critical, warnings := countAlarms(status, api.Critical), countAlarms(status, api.Warning)
	pending := 0
	for _, w := range status.Workloads {
		state, _ := w.ShownState()
		if !slices.Contains([]api.WorkloadState{api.WorkloadOK, api.WorkloadScheduled, api.WorkloadEnded}, state) {
			pending++
		}
	}

	switch {
	case critical > 0:
		return "CRITICAL: " + output.Counted(critical, "critical alarm") + ", " + output.Counted(warnings, "warning")
	case warnings > 0:
		return "WARNING: " + output.Counted(warnings, "warning")
	case status.Cell.State == api.PhaseBooting:
		return "PENDING: this host is catching up with its cluster"
	case len(moving) > 0:
		return "PENDING: moving " + strings.Join(moving, ", ") + " from Docker"
	case pending > 0:
		return "PENDING: " + output.Counted(pending, "workload") + " not ready yet"
	case hasUnprotectedData(status):
		return "UNPROTECTED: all services work, but some data has neither a second copy nor a backup"
	}
	return "OK: nothing needs attention"
}

func countAlarms(status *api.Status, severity api.Severity) (count int) {
	for _, alarm := range client.GroupAlarms(status.Alarms) {
		if alarm.Severity == severity {
			count++
		}
	}
	return count
}

// watch prints the status until ctx is done, reconnecting if the daemon restarts.
func (v statusView) watch(ctx context.Context, a *client.App) error {
	ctx, stop := a.Out.While(ctx)
	defer stop()

	a.Watches.Store(true)
	screen := output.IsTerminal(a.Output)
	_ = client.Poll(ctx, watchInterval, func() (bool, error) {
		var picture strings.Builder
		err := a.With(func(s *client.Session) error {
			status, err := v.read(s)
			if err != nil {
				return err
			}
			if v.format == client.FormatJSON {
				return json.NewEncoder(&picture).Encode(v.document(status))
			}
			return v.print(&output.Writer{To: &picture, Columns: output.WidthOf(a.Output)}, s, status)
		})
		if err != nil {
			exit.Report(a.Errors, err)
		} else {
			if screen && v.format != client.FormatJSON {
				fmt.Fprint(a.Output, "\x1b[H\x1b[2J") // clear the screen
			}
			fmt.Fprint(a.Output, picture.String())
		}

		return false, nil
	})
	return nil // an interrupt is the normal end
}

// printCluster prints the cells, workloads and conflicts.
func printCluster(w io.Writer, s *client.Session, status *api.Status, isMoving bool) error {
	alive, members := 0, 0
	for _, c := range status.Cells {
		if c.State != api.MemberGone {
			members++
		}
		if c.State == api.MemberAlive && !c.Unreached {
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
			state += describeDrain(c)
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
	if isMoving && len(status.Workloads) == 0 {
		fmt.Fprintln(w, "none until the move has sent its images")
	} else if err := printWorkloads(w, status); err != nil {
		return err
	}

	for _, c := range status.Conflicts {
		printConflict(w, c, s.Authors(status, c.Key, c.Values))
	}

	return nil
}

func printSelf(w io.Writer, c api.CellSelf, verbose bool) {
	output.PrintWrapped(w, "cell ", fmt.Sprintf("%s  %s  cluster %s  join %s  up %s", c.ID, output.Printable(string(c.State)), output.Printable(c.Cluster),
		output.Printable(c.Join), output.Duration(c.UptimeSeconds)))
	if !c.Authoritative {
		fmt.Fprintln(w, "  syncing: this host does not stop instances or accept configuration yet")
	}
	if !verbose {
		return
	}

	output.PrintWrapped(w, "  ", fmt.Sprintf("at %s, meshd %s, %s, %s, state in %s", output.Printable(c.Address), output.Printable(c.Version),
		output.Printable(c.Driver), output.Counted(int(c.Keys), "key"), output.Printable(c.StateDirectory)))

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
		fmt.Fprintln(w, "none yet: colloid up -d")
		return nil
	}

	t := output.NewTable(w, "NAME", "RUNTIME", "READY", "STATE", "HOSTS").Optional("RUNTIME")
	for _, l := range status.Workloads {
		var hosts, unusual []string
		for _, r := range workloads.InstanceRows(status, l) {
			if r.State != api.InstanceUnreachable || r.Placed {
				hosts = append(hosts, r.Host)
			}
			if text := describeInstance(r.InstanceInfo); text != "" {
				unusual = append(unusual, fmt.Sprintf("%s on %s (%s)", r.Name, r.Host, text))
			}
		}

		slices.Sort(hosts)
		t.Row(client.NameOf(l.Key), l.Runtime, client.Readiness(&l), client.WorkloadStateOf(&l),
			output.OrDash(strings.Join(abridged(slices.Compact(hosts)), ", ")))
		_, reason := l.ShownState()
		for _, note := range slices.Concat([]string{client.WithHostNames(status, reason)}, abridged(unusual), l.Notes) {
			t.Note(note)
		}
		if l.HeldRequests > 0 {
			t.Note(output.Counted(l.HeldRequests, "request") + " waiting for an instance")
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
	case i.State != api.InstanceReady:
		notes = append(notes, string(i.State))
	}

	if !i.Placed && i.State != api.InstanceUnreachable {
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

func printConflict(w io.Writer, c api.ConflictInfo, authors []string) {
	fmt.Fprintf(w, "\nCONFLICT on %s: %d values were written at the same time\n", output.Printable(c.Key), len(c.Values))
	texts := client.DescribeValues(c.Key, c.Values)
	for i, author := range authors {
		fmt.Fprintf(w, "  %d  %s  by %s\n", i+1, texts[i], author)
	}

	if cell, drain := drainedCell(c.Key); drain {
		fmt.Fprintf(w, "  the host accepts no new workloads until this is resolved; decide with `%s` or `%s`\n",
			cmdline.Format("colloid cells drain %s", cell), cmdline.Format("colloid cells uncordon %s", cell))
		return
	}

	fmt.Fprintf(w, "  updates wait until you choose a value with\n    %s\n    %s\n",
		cmdline.Format("colloid resolve %s --seen %s --take N", c.Key, c.Digest),
		cmdline.Format("colloid resolve %s --seen %s --from-file FILE", c.Key, c.Digest))
}
