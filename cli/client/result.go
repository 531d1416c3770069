package client

import (
	"context"
	"errors"
	"io"
	"slices"

	"colloid.net/cli/exit"
)

// Result is the output of a command that changes or verifies something. A command that fails prints it too, with the
// changes that it had made until then.
type Result struct {
	ExitStatus int    `json:"exit_status"`     // of the command; 0 is success
	Error      string `json:"error,omitempty"` // for operators; standard error may have more
	// Objects are in the order in which the command has acted on them. The list is empty after a dry run, and may be so if
	// there was nothing to change.
	Objects []Object `json:"objects"`
	// Releases has the release that each project of an apply, a rollback or a restore is now at.
	Releases []ProjectRelease `json:"releases,omitempty"`
	// Routes has the URLs of the workloads in those releases.
	Routes []RouteURL `json:"routes,omitempty"`
}

// Object is something that a command has acted on.
type Object struct {
	// Kind is workload, project, volume, snapshot, backup, image, registry, cell, host, daemon, token, operator, context, file
	// or setting.
	Kind ObjectKind `json:"kind"`
	// Name is the ID of a snapshot, backup, cell or token, the SSH destination of a host, the path of a file, or else the name.
	Name string `json:"name"`
	// Result is the last thing that has happened to it, such as created, updated, unchanged, conflict or deleted.
	Result string `json:"result"`
}

// ObjectKind is the type of an Object.
type ObjectKind string

// Values of ObjectKind.
const (
	KindWorkload ObjectKind = "workload"
	KindProject  ObjectKind = "project"
	KindVolume   ObjectKind = "volume"
	KindSnapshot ObjectKind = "snapshot"
	KindBackup   ObjectKind = "backup"
	KindImage    ObjectKind = "image"
	KindCell     ObjectKind = "cell"
	KindHost     ObjectKind = "host"
	KindToken    ObjectKind = "token"
	KindContext  ObjectKind = "context"
	KindRegistry ObjectKind = "registry"
	KindDaemon   ObjectKind = "daemon"
	KindOperator ObjectKind = "operator"
	KindFile     ObjectKind = "file"
	KindSetting  ObjectKind = "setting" // something of which the cluster or the cell has one, such as the join window
)

// ProjectRelease names a release, as `colloid rollback` accepts it.
type ProjectRelease struct {
	Project string `json:"project"`
	Number  uint32 `json:"number"`
	ID      string `json:"id"`
	IsNew   bool   `json:"new"` // false if the command has changed nothing, so that the release was current already
}

// RouteURL is an address at which the edges offer a workload.
type RouteURL struct {
	Workload string `json:"workload"` // name
	URL      string `json:"url"`
	// IsServing is set if --wait has seen the route work at every edge. Without it, the URL may not work yet.
	IsServing bool `json:"serving"`
}

// Add records an object's result. That replaces an earlier record of it, such as the stop before a deletion.
func (r *Result) Add(kind ObjectKind, name, result string) {
	r.Objects = slices.DeleteFunc(r.Objects, func(o Object) bool { return o.Kind == kind && o.Name == name })
	r.Objects = append(r.Objects, Object{kind, name, result})
}

// WantResult makes a.Result the only output of the command. Its text goes to standard error instead.
func (a *App) WantResult() {
	a.wantsResult = true
	a.Output = a.Errors
}

// printResult prints a.Result, if the command has asked for that. err is the command's error.
func (a *App) printResult(ctx context.Context, err error) {
	if !a.wantsResult {
		return
	}

	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		err = errInterrupted
	}

	result := a.Result
	result.Objects = append([]Object{}, result.Objects...) // not null
	result.ExitStatus = exit.Report(io.Discard, err)
	if err != nil {
		result.Error = err.Error()
	}

	_ = writeJSON(a.Out, result) // the writer records its error
}
