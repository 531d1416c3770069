package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"colloid.net/internal/idle"
)

// writer changes the files. It is not safe for concurrent use.
type writer struct {
	disk        disk
	incarnation uint32
	bootID      string
	ballast     int64 // current size of the ballast file

	log      diskFile // nil: it must be rebuilt before the next append
	logSize  int64    // length of the durable, valid prefix
	logNamed bool     // the log file exists
	logLast  uint64   // sequence of its last entry, 0 if none

	// The previous log can be deleted once no kept snapshot needs it.
	previousLogLast uint64
	snapshot        bool   // state.snapshot exists and is intact
	snapshotCovers  uint64 // last log entry in the snapshot

	inventory inventory // as it is on disk

	cluster Cluster  // last saved or loaded; zero if none
	unsaved *Cluster // failed to save; must be saved before any of its state
	moved   bool     // data older than the next snapshot belongs to another cluster

	small   map[string]smallFile // contents of the small files, by name
	written map[string]struct{}  // names written in this round
}

func newWriter(disk disk) writer {
	return writer{disk: disk, small: map[string]smallFile{}, written: map[string]struct{}{}}
}

type smallFile struct {
	kind    byte
	payload []byte
}

// write is the writer's goroutine.
func (d *Directory) write() {
	defer close(d.done)

	var synced time.Time
	for {
		select {
		case <-d.wake:
		case <-idle.Next(d.options.WatchInterval):
		}

		if wait := d.options.Window - time.Since(synced); wait > 0 {
			d.gather(wait)
		}

		d.mutex.Lock()
		q, closed := d.queue, d.closed
		d.queue = queue{}
		d.mutex.Unlock()
		if len(q.appends) > 0 {
			synced = time.Now()
		}

		d.perform(&q)
		if closed {
			return
		}
	}
}

// gather waits for more appends to batch into one sync. Any other work ends the wait.
func (d *Directory) gather(wait time.Duration) {
	timer := time.NewTimer(wait)
	defer timer.Stop()

	for d.onlyAppends() {
		select {
		case <-timer.C:
			return
		case <-d.wake:
		}
	}
}

func (d *Directory) onlyAppends() bool {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	q := &d.queue
	hasSpace := len(q.appends) < appendsMax/2 && q.appendBytes < appendBytesMax/2
	otherWrites := len(q.incarnation.tickets) + len(q.cluster.tickets) + len(q.peers.tickets) +
		len(q.snapshot.tickets) + len(q.discard.tickets) + len(q.joining.tickets) + len(q.recovered.tickets)
	return !d.closed && hasSpace && otherWrites == 0
}

// perform executes one round of writes, with the prerequisites for dots first and the slowest last.
func (d *Directory) perform(q *queue) {
	w := &d.writer
	unusable := d.inspect()
	defer d.noteWritten()

	complete := func(tickets []uint64, job func() error) {
		if len(tickets) == 0 {
			return
		}

		err := unusable
		if err == nil {
			err = d.located(job())
			d.noteWritten() // before reporting completion
		}

		for _, ticket := range tickets {
			d.options.Completed(ticket, err)
		}
	}

	complete(q.incarnation.tickets, func() error { return w.raiseIncarnation(q.incarnation.value) })
	complete(q.discard.tickets, w.discardIdentity)
	if len(q.joining.value) > 0 {
		complete(q.joining.tickets, func() error { return w.replace(nameJoining, kindJoining, q.joining.value) })
	}

	complete(q.cluster.tickets, func() error { return w.saveCluster(q.cluster.value) })
	if w.unsaved != nil && unusable == nil {
		unusable = d.located(w.saveCluster(*w.unsaved))
	}

	complete(q.peers.tickets, func() error { return w.replace(namePeers, kindPeers, q.peers.value) })
	if len(q.appends) > 0 {
		err := unusable
		if err == nil {
			err = d.located(w.appendAll(q.appends))
			d.noteWritten()
		}
		for _, job := range q.appends {
			d.options.Completed(job.ticket, err)
		}
	}

	complete(q.snapshot.tickets, func() error { return w.saveSnapshot(q.snapshot.value) })
	if len(q.joining.value) == 0 { // remove it only after the snapshot that has its keys
		complete(q.joining.tickets, func() error { return w.remove(nameJoining) })
	}

	complete(q.recovered.tickets, w.saveRecovered)
	if unusable == nil {
		w.ensureBallast()
	}
	if unusable == nil && w.inventory.bootID != w.bootID { // the disk was full at the start
		w.updateInventory()
	}
}

// saveCluster replaces the cluster file. The old cluster's snapshot and log cannot load into the new one, because the
// cluster ID and key hashes differ, but they must still be deleted. That is recorded first so that it survives a crash.
func (w *writer) saveCluster(c Cluster) error {
	moved := w.moved
	changesCluster := w.cluster.Key != c.Key && w.cluster.Key != (Cluster{}).Key
	if changesCluster && !w.moved {
		w.moved = true
		w.updateInventory()
	}

	if err := w.replace(nameCluster, kindCluster, marshalCluster(c)); err != nil {
		if !c.Joined || c.Key == w.cluster.Key { // the cell already uses this key; after a failed join it keeps the old one
			w.unsaved = &c
		}
		w.moved = moved
		return err
	}

	w.unsaved = nil
	w.cluster = c
	return nil
}

