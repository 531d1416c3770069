package logs

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"regexp"
	"slices"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

// retainedStreamsMax is how many logs of removed instances are read at a time. A connection has few streams.
const retainedStreamsMax = 12

// ShowLastLines prints the last output of one version of a workload on standard error, whether or not its instances still
// exist. It is best effort.
func ShowLastLines(ctx context.Context, a *client.App, key, version string, lines int) {
	standardOutput, standardError := a.Output, a.Errors
	var shown bytes.Buffer
	a.Output, a.Errors = io.MultiWriter(a.Errors, &shown), io.Discard
	defer func() { a.Output, a.Errors = standardOutput, standardError }()

	_ = Show(ctx, a, &Follower{Reference: client.Reference{Workload: key, Index: -1}, Tail: lines, History: true, version: version})

	if refusedMknod.Match(shown.Bytes()) {
		fmt.Fprintln(standardError, "Unlike under Docker, a container cannot create device nodes. List the device under `devices`.")
	}
}

// refusedMknod matches a program's complaint about mknod(2). The kernel tells only the program, so its log is the only sign.
var refusedMknod = regexp.MustCompile(`(?i)mknod.*not permitted`)

// warnOfUnaskedCells names the cells that are down or gone, since any of them may have the log of a removed instance.
func (f *Follower) warnOfUnaskedCells(status *api.Status) {
	asksAllCells := (f.History || f.Previous) && f.Reference.Cell == ""
	if !asksAllCells {
		return
	}

	if slices.ContainsFunc(status.Cells, func(c api.CellInfo) bool { return c.State == api.MemberGone }) {
		f.app.Talk("warning: a host has been removed or replaced, and any logs that it had from this period are missing")
	}

	for _, cell := range status.Cells {
		if cell.State != api.MemberAlive && cell.State != api.MemberGone {
			f.failed = true
			f.app.Talk("colloid: %s is %s, so its logs are missing", client.CellName(status, cell.ID), cell.State)
		}
	}
}

// keysWithHistory returns the workloads whose removed instances are included. A stopped service has no others.
func (f *Follower) keysWithHistory(status *api.Status) []string {
	return slices.DeleteFunc(slices.Clone(f.keys), func(key string) bool {
		w := client.FindWorkload(status, key)
		isStopped := w != nil && w.Stopped && len(w.Instances) == 0
		return !f.History && (!isStopped || f.Previous)
	})
}

// addRetained queues a request to each cell for the logs of each workload's removed instances.
func (f *Follower) addRetained(status *api.Status) {
	project, _ := f.app.LocalProject() // selecting the workloads has reported the error
	for _, key := range f.keysWithHistory(status) {
		isService := project.File != nil && project.File.Defines(client.NameOf(key))
		if isService && f.History && f.version == "" {
			f.composeKeys = append(f.composeKeys, key)
		}

		cells, _ := f.Reference.FindPrevious(status, key) // find has reported an unknown cell
		for _, r := range cells {
			f.queued = append(f.queued, &source{replica: r, host: client.HostOf(status, r.Info.Cell), retained: true})
		}
	}
}

// openRetained opens as many of the queued logs as the limit allows.
func (f *Follower) openRetained() {
	for len(f.queued) > 0 && f.streams != nil {
		open := 0
		for _, s := range f.sources {
			if s.retained && s.open {
				open++
			}
		}
		if open >= retainedStreamsMax {
			return
		}

		s := f.queued[0]
		f.queued = f.queued[1:]
		f.sources[s.replica.Instance()] = s
		f.open(s)
	}
}
