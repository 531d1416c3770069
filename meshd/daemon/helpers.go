package daemon

import (
	"log/slog"
	"slices"

	"colloid.net/meshd/controller"
	"colloid.net/meshd/helperlink"
)

// bindHelpers gives each helper's link its client. It runs once, after the cell is built.
func (d *Daemon) bindHelpers() {
}

// link returns the link to the named helper. Call it only while the daemon is being opened.
func (d *Daemon) link(name string) *helperlink.Link {
	if d.links[name] == nil {
		d.links[name] = helperlink.New(name, loop{d}, slog.Default())
	}
	return d.links[name]
}

// loop is the reactor's goroutine as other packages see it.
type loop struct{ d *Daemon }

func (l loop) Post(f func())                           { l.d.inbox.post(f) }
func (l loop) Do(f func())                             { l.d.cell.Do(l.d.reactor.Now(), f) }
func (l loop) WatchEventfd(fd int, ready func()) error { return l.d.reactor.WatchEventfd(fd, ready) }
func (l loop) Unwatch(fd int)                          { l.d.reactor.Unwatch(fd) }

func (l loop) SetHelper(name string, state controller.HelperState) {
	state.Expected = slices.Contains(l.d.options.Helpers, name)
	l.d.cell.SetHelper(name, state)
}
