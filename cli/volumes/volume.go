package volumes

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

// SnapshotNowOptions holds the flags of "colloid volumes snapshot".
type SnapshotNowOptions struct {
	Stop bool
}

// SnapshotNow takes a manual snapshot.
func (c *Client) SnapshotNow(o SnapshotNowOptions) error {
	return c.whileMounted(func() error { return c.takeSnapshot(o.Stop) })
}

func (c *Client) takeSnapshot(stop bool) error {
	reply, err := c.call(c.Owner, "snapshotting", &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Stop: stop})
	if err != nil {
		return err
	}

	id, err := c.awaitCommit(reply)
	if err != nil {
		return err
	}

	c.app.Data("%s committed", id)
	c.app.Result.Add(client.KindSnapshot, id, "created")
	return nil
}

// PrintHistory lists the volume's snapshots and events.
func (c *Client) PrintHistory(format client.OutputFormat) error {
	h, err := c.history()
	if err != nil {
		return err
	}
	if format == client.FormatJSON {
		return c.app.PrintJSON(h)
	}
	if len(h.Snapshots) == 0 {
		defer c.app.Talk("colloid: volume %s has no snapshot yet\n  Take one with `%s`.",
			c.Name, cmdline.Format("colloid volumes snapshot %s", c.Name))
	}

	if err := c.printSnapshots(h.Snapshots); err != nil || len(h.Events) == 0 {
		return err
	}

	c.app.Data("")
	t := output.NewTable(c.app.Output, "TIME", "CELL", "EVENT")
	for _, e := range h.Events {
		t.Row(e.Time.Local().Format(time.RFC3339), output.OrDash(client.CellName(c.status, e.Cell)), client.WithHostNames(c.status, e.Text))
	}

	return t.Flush()
}

func (c *Client) printSnapshots(snapshots []*Snapshot) error {
	t := output.NewTable(c.app.Output, "SNAPSHOT", "TIME", "SIZE", "FILES", "FREES", "KIND", "CELLS")
	for _, s := range snapshots {
		var cells []string
		for _, cell := range s.Cells {
			cells = append(cells, client.CellName(c.status, cell))
		}

		frees, kind := "-", s.kind()
		if s.FreesBytes != nil {
			frees = volumeSize(uint64(max(0, *s.FreesBytes)))
		}
		if s.Protected {
			kind += ", protected"
		}
		if s.Damaged {
			kind += ", damaged"
		}

		t.Row(s.ID, s.Time.Local().Format(time.RFC3339), volumeSize(s.Bytes), strconv.FormatUint(s.Files, 10), frees, kind,
			strings.Join(cells, ", "))
	}

	return t.Flush()
}

// RestoreOptions holds the flags of "colloid volumes restore".
type RestoreOptions struct {
	NoUndo       bool
	Yes          bool
	AcceptDamage bool
	Only         string
}

// Restore replaces the volume's data with that of a snapshot.
func (c *Client) Restore(prefix string, o RestoreOptions) error {
	s, err := c.findSnapshot(prefix)
	if err != nil {
		return err
	}
	if warning := RevocationWarning(c.status); warning != "" {
		c.app.Talk("%s", warning)
	}
	if o.NoUndo {
		if err := c.confirmNoUndo(o.Yes, s.Source(c.Name)); err != nil {
			return err
		}
	}

	if o.Only != "" && !c.isSynchronous() {
		return exit.Errorf(exit.Failed, "--only is for synchronous volumes\n"+
			"  To fetch some files, use `colloid volumes export --path`.")
	}

	c.only = o.Only
	c.needsNoSpace = o.NoUndo
	c.acceptsDamage = o.AcceptDamage
	return c.whileMounted(func() error { return c.restore(s) })
}

func (c *Client) confirmNoUndo(isConfirmed bool, from Source) error {
	if !c.isSynchronous() {
		return exit.Errorf(exit.Failed, "--no-undo is only for synchronous volumes\n  To free some space, see `colloid volumes df`.")
	}

	lines, err := DescribeDiscarded(c.ctx, c.session, c.status, c.Name, from)
	if err != nil {
		return err
	}
	for _, line := range lines {
		c.app.Talk("%s", line)
	}

	c.noUndo = true
	if isConfirmed {
		return nil
	}

	c.app.Talk("This discards the current data of %s for good. To keep it, first run `%s`.",
		c.Name, cmdline.Format("colloid volumes export %s FILE", c.Name))
	return c.app.Confirm()
}