// replace atomically writes a small file, releasing ballast if the disk is full.
func (w *writer) replace(name string, kind byte, payload []byte) error {
	data := appendEnvelope(nil, kind, payload)
	err := w.install(name, data)
	for IsNoSpace(err) && w.spendBallast() {
		err = w.install(name, data)
	}

	if err == nil {
		w.small[name] = smallFile{kind, payload}
	}

	return err
}

// install atomically and durably replaces a file's content.
func (w *writer) install(name string, data []byte) error {
	temporary := name + suffixTemporary
	w.written[name] = struct{}{}
	err := w.create(temporary, data)
	if err == nil {
		err = w.disk.Rename(temporary, name)
	}
	if err != nil {
		_ = w.disk.Remove(temporary) // a leftover is overwritten next time
		return fmt.Errorf("storage: %s: %w", name, err)
	}

	if err := w.disk.Sync(); err != nil {
		return fmt.Errorf("storage: sync directory after writing %s: %w", name, err)
	}

	return nil
}

func (w *writer) create(name string, data []byte) error {
	f, err := w.disk.Create(name)
	if err != nil {
		return err
	}

	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}

	return errors.Join(err, f.Close())
}

func (w *writer) raiseIncarnation(incarnation uint32) error {
	if incarnation <= w.incarnation {
		return nil
	}
	return w.saveIncarnation(incarnation)
}

func (w *writer) removeIdentity() error { return w.remove(nameIdentity) }

// discardIdentity removes the identity and marks it as used up, so that the next start does not report damage.
func (w *writer) discardIdentity() error {
	if err := w.removeIdentity(); err != nil {
		return err
	}
	return w.saveIncarnation(IncarnationMax)
}

// remove deletes a small file.
func (w *writer) remove(name string) error {
	delete(w.small, name)
	w.written[name] = struct{}{}
	if err := w.disk.Remove(name); err != nil && !missing(err) {
		return fmt.Errorf("storage: %s: %w", name, err)
	}
	return w.disk.Sync()
}

// ballastStep is the amount released at a time, enough for any small file.
const ballastStep = 64 << 10

// spendBallast frees a part of the ballast and reports whether there was any.
func (w *writer) spendBallast() bool {
	if w.ballast == 0 {
		return false
	}

	rest := max(w.ballast-ballastStep, 0)
	f, err := w.disk.Append(nameBallast)
	if err == nil {
		err = errors.Join(f.Truncate(rest), f.Close())
	}
	if err != nil {
		rest = 0
		err = w.disk.Remove(nameBallast)
	}

	w.ballast = rest
	return err == nil
}

// ensureBallast refills the ballast, ignoring failure.
func (w *writer) ensureBallast() {
	if w.ballast == BallastSize {
		return
	}

	f, err := w.disk.Append(nameBallast)
	if missing(err) {
		f, err = w.disk.Create(nameBallast)
		w.ballast = 0
	}
	if err != nil {
		return
	}

	if err := f.Allocate(BallastSize); err == nil {
		w.ballast = BallastSize
	} else if f.Truncate(w.ballast) != nil { // undo a partial allocation
		w.ballast = 0
	}

	_ = f.Close()
}

// saveSnapshot writes the new snapshot, keeps the old one as the previous, and starts a new log. A
// crash between the two renames leaves no state.snapshot; the previous one then takes its place.
func (w *writer) saveSnapshot(job snapshotJob) error {
	covers := binary.BigEndian.AppendUint64(nil, job.covers)
	temporary := nameSnapshot + suffixTemporary
	if err := w.create(temporary, appendEnvelope(nil, kindSnapshot, covers, job.data)); err != nil {
		_ = w.disk.Remove(temporary)
		return fmt.Errorf("storage: %s: %w", nameSnapshot, err)
	}

	previousCovers := uint64(0)
	w.written[nameSnapshot] = struct{}{}
	if w.snapshot {
		if err := w.disk.Rename(nameSnapshot, nameSnapshotPrevious); err != nil {
			return fmt.Errorf("storage: %s: %w", nameSnapshotPrevious, err)
		}
		w.snapshot, previousCovers = false, w.snapshotCovers
	}

	if err := w.disk.Rename(temporary, nameSnapshot); err != nil {
		return fmt.Errorf("storage: %s: %w", nameSnapshot, err)
	}

	w.snapshot, w.snapshotCovers = true, job.covers
	if err := w.disk.Sync(); err != nil {
		return fmt.Errorf("storage: sync directory after writing %s: %w", nameSnapshot, err)
	}

	var err error
	if w.moved && w.logLast <= job.covers && w.previousLogLast <= job.covers {
		err = w.forgetMoved()
	} else if w.logLast > 0 && w.previousLogLast <= previousCovers {
		w.rotateLog()
	}

	w.updateInventory()
	return err
}

// forgetMoved deletes the previous generation after the first snapshot in a new cluster, so that the old cluster's
// configuration does not remain on disk.
func (w *writer) forgetMoved() error {
	if w.logLast > 0 {
		w.rotateLog()
	}
	if w.logLast > 0 {
		return nil // the log could not be emptied: the next snapshot tries again
	}

	for _, name := range []string{nameSnapshotPrevious, nameLogPrevious} {
		if err := w.disk.Remove(name); err != nil && !missing(err) {
			return fmt.Errorf("storage: %s: %w", name, err)
		}
	}

	w.previousLogLast, w.moved = 0, false
	return w.disk.Sync()
}

func (w *writer) close() error {
	if w.log == nil {
		return nil
	}
	w.updateInventory()
	err := w.log.Close()
	w.log = nil
	return err
}
