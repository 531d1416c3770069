// Package syncvolume is volumed's driver for synchronous volumes.
//
// blockd keeps their data and their snapshots, and mountd mounts them. The driver reaches both through package holder. It
// schedules the snapshots, serves files and blocks, and leads restores, imports and repairs through their steps. Its own directory
// for a volume, called the history, has only the volume's events and a backup that is being restored.
package syncvolume

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/helper"
	"colloid.net/internal/workload"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/volume"
)

// Driver implements volume.Driver for synchronous volumes.
type Driver struct {
	host *volume.Host

	// The rest is guarded by Process.Do.
	groups   map[string]*group
	openings volume.Openings[*volumepb.History]
}

// New returns a driver, and finishes the deletions that a restart has interrupted. A volume is opened when meshd names it.
func New(host *volume.Host) *Driver {
	d := &Driver{host: host, groups: map[string]*group{}, openings: volume.Openings[*volumepb.History]{}}

	trash, _ := filepath.Glob(d.historyDirectory("*" + volume.DeletedSuffix)) // fails only for a bad pattern
	for _, path := range trash {
		host.EmptyTrash(path)
	}
	return d
}

func (d *Driver) historyDirectory(name string) string {
	return filepath.Join(d.host.Process.Directory, "history", name)
}

func (d *Driver) group(name string) (g *group) {
	d.openings.Await(d.host, name)
	d.host.Process.Do(func() { g = d.groups[name] })
	return g
}

// Handle implements volume.Driver.
func (d *Driver) Handle(s *helper.Session, command *volumepb.Command) error {
	want := command.GetHistory()
	if !workload.ValidVolumeGroup(want.GetGroup()) {
		return errors.New("invalid command")
	}

	d.desireHistory(s, want)
	return nil
}

// desireHistory handles a valid command of meshd.
func (d *Driver) desireHistory(s *helper.Session, want *volumepb.History) {
	if o := d.openings[want.Group]; o != nil {
		o.Command = want
		return
	}

	directory := d.historyDirectory(fmt.Sprintf("%s.%016x", want.Group, want.Volume))
	_, err := os.Stat(directory)
	exists := err == nil && !d.host.Process.Cleanups.IsPending(directory)
	g := d.groups[want.Group]

	isOpen := g != nil && g.directory == directory
	switch {
	case !exists && want.Role >= volumepb.Role_ROLE_RETIRE:
		return
	case want.Role >= volumepb.Role_ROLE_RETIRE:
		err := d.host.MayDelete()
		s.Audit("delete the events of volume "+want.Group, err)
		if err != nil {
			return
		}

		if isOpen {
			d.deleteHistory(g)
		} else {
			d.host.Process.Cleanups.Go(directory, func() error { return d.host.Discard(directory) })
		}

		return
	case !isOpen:
		d.openHistory(s, want, directory, exists)
		return
	}

	g.desire(want)
}

// openHistory opens or creates the directory of a volume in the background, and then applies the command.
func (d *Driver) openHistory(s *helper.Session, want *volumepb.History, directory string, exists bool) {
	refuse := func(err error) {
		s.Audit("keep the events of volume "+want.Group, err)
		status := &volumepb.HistoryStatus{Group: want.Group, Problem: volume.Describe(err)}
		d.host.Session.Send(&volumepb.Event{Body: &volumepb.Event_History{History: status}}) // meshd then repeats its command
	}

	siblings, _ := os.ReadDir(filepath.Dir(directory)) // absent before the first history
	if limit := d.host.Policy().Groups; !exists && len(siblings)+len(d.openings) >= limit {
		refuse(fmt.Errorf("the host policy allows %d volumes", limit))
		return
	}

	var r *filereplica.Replica
	d.openings.Begin(d.host, want.Group, want, func() (err error) {
		select {
		case <-d.host.Process.Cleanups.Done(directory):
		case <-d.host.Context.Done():
			return d.host.Context.Err()
		}

		r, err = filereplica.Open(directory)
		if err != nil {
			return err
		}
		return errors.Join(disk.Sync(directory), disk.Sync(filepath.Dir(directory)), disk.Sync(d.host.Process.Directory))
	}, func(newest *volumepb.History, err error) {
		if err != nil {
			refuse(err)
			return
		}

		g := d.addHistory(want.Group, directory, r, exists)
		g.desire(want)
		if newest != want {
			d.desireHistory(s, newest)
		}
		d.host.Go(g.run)
	})
}

func (d *Driver) addHistory(name, directory string, r *filereplica.Replica, exists bool) *group {
	if previous := d.groups[name]; previous != nil {
		previous.cancel() // another volume had this name
	}

	// No report is equal to this one, so the first clears any problem that meshd has from a failed attempt.
	g := &group{driver: d, host: d.host, name: name, directory: directory, replica: r, wake: make(chan struct{}, 1),
		turn: make(chan struct{}, 1)}
	if !exists {
		g.created = time.Now()
	}

	g.ctx, g.cancel = context.WithCancel(d.host.Context)
	d.groups[name] = g
	d.host.Go(r.Tidy)
	return g
}

// deleteHistory closes a volume, and deletes its directory once its present work has stopped. The caller is in Process.Do.
func (d *Driver) deleteHistory(g *group) {
	g.cancel()
	if d.groups[g.name] == g {
		delete(d.groups, g.name)
	}

	d.host.Process.Cleanups.Go(g.directory, func() error {
		g.turn <- struct{}{}
		defer func() { <-g.turn }()
		return d.host.Discard(g.directory)
	})
}

// Connected implements volume.Driver.
func (d *Driver) Connected() {
	for _, g := range d.groups {
		g.reported = nil
	}
}

// Report implements volume.Driver. It sends only problems, because blockd reports on the replicas.
func (d *Driver) Report(isFirst bool) bool {
	for name, g := range d.groups {
		g.mutex.Lock()
		status := &volumepb.HistoryStatus{Group: name, Problem: g.problem}
		g.mutex.Unlock()
		if !proto.Equal(status, g.reported) {
			isSent := d.host.Session.Send(&volumepb.Event{Body: &volumepb.Event_History{History: status}})
			if isSent {
				g.reported = status
			}
		}
	}

	return !isFirst || len(d.openings) == 0
}