func (c *Client) restore(s *Snapshot) error {
	if err := c.refuseHeld(); err != nil {
		return err
	}
	if err := c.authorize(c.Owner); err != nil {
		return err
	}

	reply, err := c.call(c.Owner, "restoring", &volumepb.Request{Operation: volumepb.Operation_OPERATION_RESTORE,
		Snapshot: s.summary.Id, Cell: VolumeCellID(s.Cells[0]), Discard: c.noUndo, Volume: c.only, AcceptDamage: c.acceptsDamage})
	if err != nil {
		return err
	}

	return c.replaced(reply, "restored from "+s.ID)
}

func (c *Client) replaced(reply *volumepb.Reply, result string) error {
	// A synchronous volume has already committed its new data.
	if !c.isSynchronous() {
		if _, err := c.awaitCommit(reply); err != nil {
			return err
		}
	}

	c.app.Data("%s %s", c.Name, result)
	c.app.Result.Add(client.KindVolume, c.Name, result)
	c.suggestUndo(reply)
	return c.checkDropped(reply)
}

// suggestUndo names the snapshot of the data that a request has replaced.
func (c *Client) suggestUndo(reply *volumepb.Reply) {
	for _, s := range reply.Snapshots[:min(2, len(reply.Snapshots))] {
		if volumepb.IsUndo(s.Reason) && !c.noUndo {
			c.app.Talk("To undo this, run `%s`.", cmdline.Format("colloid volumes restore %s %s", c.Name, shortSnapshot(s)))
			break
		}
	}
}

// checkDropped returns an error if a restore or an import has left out attributes of files.
func (c *Client) checkDropped(reply *volumepb.Reply) error {
	var texts []string
	for _, note := range reply.Notes {
		if note.Incomplete {
			texts = append(texts, output.Printable(note.Text))
		}
	}

	if len(texts) == 0 {
		return nil
	}
	return droppedError{exit.Errorf(exit.Failed, "volume %s: %s", c.Name, strings.Join(texts, "; also "))}
}

// ExportOptions holds the flags of "colloid volumes export".
type ExportOptions struct {
	Snapshot string
	Stop     bool
	Paths    []string
}

// Export writes a tar archive to a file, or to standard output if the name is "-".
func (c *Client) Export(name string, past Finder, o ExportOptions) error {
	from, err := c.sourceOf(past, o.Snapshot)
	if err != nil {
		return err
	}
	if name == "-" {
		err = c.export(from, o.Stop, o.Paths, c.app.Output)
		return cmp.Or(err, c.omitted)
	}

	// A failed export must not replace the previous backup.
	if info, err := os.Lstat(name); err == nil && !info.Mode().IsRegular() {
		return exit.Errorf(exit.Usage, "%s is not a regular file\n  Use \"-\" and redirect the output.", name)
	}

	file, err := os.CreateTemp(filepath.Dir(name), ".colloid-export-*")
	if err == nil {
		defer os.Remove(file.Name())
		err = cmp.Or(c.export(from, o.Stop, o.Paths, draftFile{file}), file.Sync(), file.Close())
		if err == nil {
			err = os.Rename(file.Name(), name)
		}
	}

	if err != nil {
		return exit.Errorf(exit.Failed, "export to %s: %w", name, err)
	}

	return c.omitted
}

// export writes a source as an archive, or the current data for the zero value.
func (c *Client) export(from Source, stop bool, paths []string, to io.Writer) error {
	if from.Backup != "" {
		request := c.filesRequest(volumepb.Operation_OPERATION_EXPORT, paths)
		return c.withBackup(request, from, func() error { return c.download(c.Owner, request, "reading "+from.String(), from.Bytes, to) })
	}

	write := func() error { return c.writeArchive(from.Snapshot, stop, paths, to) }
	if from.Snapshot != "" { // any replica can read an existing snapshot
		return write()
	}

	c.needsNoSpace = true
	return c.whileMounted(write)
}

