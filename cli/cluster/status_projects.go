package cluster

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/cli/volumes"
	"colloid.net/cli/workloads"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/projects"
	"colloid.net/ipc/api"
)

// outagesShown is the number of outages in `colloid status PROJECT`.
const outagesShown = 5

// printProjects prints one line for each project, or nothing if there is none.
func printProjects(w io.Writer, status *api.Status, list []projects.Project) error {
	if len(list) == 0 {
		return nil
	}

	t := output.NewTable(w, "PROJECT", "URL", "STATE", "HOST", "RELEASE", "BACKUP").Optional("RELEASE")
	for _, p := range list {
		state := string(p.State)
		if p.Service != "" {
			state += " (" + p.Service + ")"
		}

		var hosts []string
		for _, cell := range p.Cells {
			hosts = append(hosts, client.CellName(status, cell))
		}
		slices.Sort(hosts)

		release, backup := "-", "-"
		if p.Release > 0 {
			release = fmt.Sprint(p.Release)
		}
		if len(p.Volumes) > 0 {
			backup = backupAge(p.Backup)
		}

		t.Row(p.Name, firstOf(workloads.Addresses(status, p.Workloads), 1), state, firstOf(hosts, 3), release, backup)
	}

	err := t.Flush()
	fmt.Fprintln(w)
	return err
}

// firstOf lists up to n items, and counts the rest.
func firstOf(items []string, n int) string {
	if len(items) > n {
		return fmt.Sprintf("%s +%d", strings.Join(items[:n], ", "), len(items)-n)
	}
	return output.OrDash(strings.Join(items, ", "))
}

func backupAge(last time.Time) string {
	if last.IsZero() {
		return "none"
	}
	return wholeSeconds(time.Since(last)) + " ago"
}

// wholeSeconds shows at least a second, also if the clocks of two machines differ.
func wholeSeconds(d time.Duration) string {
	return output.Duration(max(1, int64(d.Round(time.Second).Seconds())))
}

// printProject prints a project's services, volumes and outages. status must have only its workloads.
func printProject(w io.Writer, s *client.Session, status *api.Status, p projects.Project) error {
	if addresses := workloads.Addresses(status, p.Workloads); len(addresses) > 1 {
		output.PrintWrapped(w, "URLS  ", strings.Join(addresses, ", "))
		fmt.Fprintln(w)
	}

	fmt.Fprintln(w, "SERVICES")
	if err := printWorkloads(w, status); err != nil {
		return err
	}
	if err := printProjectVolumes(w, s.App, status, p.Volumes); err != nil {
		return err
	}

	events, err := workloads.Events(s, 0)
	if err != nil {
		return err
	}

	return printOutages(w, status, p.Name, events)
}

func printProjectVolumes(w io.Writer, a *client.App, status *api.Status, list []api.VolumeStatus) error {
	if len(list) == 0 {
		return nil
	}

	fmt.Fprintln(w, "\nVOLUMES")
	t := output.NewTable(w, "NAME", "STATE", "HOST", "SIZE", "REPLICATION", "BACKUP").Optional("SIZE")
	for _, v := range list {
		replication := "snapshots"
		switch {
		case len(v.Replicas) < 2:
			replication = "none"
		case v.Replication == "sync":
			replication = "synchronous"
		}

		host := output.OrDash(client.CellName(status, v.Owner))
		t.Row(v.Name, string(v.State), host, volumes.Size(v.Bytes), replication, backupAge(v.LastBackup))
	}
	if err := t.Flush(); err != nil {
		return err
	}

	own := *status
	own.Volumes = list
	if redundancy := projects.RedundancyOf(&own); len(redundancy) > 0 {
		fmt.Fprintln(w)
		printAdvisedRedundancy(w, a, redundancy)
	}
	return nil
}

// printOutages prints the latest outages, newest first. Only routes have outages, so a project without any gets no section.
func printOutages(w io.Writer, status *api.Status, project string, events []api.Event) error {
	outages := projects.Outages(events, project)
	slices.Reverse(outages)

	hasRoute := status.Ingress != nil && slices.ContainsFunc(status.Ingress.Routes, func(r api.Route) bool { return r.Project == project })
	if !hasRoute && len(outages) == 0 {
		return nil
	}

	witness := output.Printable(client.CellName(status, status.Cell.ID))
	fmt.Fprintf(w, "\nOUTAGES  %d in the last 30 days, as seen by %s\n", len(outages), witness)
	if err := printOutageTable(w, status, outages[:min(len(outages), outagesShown)]); err != nil {
		return err
	}
	if len(outages) > outagesShown {
		output.PrintWrapped(w, "  ", "`"+cmdline.Format("colloid events %s", project)+"` shows the earlier outages")
	}

	var unwatched time.Duration
	var until time.Time
	for _, e := range events {
		if e.Unwatched != nil {
			unwatched += e.Unwatched.Duration()
			until = e.Unwatched.To
		}
	}

	if unwatched > 0 {
		output.PrintWrapped(w, "  ", fmt.Sprintf("%s may have missed outages: it was not watching for %s in all, most recently until %s",
			witness, wholeSeconds(unwatched), until.Local().Format(time.Stamp)))
	}

	return nil
}

func printOutageTable(w io.Writer, status *api.Status, outages []api.Outage) error {
	if len(outages) == 0 {
		return nil
	}

	t := output.NewTable(w, "START", "DURATION", "ROUTE", "CAUSE")
	for _, o := range outages {
		duration := "ongoing"
		if !o.End.IsZero() {
			duration = wholeSeconds(o.End.Sub(o.Start))
		}
		t.Row(o.Start.Local().Format(time.Stamp), duration, o.Route, client.WithHostNames(status, o.Cause))
	}

	return t.Flush()
}
