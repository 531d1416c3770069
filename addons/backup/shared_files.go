package backup

import (
	"context"
	"errors"
	"io"
	"math"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/internal/ratelog"
)

const (
	// sharedLifetime is how long sharedFiles waits for the transfer of another volume.
	sharedLifetime = 5 * time.Minute
	// sharedFilesMax limits its open files. That is enough for a week of backups.
	sharedFilesMax = 2048
)

var errNoCacheSpace = errors.New("the disk has too little free space")

// sharedFiles keeps the downloaded archives that have the differences of several volumes. A restore transfers one volume after the
// other, and each would otherwise download all of them again. The files have no names, so they end with the process.
type sharedFiles struct {
	mutex     sync.Mutex
	files     map[string]*sharedFile // by the ID of the snapshot
	transfers int
	idleSince time.Time
}

// sharedFile is one archive.
type sharedFile struct {
	download sync.Once
	content  *os.File // nil if it could not be kept
}

// open returns the storage for the transfer of a volume's chain. The caller calls release after its last read.
func (s *sharedFiles) open(from storage, directory string, pieces []*entry, volume string) (_ storage, release func()) {
	// The restored volumes need the space more.
	if cacheRoom(directory) <= 0 {
		s.expire(0)
		return from, func() {}
	}

	s.mutex.Lock()
	defer s.mutex.Unlock()

	if s.files == nil {
		s.files = map[string]*sharedFile{}
	}

	cached := cachedStorage{storage: from, directory: directory, files: map[string]*sharedFile{}}
	for _, e := range pieces {
		id := e.snapshots[differencesFile]
		if s.files[id] == nil && e.sharesDifferences(volume) && len(s.files) < sharedFilesMax {
			s.files[id] = &sharedFile{}
		}
		cached.files[id] = s.files[id]
	}

	s.transfers++
	return cached, s.release
}

func (s *sharedFiles) release() {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	s.transfers--
	s.idleSince = time.Now()
}

// expire frees the files if no transfer has run for some time.
func (s *sharedFiles) expire(idle time.Duration) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if s.transfers > 0 || time.Since(s.idleSince) < idle {
		return
	}

	for _, f := range s.files {
		f.content.Close()
	}
	s.files = nil
}

// cachedStorage reads some snapshots through sharedFiles.
type cachedStorage struct {
	storage
	directory string
	files     map[string]*sharedFile
}

func (c cachedStorage) dump(ctx context.Context, snapshotID, file string, to io.Writer) error {
	f := c.files[snapshotID]
	if f == nil {
		return c.storage.dump(ctx, snapshotID, file, to)
	}

	f.download.Do(func() {
		var err error
		f.content, err = c.fetch(ctx, snapshotID, file)
		if err != nil && ctx.Err() == nil {
			ratelog.Warn("cannot keep an incremental backup, so each volume downloads it", "error", err)
		}
	})

	// Even a damaged archive may have the whole difference of this volume.
	if f.content == nil {
		return c.storage.dump(ctx, snapshotID, file, to)
	}

	_, err := io.Copy(to, io.NewSectionReader(f.content, 0, math.MaxInt64))
	return err
}

func (c cachedStorage) fetch(ctx context.Context, snapshotID, file string) (*os.File, error) {
	if cacheRoom(c.directory) <= 0 {
		return nil, errNoCacheSpace
	}

	content, err := os.OpenFile(c.directory, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := c.storage.dump(ctx, snapshotID, file, cacheWriter{content, c.directory}); err != nil {
		content.Close()
		return nil, err
	}
	return content, nil
}

// cacheRoom returns the bytes that caches may still take in a directory, or 0 if that is unknown.
func cacheRoom(directory string) int64 {
	disk, _ := diskbudget.Measure(directory) // the zero value has no room
	return disk.Room(diskbudget.Caches)
}

// cacheWriter fails before it takes the space of volumes.
type cacheWriter struct {
	file      *os.File
	directory string
}

func (w cacheWriter) Write(p []byte) (int, error) {
	if cacheRoom(w.directory) < int64(len(p)) {
		return 0, errNoCacheSpace
	}
	return w.file.Write(p)
}