func (c *Client) writeArchive(id string, stop bool, paths []string, to io.Writer) error {
	request := c.filesRequest(volumepb.Operation_OPERATION_EXPORT, paths)

	// A stored snapshot is preferred, because a slow reader of the present data holds up the volume's restores.
	s, err := c.snapshotToExport(id, stop)
	if errors.As(err, new(refusedSnapshot)) && c.isSynchronous() {
		c.app.Talk("warning: no snapshot could be stored, so the volume itself is read; restores wait meanwhile")
		request.Stop = stop
		return c.downloadIntact(c.Owner, request, "exporting", c.Bytes, to)
	}
	if err != nil {
		return err
	}

	request.Snapshot = s.summary.Id
	request.AcceptDamage = s.Damaged
	owner := c.Owner
	err = c.downloadIntact(s.Cells[0], request, "exporting "+s.ID, s.Bytes, to)
	if err != nil && c.hasLeft(owner) {
		return exit.WithLine(err, fmt.Sprintf("The volume moved or lost its host during the export. To export the same data, "+
			"repeat the command with --snapshot %s.", s.ID))
	}
	return err
}

// hasLeft reports whether a cell that owned the volume is now down, or no longer the owner.
func (c *Client) hasLeft(owner string) bool {
	if c.ctx.Err() != nil {
		return false
	}
	if err := c.refresh(); err != nil {
		return false
	}
	return c.Owner != owner || slices.ContainsFunc(c.Replicas, func(r api.VolumeReplica) bool { return r.Cell == owner && !r.Reachable })
}

// refusedSnapshot is an error that the owner has reported, such as a full disk.
type refusedSnapshot struct{ error }

// snapshotToExport returns the snapshot with an ID, or a new one for "". The newest one that can be found would not
// do: if the owner has just failed, that is a replica's, and may be days old.
func (c *Client) snapshotToExport(id string, stop bool) (*Snapshot, error) {
	if id != "" {
		return c.findSnapshot(id)
	}

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_SNAPSHOT, Automatic: true, Stop: stop}
	reply, err := c.call(c.Owner, "snapshotting", request)
	if err == nil && reply.Result == nil {
		err = errors.New("volumed reported no snapshot")
	}
	if reply.GetError() != "" {
		err = refusedSnapshot{err}
	}
	if err != nil {
		return nil, exit.Errorf(exit.Failed, "%w\n  Export an existing snapshot with --snapshot.", err)
	}

	s := snapshotOf(reply.Result)
	s.Cells = []string{c.Owner}
	return s, nil
}

func (c *Client) download(cell string, request *volumepb.Request, label string, size uint64, to io.Writer) error {
	progress, written := c.app.NewProgress(label, 0), uint64(0)
	defer progress.Clear()

	return c.withCell(cell, func(conn *volumepb.Conn) error {
		reply, err := conn.Call(request, func(piece *volumepb.Reply) error {
			n, err := to.Write(piece.Data)
			written += uint64(n)
			progress.Show(cmp.Or(written, piece.Progress), size)
			return err
		})

		if err != nil && request.AcceptDamage && reply.GetDamaged() {
			return fmt.Errorf("%w\n  The volume has lost sectors, which may belong to its directories. Run `%s`, and export it again.",
				err, cmdline.Format("colloid volumes fsck %s --repair", c.Name))
		}
		if reply.GetError() != "" {
			return failedExport{err}
		}

		c.warnIfUntrusted(reply)
		for _, note := range reply.GetNotes() {
			c.omitted = exit.Errorf(exit.Failed, "volume %s: the archive lacks %s", c.Name, output.Printable(note.Text))
		}

		return err
	})
}

func (c *Client) warnIfUntrusted(reply *volumepb.Reply) {
	if reply.GetUntrusted() {
		c.app.Talk("warning: volume %s was damaged after this snapshot, so some files may have data from a later time", c.Name)
	}
}

// ImportOptions holds the flags of "colloid volumes import".
type ImportOptions struct {
	NoUndo bool
	Yes    bool
}

