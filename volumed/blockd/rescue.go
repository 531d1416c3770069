package blockd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
	"colloid.net/ipc/blockpb"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
)

// examineRetry is the time between attempts to read a damaged replica.
const examineRetry = 10 * time.Second

// wreck is a volume's knowledge of its damaged replica.
type wreck struct {
	remains *replica.Remains // nil until the files have been read
	failure error            // of the last attempt to read or rescue them
	retry   time.Time
}

// openRemains opens a replica for reading. Empty files stand in for those that are missing, except for the image.
func openRemains(directory string) (*replicaFiles, error) {
	f := &replicaFiles{}
	for name, each := range f.byName() {
		var err error
		each.File, err = os.Open(filepath.Join(directory, name))
		if errors.Is(err, os.ErrNotExist) && each != &f.image {
			each.File, err = emptyFile()
		}
		if err != nil {
			f.close()
			return nil, err
		}
	}

	if err := f.lock(); err != nil {
		f.close()
		return nil, err
	}

	return f, nil
}

func emptyFile() (*os.File, error) {
	fd, err := unix.MemfdCreate("missing", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	return os.NewFile(uintptr(fd), "missing"), nil
}

// guess describes a replica without its checkpoint.
func (f *replicaFiles) guess() replica.Guess {
	identity := store.Identity{LogSize: logSize, ExtentSize: extentSize}
	return replica.Guess{Identity: identity, Size: fileSystemSize(f.image), Layout: historyLayout, HasHistory: !f.history.isEmpty()}
}

// fileSystemSize returns the bytes that the ext4 in an image spans, or 0 if its superblock does not tell. The offsets are
// those of struct ext4_super_block.
func fileSystemSize(image store.File) int64 {
	const (
		start, magic                    = 1024, 0xef53
		blocksAt, blockShiftAt, magicAt = 0x04, 0x18, 0x38
		blockShiftMax                   = 6
	)

	super := make([]byte, 1024)
	if image.Read(super, start) != nil || binary.LittleEndian.Uint16(super[magicAt:]) != magic {
		return 0
	}

	// The largest device needs no more than the low 32 bits of the count.
	blocks := int64(binary.LittleEndian.Uint32(super[blocksAt:]))
	shift := binary.LittleEndian.Uint32(super[blockShiftAt:])
	if shift > blockShiftMax || blocks<<(10+shift) > dataSizeMax {
		return 0
	}
	return blocks << (10 + shift)
}

// examineDamage reads the remains of a damaged replica.
func (v *volume) examineDamage() {
	w := &v.wreck
	if v.damage == nil {
		*w = wreck{}
		return
	}
	if w.remains != nil || time.Now().Before(w.retry) {
		return
	}

	w.retry = time.Now().Add(examineRetry)
	files, err := openRemains(v.directory)
	if err != nil {
		w.failure = err
		return
	}
	defer files.close()

	remains, err := replica.Examine(files.store(), files.guess())
	w.failure = err
	if err != nil {
		return
	}

	w.remains = &remains
	if remains.Volume != 0 {
		v.identity = remains.Identity
	}
}

// describe adds to the status of a damaged replica.
func (w *wreck) describe(status *blockpb.Status) {
	if w.failure != nil {
		status.Problem += "; it cannot be rescued: " + describe(w.failure)
	}

	r := w.remains
	if r == nil || r.State.Index == 0 || r.State.Size == 0 {
		return
	}

	status.Rescuable = true
	status.Formatted = true
	status.Size = r.State.Size
	if missing := r.Loss.String(); missing != "" {
		status.Problem += "; it lacks " + missing
	}

	// Without a position in the log, it ranks below every replica that shows one instant.
	if r.IsMixed {
		status.Problem += "; it was catching up, so it mixes old and new data"
		return
	}

	status.LastTerm = r.LastTerm
	status.LastIndex = r.LastIndex
}

// mayRescue reports whether a command to recover is meant for this host's damaged replica. One without a checkpoint does not
// know its volume, so meshd has to.
func (v *volume) mayRescue(want *blockpb.Desired) bool {
	isSuperseded := want.Volume == v.identity.Volume && want.Generation > v.identity.Generation
	return v.wreck.remains != nil && (isSuperseded || v.identity.Volume == 0)
}

// rescue continues the volume from its damaged replica alone.
func (v *volume) rescue(want *blockpb.Desired) error {
	slog.Warn("recovering the volume from this damaged replica alone", "volume", v.group, "damage", v.damage)
	v.want.CompareAndSwap(want, nil) // only an operator asks for another attempt
	if err := rescueFiles(v.directory, want); err != nil {
		v.wreck = wreck{failure: err, retry: time.Now().Add(examineRetry)}
		return nil
	}

	v.damage = nil
	return v.open()
}

func rescueFiles(directory string, want *blockpb.Desired) error {
	files, err := openFiles(directory, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return err
	}
	defer files.close()

	guess := files.guess()
	guess.Volume = want.Volume
	self := store.Member{Replica: newReplicaID(), Cell: want.Cell, Voter: true}
	if err := replica.Rescue(files.store(), guess, self, want.Generation); err != nil {
		return err
	}

	// The new generation needs none of the log's records, but the file may have the wrong length.
	if err := files.log.Truncate(logSize); err != nil {
		return err
	}
	if err := fillLog(files.log); err != nil {
		return fmt.Errorf("write the log: %w", err)
	}

	if err := os.Remove(filepath.Join(directory, fileDamaged)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return safepath.SyncDirectory(directory)
}
