package workloads

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// instanceRow is one element of `colloid ps -o json`.
type instanceRow struct {
	Name     string `json:"name"` // accepted by logs, exec and cp
	Workload string `json:"workload"`
	Image    string `json:"image,omitempty"` // set only if Current
	Host     string `json:"host"`
	Current  bool   `json:"current"` // runs the version that the workload should run
	api.InstanceInfo

	project, service string
	isPaused         bool // see workload.Stop
	hasHealthCheck   bool
	unhealthyAfter   time.Duration // see api.WorkloadStatus; 0 for never
}

// isRunning reports whether the instance has a process.
func (r instanceRow) isRunning() bool {
	up := []api.InstanceState{api.InstanceReady, api.InstanceUnready, api.InstanceDraining, api.InstancePaused}
	return slices.Contains(up, r.State) || (r.State == api.InstanceStarting && !r.Started.IsZero())
}

// psFlags are the flags of `colloid ps`.
type psFlags struct {
	format                            client.OutputFormat
	cell, composeFormat               string
	states, filters                   []string
	all, allProjects, quiet, services bool
}

// PsCommand returns `colloid ps`.
func PsCommand(a *client.App) *cobra.Command {
	var f psFlags
	command := &cobra.Command{
		Use:   "ps [SERVICE|PROJECT...]",
		Short: "List containers",
		Long: `Lists the containers of the Compose project in the working directory, or else those of all projects. The table also
shows the containers that are about to start. STATUS, --status, --filter and --format are as in Docker Compose.

The commands logs, exec and cp accept the names in the table. A number always means the same
replica: db/1 has the volume db-1. A replica without an instance is listed as missing. A replica that is being
replaced has two rows, and its name refers to the first row. RESTARTS counts the exits of this instance. STOPS
counts how often Colloid has stopped the replica, as for an update or a move; the host's log has each reason.`,
		Example:           "  colloid ps\n  colloid ps shop --cell node2",
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: a.CompleteKeys,
		Annotations:       client.Properties{Immediate: true, KeepsDefinitions: true}.Annotations(),
		RunE: func(_ *cobra.Command, names []string) error {
			if err := f.parseComposeFlags(); err != nil {
				return err
			}
			return a.With(func(s *client.Session) error { return f.list(s, names) })
		},
	}

	f.format.Register(command, []instanceRow{})
	set := command.Flags()
	set.StringVar(&f.cell, "cell", "", "list only the instances on this host (host name or ID)")
	set.BoolVarP(&f.all, "all", "a", false, "also list the containers that have exited or were stopped")
	set.StringArrayVar(&f.states, "status", nil, "list only the containers in this `STATE`: "+strings.Join(dockerStates, ", "))
	set.StringArrayVar(&f.filters, "filter", nil, "`status=STATE`, like --status")
	set.StringVar(&f.composeFormat, "format", "table", "table, json, or a template with Docker Compose's fields, such as '{{.Name}} {{.State}}'")
	command.MarkFlagsMutuallyExclusive("format", "output")
	set.BoolVarP(&f.allProjects, "all-projects", "A", false, "ignore the Compose file in the working directory")
	set.BoolVarP(&f.quiet, "quiet", "q", false, "print only the names of the running containers")
	set.BoolVar(&f.services, "services", false, "print only the names of the running services")
	command.MarkFlagsMutuallyExclusive("quiet", "services", "output")
	return a.InProject(command)
}