// Import replaces the volume's data with a tar archive from a file, or from standard input if the name is "-".
func (c *Client) Import(name string, o ImportOptions) error {
	if o.NoUndo && name == "-" && !o.Yes {
		return exit.Errorf(exit.Usage, "--no-undo needs --yes if the archive comes from standard input")
	}
	if o.NoUndo {
		if err := c.confirmNoUndo(o.Yes, Source{}); err != nil {
			return err
		}
	}

	if name == "-" {
		return c.importAnyLayout(c.app.Input, 0, 0)
	}

	file, err := os.Open(name)
	if err != nil {
		return exit.Errorf(exit.Usage, "%w", err)
	}
	defer file.Close()

	info, err := file.Stat()
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	var needed uint64
	if c.isSynchronous() {
		needed = dataIn(io.NewSectionReader(file, 0, info.Size()))
	}
	return c.importAnyLayout(file, uint64(info.Size()), needed)
}

// byteCounter counts the bytes written to it.
type byteCounter struct{ atomic.Uint64 }

func (c *byteCounter) Write(p []byte) (int, error) {
	c.Add(uint64(len(p)))
	return len(p), nil
}

// upload sends the owner a request that is followed by an archive of about size bytes.
func (c *Client) upload(request *volumepb.Request, label string, archive io.Reader, size uint64) (*volumepb.Reply, error) {
	progress := c.app.NewProgress(label, 0)
	defer progress.Clear()

	var sent byteCounter
	send := func(conn *volumepb.Conn) error {
		_, err := io.Copy(io.MultiWriter(conn, &sent), archive)
		return err
	}
	return c.exchange(request, send, func(*volumepb.Reply) error { progress.Show(sent.Load(), size); return nil })
}

// exchange sends the owner a request, and runs send for the data that follows it. Meanwhile, it passes the owner's replies to each.
func (c *Client) exchange(request *volumepb.Request, send func(*volumepb.Conn) error, each func(*volumepb.Reply) error) (reply *volumepb.Reply, err error) {
	if err := c.authorize(c.Owner); err != nil {
		return nil, err
	}

	request.Group = c.Name
	request.Synchronous = c.isSynchronous()
	err = c.withCell(c.Owner, func(conn *volumepb.Conn) (err error) {
		if err := conn.Send(request); err != nil {
			return fmt.Errorf("begin the upload: %w", err)
		}

		go func() {
			last := &volumepb.Reply{Done: true}
			if err := send(conn); err != nil {
				last.Error = output.Printable(err.Error())
			}
			_ = conn.Send(last) // Wait reports a broken stream
		}()

		reply, err = conn.Wait(each)
		return err
	})

	return reply, err
}

// importArchive sends an archive of about size bytes. A synchronous volume first checks that it can hold needed bytes.
func (c *Client) importArchive(archive io.Reader, size, needed uint64) error {
	if err := c.refuseHeld(); err != nil {
		return err
	}
	if c.State == "starting" { // its workload was just applied
		if err := c.await("the new volume", func() (bool, error) { return c.Serving, nil }); err != nil {
			return err
		}
	}

	names, project, err := c.mountedVolumes()
	if err != nil {
		return err
	}

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_IMPORT, Size: needed, Directories: names, Project: project}
	request.Discard = c.noUndo
	return c.whileMounted(func() error {
		reply, err := c.upload(request, "importing", archive, size)
		if err != nil {
			return err
		}
		return c.replaced(reply, "imported")
	})
}

// RemoveOptions holds the flags of "colloid volumes rm".
type RemoveOptions struct {
	Kind string
	Yes  bool
}

// Remove deletes the volume and its snapshots from all hosts.
func (c *Client) Remove(o RemoveOptions) error {
	if err := c.selectKind(o.Kind); err != nil {
		return err
	}
	if err := c.confirmDeletion(o.Yes, "all data ("+volumeSize(c.Bytes)+") and all snapshots"); err != nil {
		return err
	}

	err := c.request(api.VolumeRequest{Remove: true})
	if err == nil {
		c.app.Data("%s removed", c.Name)
		c.app.Result.Add(client.KindVolume, c.Name, "deleted")
		noteLockedDirectories(c.app, c.status, &c.VolumeStatus)
	}
	return err
}

