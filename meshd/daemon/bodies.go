package daemon

import (
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
	"colloid.net/meshd/daemon/storage"
	"colloid.net/meshd/workloads/blobs"
)

// bodyFiles implements blobs.Disk with one file per body, named WORKLOAD.DIGEST. The body store verifies the content, so
// a corrupt file is fetched again.
type bodyFiles struct {
	daemon    *Daemon
	directory string
	last      chan struct{} // closed when the latest operation has finished
}

func (f *bodyFiles) path(id blobs.ID) string {
	return filepath.Join(f.directory, fmt.Sprintf("%s.%x", id.Workload, id.Digest))
}

// config loads the readable bodies. Peers supply the others.
func (f *bodyFiles) config() blobs.Config {
	loaded := map[blobs.ID][]byte{}
	files, _ := os.ReadDir(f.directory)
	for _, file := range files {
		name, digits, _ := strings.Cut(file.Name(), ".")
		if strings.Contains(digits, ".") { // left by an interrupted write
			os.Remove(filepath.Join(f.directory, file.Name()))
			continue
		}

		digest, _ := hex.DecodeString(digits)
		if len(digest) != 32 || !file.Type().IsRegular() {
			continue
		}

		id := blobs.ID{Workload: name, Digest: [32]byte(digest)}
		if sealed, err := os.ReadFile(f.path(id)); err == nil {
			loaded[id] = sealed
		}
	}

	return blobs.Config{Disk: f, Loaded: loaded}
}

// enqueue runs an operation off the reactor's goroutine, after all earlier ones.
func (f *bodyFiles) enqueue(operation func()) {
	previous, finished := f.last, make(chan struct{})
	f.last = finished
	go func() {
		defer close(finished)
		if previous != nil {
			<-previous
		}
		operation()
	}()
}

func (f *bodyFiles) Save(id blobs.ID, sealed []byte, done func(error)) {
	d := f.daemon
	f.enqueue(func() {
		err := f.write(id, sealed)
		d.inbox.post(func() { d.cell.Do(d.reactor.Now(), func() { done(err) }) })
	})
}

func (f *bodyFiles) Remove(id blobs.ID) { f.enqueue(func() { os.Remove(f.path(id)) }) }

func (f *bodyFiles) write(id blobs.ID, sealed []byte) error {
	if err := os.Mkdir(f.directory, 0o700); err != nil && !os.IsExist(err) {
		return err
	}

	err := safepath.WriteFile(f.path(id), sealed, 0o600)
	if err == nil {
		f.refillSpares()
	}
	for n := 0; n < spareCount && storage.IsNoSpace(err); n++ {
		if f.useSpare(n, id, sealed) == nil {
			err = nil
		}
	}
	if err != nil {
		return err
	}
	return safepath.SyncDirectory(filepath.Dir(f.directory))
}

// A rollback stores its plan and its release as bodies, and must work on a full disk. Blocks that meshd frees there may go to
// ext4's reserve for root, so it keeps files that have their blocks already.
const (
	spareCount = 8
	spareSize  = 128 << 10
)

func (f *bodyFiles) sparePath(n int) string { return fmt.Sprintf("%s.spare%d", f.directory, n) }

// refillSpares creates the missing spare files, as far as the disk allows.
func (f *bodyFiles) refillSpares() {
	for n := range spareCount {
		spare, err := os.OpenFile(f.sparePath(n), os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err != nil {
			return
		}

		_ = unix.Fallocate(int(spare.Fd()), 0, 0, spareSize) // the next body tries again
		spare.Close()
	}
}

// useSpare turns a spare file into the file of a body.
func (f *bodyFiles) useSpare(n int, id blobs.ID, sealed []byte) error {
	spare, err := os.OpenFile(f.sparePath(n), os.O_WRONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer spare.Close()

	if _, err := spare.Write(sealed); err != nil {
		return err
	}
	if err := errors.Join(spare.Truncate(int64(len(sealed))), spare.Sync()); err != nil {
		return err
	}

	if err := os.Rename(spare.Name(), f.path(id)); err != nil {
		return err
	}
	return safepath.SyncDirectory(f.directory)
}