func (f psFlags) list(s *client.Session, names []string) error {
	a := s.App
	status, err := f.selected(s, names)
	if err != nil {
		return err
	}

	specs, err := f.specs(s, status)
	if err != nil {
		return err
	}

	rows, err := f.rows(a, status, specs)
	if a.Dialect == client.DialectCompose {
		rows = withDockerNames(a, rows, specs)
	}

	switch {
	case err != nil:
		return err
	case f.format == client.FormatJSON:
		return a.PrintJSON(rows)
	case f.quiet || f.services:
		f.printNames(a, rows)
		return nil
	case f.composeFormat != "table":
		return printContainers(a, f.composeFormat, rows, specs)
	}

	err = printInstances(a.Output, rows)
	for _, w := range status.Workloads {
		if state, why := w.ShownState(); state == api.WorkloadRouteFailed {
			a.Talk("%s has a route that does not work: %s", client.NameOf(w.Key), why)
		}
		if len(w.Instances) == 0 && w.Replicas > 0 && !hasFixedReplicas(&w) && f.cell == "" {
			a.Talk("%s has no instances: %s", client.NameOf(w.Key), client.WithHostNames(status, string(w.State)+reason(w.Reason)))
		}
	}
	return err
}

// selected returns the status with only the workloads to list.
func (f psFlags) selected(s *client.Session, names []string) (*api.Status, error) {
	if len(names) > 0 {
		deployed, err := deployedOnly(s, names)
		if len(deployed) == 0 {
			return new(api.Status), err
		}
		return StatusOf(s, deployed)
	}

	status, err := s.Status()
	if err != nil || f.allProjects {
		return status, err
	}

	project, err := s.App.LocalProject()
	isOther := func(w api.WorkloadStatus) bool { return project.Name != "" && w.Project != project.Name }
	status.Workloads = slices.DeleteFunc(status.Workloads, isOther)
	return status, err
}

// specs returns the workloads' specs by key. A plain `colloid ps` reads none, because it must work while hosts disagree on them.
func (f psFlags) specs(s *client.Session, status *api.Status) (map[string]*workload.Spec, error) {
	hasStopped := slices.ContainsFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Stopped })
	showsStopped := hasStopped && (f.all || len(f.states) > 0)
	if !showsStopped && f.composeFormat == "table" && s.App.Dialect == client.DialectColloid {
		return nil, nil
	}

	registers, err := s.ReadAll()
	if err != nil {
		return nil, err
	}
	return registers.Specs(), nil
}

func (f psFlags) rows(a *client.App, status *api.Status, specs map[string]*workload.Spec) ([]instanceRow, error) {
	rows := replicaRows(status, status.Workloads...)
	for _, w := range status.Workloads {
		isDown := specs[w.Key] != nil && specs[w.Key].Down // it has no container
		if w.Stopped && len(w.Instances) == 0 && !isDown {
			r := client.Replica{Key: w.Key, Info: api.InstanceInfo{State: stateStopped}}
			isPaused := specs[w.Key] != nil && specs[w.Key].Paused
			rows = append(rows, instanceRow{Name: r.Name(), Workload: w.Key, Image: w.Image, Current: true, InstanceInfo: r.Info, isPaused: isPaused})
		}
	}

	rows = slices.DeleteFunc(withServices(a, status, rows), f.hides)
	if f.cell == "" {
		return rows, nil
	}

	only, err := client.FindCell(status.Cells, f.cell)
	return slices.DeleteFunc(rows, func(r instanceRow) bool { return r.Cell != only.ID }), err
}

func (f psFlags) hides(r instanceRow) bool {
	state := r.dockerState()
	switch {
	case len(f.states) > 0:
		return !slices.Contains(f.states, state)
	case f.all:
		return false
	case f.quiet || f.services || cmp.Or(f.composeFormat, "table") != "table": // a script takes any line for a container that is up
		return state != dockerRunning && state != dockerPaused && state != dockerRestarting
	case f.format == client.FormatJSON:
		return r.State == stateStopped
	}
	return state == dockerExited
}

func withServices(a *client.App, status *api.Status, rows []instanceRow) []instanceRow {
	workloads := map[string]*api.WorkloadStatus{}
	for i, w := range status.Workloads {
		workloads[w.Key] = &status.Workloads[i]
	}

	for i, r := range rows {
		rows[i].project = workloads[r.Workload].Project
		rows[i].service = serviceName(a, workloads[r.Workload])
	}
	return rows
}