// confirmDeletion asks an operator at a terminal before a part of the volume is deleted. A script is not asked.
func (c *Client) confirmDeletion(isConfirmed bool, part string) error {
	if isConfirmed || !c.app.IsInteractive() {
		return nil
	}

	c.app.Talk("This deletes %s of volume %s from all hosts, and cannot be undone.", part, c.Name)
	return c.app.Confirm()
}

// selectKind chooses among the volumes with the client's name. kind may be empty if there is only one.
func (c *Client) selectKind(kind string) error {
	var matches []string
	for _, v := range c.status.Volumes {
		if v.Name == c.Name && (kind == "" || kind == kindOf(&v)) {
			c.VolumeStatus = v
			matches = append(matches, kindOf(&v)+" with "+volumeSize(v.Bytes))
		}
	}

	switch len(matches) {
	case 0:
		return exit.Errorf(exit.Failed, "no volume of the kind %.40q is named %s\n  See `colloid volumes`.", kind, c.Name)
	case 1:
		return nil
	}

	return exit.Errorf(exit.Usage, "two volumes are named %s (%s)\n  Choose one with --kind.", c.Name, strings.Join(matches, ", "))
}

// ScrubReplicas verifies the data of each reachable replica.
func (c *Client) ScrubReplicas() error {
	if c.isSynchronous() {
		return c.scrubDevice()
	}

	var result error
	cells := c.reachable()
	for _, cell := range cells {
		name := client.CellName(c.status, cell)
		reply, err := c.call(cell, "scrubbing "+name, &volumepb.Request{Operation: volumepb.Operation_OPERATION_SCRUB})
		if err != nil {
			c.app.Talk("colloid: %v", err)
			result = exit.Silent(exit.Failed)
			continue
		}

		for _, note := range reply.Notes {
			c.app.Data("%s: %s", name, note.Text)
		}

		c.app.Data("%s: %s verified", name, volumeSize(reply.Progress))
	}

	if len(cells) == 0 {
		return exit.Errorf(exit.Failed, "volume %s has no reachable replica", c.Name)
	}

	return result
}

// ResolveOptions holds the flags of "colloid volumes resolve".
type ResolveOptions struct {
	Keep    string
	Discard string
	Yes     bool
}

// Resolve lists the volume's branches, or keeps or discards one of them.
func (c *Client) Resolve(o ResolveOptions) error {
	switch {
	case o.Keep == "" && o.Discard == "":
		return c.listBranches()
	case o.Discard != "":
		if err := c.confirmDeletion(o.Yes, "the branch "+o.Discard); err != nil {
			return err
		}
	}

	return c.resolveBranch(o.Keep+o.Discard, o.Keep != "")
}

func (c *Client) listBranches() error {
	h, err := c.history()
	if err != nil {
		return err
	}

	branches := slices.DeleteFunc(h.Snapshots, func(s *Snapshot) bool { return !s.Branch })
	if len(branches) == 0 {
		c.app.Data("%s has no branches", c.Name)
		return nil
	}
	defer c.app.Talk("colloid: run again with --keep %s to switch to a branch, or --discard %[1]s to delete it", branches[0].ID)

	return c.printSnapshots(branches)
}

func (c *Client) resolveBranch(id string, keep bool) error {
	s, err := c.findSnapshot(id)
	if err == nil && !s.Branch {
		err = exit.Errorf(exit.Failed, "%s is not a branch\n  See `%s`.", s.ID, cmdline.Format("colloid volumes resolve %s", c.Name))
	}
	if err == nil && keep {
		err = c.restore(s)
	}
	if err != nil {
		return err
	}

	for _, cell := range s.Cells {
		if err := c.authorize(cell); err != nil {
			return err
		}
		request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_DISCARD, Snapshot: s.summary.Id}
		if _, err := c.call(cell, "deleting the branch", request); err != nil {
			return err
		}
	}

	if !keep {
		c.app.Data("branch %s discarded", s.ID)
		c.app.Result.Add(client.KindSnapshot, s.ID, "deleted")
	}

	return nil
}
