package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/internal/workload"
	"colloid.net/ipc/passes"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/disk"
	"colloid.net/volumed/filereplica"
	"colloid.net/volumed/filesnapshot"
)

// A fill gives a volume its first content. Its passes build the tree in a stage beside the group's volumes. The last one makes the tree
// durable, and then renames it to the volume's name, which must not exist. A volume is therefore either absent or complete after any
// interruption, and a fill never replaces data. runnerd starts no instance while a volume that awaits data is absent.
//
// The sender decides which files are the same as before. If it lies, it spoils only a volume whose content it chooses anyway.

const (
	// fingerprintAttribute is on the top directory of a filled volume, so that it travels with the data.
	fingerprintAttribute = "user.colloid.source"
	fingerprintMax       = 64

	// stagePrefix and a volume's name make the name of its stage. Snapshots and exports skip names that begin with a dot. On btrfs,
	// nothing could be renamed into the live directory from outside.
	stagePrefix = ".cache."
)

// Fill is the result of a pass.
type Fill struct {
	root, volume string
	tree         string
	fingerprint  []byte
	dropped      droppedAttributes
}

func (f *Fill) stage() string { return filepath.Join(f.root, stagePrefix+f.volume) }

// ReceivePass answers OPERATION_PASS for a volume that belongs below root, and leaves reserve bytes free. Only one may run for a volume at
// a time. After the last pass, the caller installs the result.
func ReceivePass(ctx context.Context, conn *volumepb.Conn, q *volumepb.Request, root string, reserve int64) (*Fill, error) {
	if !workload.ValidName(q.Volume) {
		return nil, errors.New("invalid volume name")
	}
	if _, err := os.Lstat(filepath.Join(root, q.Volume)); err == nil {
		return nil, fmt.Errorf("%s already has data", q.Volume)
	}

	f := &Fill{root: root, volume: q.Volume}
	err := f.receive(ctx, conn, !q.Early, reserve)
	if disk.IsFull(err) {
		disk.RemoveTemporary(f.stage()) // other volumes need the space
	}
	return f, err
}

func (f *Fill) receive(ctx context.Context, conn *volumepb.Conn, isLast bool, reserve int64) error {
	stage, err := filesnapshot.OpenStage(ctx, f.stage(), f.volume, reserve)
	if err != nil {
		return err
	}
	defer stage.Close()

	changes := upload(conn)
	defer changes.Close()

	index := &indexSender{conn: conn, index: stage.Index(), stored: map[string]uint64{f.volume: stage.Stored}}
	f.tree = stage.Tree()
	f.fingerprint, err = stage.Apply(filesnapshot.Pass{Changes: changes, IsLast: isLast, More: index.sendPiece, Dropped: f.dropped.add})
	if err != nil {
		return err
	}

	_, err = io.Copy(io.Discard, changes) // the sender confirms that it has finished
	return err
}

// indexSender answers the records of the kind passes.More.
type indexSender struct {
	conn   *volumepb.Conn
	index  io.Reader
	stored map[string]uint64 // nil once it has been sent
	isDone bool
}

func (s *indexSender) sendPiece() error {
	if s.isDone {
		return nil
	}

	piece, err := io.ReadAll(io.LimitReader(s.index, passes.PieceSize))
	if err != nil {
		return fmt.Errorf("read the index of the earlier pass: %w", err)
	}

	s.isDone = len(piece) < passes.PieceSize
	reply := &volumepb.Reply{Index: piece, IndexDone: s.isDone, Cached: s.stored}
	s.stored = nil
	return s.conn.Send(reply)
}

// Install durably moves the volume from its stage to its name, unless that exists.
func (f *Fill) Install() error {
	built := filepath.Join(f.tree, f.volume)
	if err := unix.Lsetxattr(built, fingerprintAttribute, f.fingerprint, 0); err != nil {
		ratelog.Warn("cannot record the source of a volume, so apply will not notice if the source changes", "error", err)
	}

	err := disk.Rename(built, filepath.Join(f.root, f.volume), unix.RENAME_NOREPLACE)
	disk.RemoveTemporary(f.stage())
	if err != nil {
		return fmt.Errorf("add %s: %w", f.volume, err)
	}
	return disk.SyncFS(f.root)
}

// Note adds an installed fill to a volume's events.
func (f *Fill) Note(r *filereplica.Replica) {
	r.Note("filled %s from a local directory", f.volume)
	if note := f.dropped.note(); note != "" {
		r.NoteIncomplete(note)
	}
}

// ListVolumes answers OPERATION_LIST with the volumes below root, and the fingerprints of those that were filled.
func ListVolumes(root string) (*volumepb.Reply, error) {
	reply := &volumepb.Reply{Volumes: map[string][]byte{}, Cached: stageSizes(root)}
	names, err := VolumesIn(root)
	for _, name := range names {
		var fingerprint [fingerprintMax]byte
		size, _ := unix.Lgetxattr(filepath.Join(root, name), fingerprintAttribute, fingerprint[:]) // most have none
		reply.Volumes[name] = fingerprint[:max(size, 0)]
	}
	return reply, err
}

// stageSizes returns the bytes in each stage below root, by the name of its volume.
func stageSizes(root string) map[string]uint64 {
	sizes := map[string]uint64{}
	names, _ := namesIn(root) // VolumesIn reports the error
	for _, name := range names {
		if volume, isStage := strings.CutPrefix(name, stagePrefix); isStage && workload.ValidName(volume) {
			sizes[volume] = filesnapshot.StageSize(filepath.Join(root, name))
		}
	}
	return sizes
}