func (f psFlags) printNames(a *client.App, rows []instanceRow) {
	var names []string
	for _, r := range rows {
		if f.services {
			names = append(names, r.service)
		} else {
			names = append(names, r.Name)
		}
	}

	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		a.Data("%s", name)
	}
}

// serviceName returns the name of a workload within its project. Only the file knows the original spelling.
func serviceName(a *client.App, w *api.WorkloadStatus) string {
	name := client.NameOf(w.Key)
	short := strings.TrimPrefix(name, w.Project+"-")
	if project, _ := a.LocalProject(); project.File != nil {
		return cmp.Or(project.File.ServiceOf(name), short)
	}
	return short
}

// StatusOf returns the status with only the named workloads and projects, or with all if names is empty.
func StatusOf(s *client.Session, names []string) (*api.Status, error) {
	status, err := s.Status()
	if err != nil || len(names) == 0 {
		return status, err
	}

	selected := map[string]bool{}
	for _, name := range names {
		name = s.Qualify(name)
		found := false
		for _, w := range status.Workloads {
			if name == w.Key || name == client.NameOf(w.Key) || name == w.Project {
				selected[w.Key], found = true, true
			}
		}

		if !found {
			return nil, s.UnknownWorkload(name)
		}
	}

	status.Workloads = slices.DeleteFunc(status.Workloads, func(w api.WorkloadStatus) bool { return !selected[w.Key] })
	return status, nil
}

// InstanceRows returns one row for each instance of the given workloads.
func InstanceRows(status *api.Status, workloads ...api.WorkloadStatus) []instanceRow {
	rows := []instanceRow{}
	for _, w := range workloads {
		for _, r := range client.Replicas(status, w.Key) {
			i := r.Info
			row := instanceRow{Name: r.Name(), Workload: w.Key, Host: client.CellName(status, i.Cell), Current: i.Digest == w.Digest, InstanceInfo: i}
			row.hasHealthCheck = w.HasHealthCheck
			row.unhealthyAfter = time.Duration(w.UnhealthyAfterSeconds) * time.Second
			if row.Current {
				row.Image = w.Image
			}
			rows = append(rows, row)
		}
	}
	return rows
}

// The states in the row of a replica that has no instance.
const (
	stateMissing = "missing"
	stateStopped = "stopped"
)

// replicaRows is like InstanceRows, but adds a row for each replica that should have an instance and has none.
func replicaRows(status *api.Status, workloads ...api.WorkloadStatus) []instanceRow {
	all := []instanceRow{}
	for _, w := range workloads {
		rows := InstanceRows(status, w)
		reason := client.WithHostNames(status, w.Reason)
		for slot := range w.Replicas {
			exists := slices.ContainsFunc(w.Instances, func(i api.InstanceInfo) bool { return i.Slot == slot })
			if exists || !hasFixedReplicas(&w) {
				continue
			}

			r := client.Replica{Key: w.Key, Info: api.InstanceInfo{Slot: slot, State: stateMissing, Reason: reason}}
			rows = append(rows, instanceRow{Name: r.Name(), Workload: w.Key, InstanceInfo: r.Info})
			reason = "" // it is the workload's, so once is enough
		}

		slices.SortStableFunc(rows, func(a, b instanceRow) int { return a.Slot - b.Slot })
		all = append(all, rows...)
	}

	return all
}

// hasFixedReplicas reports whether every number below w.Replicas should have an instance now.
func hasFixedReplicas(w *api.WorkloadStatus) bool {
	return !w.EveryCell && w.State != api.WorkloadScheduled && w.State != api.WorkloadEnded
}

func printInstances(w io.Writer, rows []instanceRow) error {
	t := output.NewTable(w, "NAME", "HOST", "STATE", "RESTARTS", "STOPS", "SERVICE", "STATUS", "IMAGE", "VERSION", "PORTS").
		Optional("VERSION", "STOPS", "SERVICE")
	for _, r := range rows {
		state, version := string(r.State), output.ShortID(r.Digest)
		if r.ExitCode != nil && *r.ExitCode > 0 {
			state += fmt.Sprintf(" (%d)", *r.ExitCode)
		}
		if !r.Current && r.Digest != "" {
			version += " (old)"
		}

		t.Row(r.Name, output.OrDash(r.Host), state, fmt.Sprint(r.Restarts), fmt.Sprint(r.Stops), output.OrDash(r.service), r.dockerStatus(),
			output.OrDash(r.Image), output.OrDash(version), output.OrDash(publishedPorts(r.InstanceInfo)))
		if r.State != api.InstanceReady && r.State != api.InstanceEnded {
			t.Note(r.Reason)
		}
	}

	return t.Flush()
}

// publishedPorts returns, for example, "192.0.2.1:80,443 127.0.0.1:5432", or "" if the instance publishes nothing.
func publishedPorts(i api.InstanceInfo) string {
	var addresses []string
	ports := map[string][]string{}
	for n, port := range i.Ports {
		if port == 0 {
			continue
		}

		address := i.Address
		if n < len(i.BoundTo) && i.BoundTo[n] != "" {
			address = i.BoundTo[n]
		}
		if ports[address] == nil {
			addresses = append(addresses, address)
		}
		ports[address] = append(ports[address], fmt.Sprint(port))
	}

	for n, address := range addresses {
		list := strings.Join(ports[address], ",")
		if strings.Contains(address, ":") {
			address = "[" + address + "]"
		}
		addresses[n] = address + ":" + list
	}
	return strings.Join(addresses, " ")
}

// recentEvents is the number of events that `colloid status NAME` shows.
const recentEvents = 8

// PrintDetails prints the text of `colloid status NAME`.
func PrintDetails(out io.Writer, s *client.Session, status *api.Status, w *api.WorkloadStatus) error {
	field := func(name, value string) {
		if value != "" {
			output.PrintWrapped(out, fmt.Sprintf("%-10s", name), client.WithHostNames(status, value))
		}
	}

	field("workload", client.NameOf(w.Key))
	field("project", w.Project)
	field("state", client.WorkloadStateOf(w))
	_, reason := w.ShownState()
	field("reason", reason)
	field("ready", client.Readiness(w))
	field("image", w.Image)
	field("version", w.Digest)
	field("note", strings.Join(w.Notes, "; "))
	if status.ClusterNetwork != nil {
		for _, service := range status.ClusterNetwork.Services {
			if service.Name == client.NameOf(w.Key) {
				field("address", strings.Join(service.Addresses, ", "))
			}
		}
	}

	for _, v := range status.Volumes {
		group, _ := workload.SplitVolumeGroup(v.Name)
		isKeptForIt := w.Stopped && group == w.VolumeGroup
		if isKeptForIt || slices.Contains(v.Workloads, w.Key) {
			field("volume", fmt.Sprintf("%s on %s: %s, %s", v.Name, output.OrDash(v.Owner), v.State, output.Counted(len(v.Replicas), "replica")))
		}
	}

	fmt.Fprintln(out)
	if err := printInstances(out, withServices(s.App, status, replicaRows(status, *w))); err != nil {
		return err
	}

	events, err := Events(s, 0)
	events = slices.DeleteFunc(events, func(e api.Event) bool { return !isAbout(e, client.NameOf(w.Key)) })
	if len(events) > 0 {
		fmt.Fprintln(out, "\nEVENTS")
	}

	for _, e := range events[max(0, len(events)-recentEvents):] {
		printEvent(out, status, e)
	}

	return err
}

// Addresses returns where clients reach some workloads: the URLs of their routes, and then their published ports.
func Addresses(status *api.Status, list []api.WorkloadStatus) []string {
	var urls, ports []string
	for _, w := range list {
		urls = append(urls, deploy.URLsOf(status, &w)...)
		for _, i := range w.Instances {
			if i.State == api.InstanceReady {
				ports = append(ports, strings.Fields(publishedPorts(i))...)
			}
		}
	}

	// The shortest URL is usually the front page.
	slices.SortStableFunc(urls, func(a, b string) int { return len(a) - len(b) })
	return append(urls, ports...)
}
