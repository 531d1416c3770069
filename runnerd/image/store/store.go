package store

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/diskbudget"
	"colloid.net/runnerd/image/archive"
	"colloid.net/runnerd/image/manifest"
)

// Bounds.
const (
	ImagesMax     = 4096
	referencesMax = archive.NamesMax // names per image
	lockTimeout   = 10 * time.Second
)

// Names below the directory of a Store.
const (
	blobsName  = "blobs"
	layersName = "layers"
	imagesName = "images"
	rootsName  = "roots"
	KeptName   = "kept" // blob cache for other cells
)

// Store is one directory of images. Its methods may be called from any goroutine.
type Store struct {
	directory string
	lock      *os.File
	floor     uint64 // bytes of the file system that images leave free

	imports sync.Mutex   // serializes imports, which are disk-bound
	waiting atomic.Int32 // non-prefetch operations waiting for imports
	records sync.RWMutex // guards images/ and orders mounts against removals
	roots   roots

	afters sync.WaitGroup // cleanup that runs after a mount's reply
}

// ErrAbsent means that there is no such image.
var ErrAbsent = errors.New("no such image on this host")

// refusal is a permanent error.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

func refuse(format string, arguments ...any) error { return refusal{fmt.Errorf(format, arguments...)} }

// Prepare makes the directories of a store. runnerd does it too, since it fills blobs/ first.
func Prepare(directory string) error {
	// Mode 0711 lets containers reach their roots. Layers are private, because they may contain setuid binaries.
	for _, d := range []struct {
		name string
		mode os.FileMode
	}{{"", 0o711}, {blobsName, 0o700}, {layersName, 0o700}, {KeptName, 0o700}, {imagesName, 0o700}, {rootsName, 0o711}} {
		path := filepath.Join(directory, d.name)
		if err := os.MkdirAll(path, d.mode); err != nil {
			return err
		}
		if err := os.Chmod(path, d.mode); err != nil {
			return err
		}
	}

	return nil
}

// Open locks the store, waiting for any previous process, and cleans up after a crash.
func Open(directory string) (*Store, error) {
	if err := Prepare(directory); err != nil {
		return nil, err
	}

	lock, err := lockFile(filepath.Join(directory, "lock"))
	if err != nil {
		return nil, err
	}

	s := &Store{directory: directory, lock: lock}
	s.roots.init(filepath.Join(directory, rootsName))
	s.floor = Floor(directory)

	// The unpacker of a killed store exits shortly afterwards, on EOF.
	for deadline := time.Now().Add(lockTimeout); ; time.Sleep(20 * time.Millisecond) {
		err = s.pruneLayers()
		if err == nil || time.Now().After(deadline) {
			break
		}
	}

	if err != nil {
		lock.Close()
		return nil, err
	}

	return s, nil
}

// Close releases the lock.
func (s *Store) Close() {
	s.afters.Wait()
	s.lock.Close()
}

func lockFile(path string) (*os.File, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}

	for deadline := time.Now().Add(lockTimeout); ; time.Sleep(20 * time.Millisecond) {
		if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
			return file, nil
		}
		if time.Now().After(deadline) {
			file.Close()
			return nil, fmt.Errorf("another process uses %s", path)
		}
	}
}

// room returns an error if free disk space is below the reserve.
func (s *Store) room() error { return CheckSpace(s.directory, s.floor, 0) }

// Floor returns the disk space in bytes that images must leave free.
func Floor(directory string) uint64 {
	disk, err := diskbudget.Measure(directory)
	if err != nil {
		disk.Total = math.MaxInt64
	}
	return uint64(diskbudget.Images.Of(disk.Total))
}

// NoSpace is the error of an operation that has failed for lack of disk space. Unlike ENOSPC, it can come from another process.
type NoSpace string

func (e NoSpace) Error() string { return string(e) }

// IsNoSpace reports whether an operation failed for lack of disk space.
func IsNoSpace(err error) bool { return errors.As(err, new(NoSpace)) || errors.Is(err, unix.ENOSPC) }

// RecordsDirectory returns the directory of a store that has one file for each image.
func RecordsDirectory(directory string) string { return filepath.Join(directory, imagesName) }

// CheckSpace returns an error if writing wanted bytes would leave less than floor free.
func CheckSpace(directory string, floor, wanted uint64) error {
	var stat unix.Statfs_t
	if err := unix.Statfs(directory, &stat); err != nil {
		return err
	}
	if free := stat.Bavail * uint64(stat.Bsize); free < floor+wanted {
		return NoSpace(fmt.Sprintf("the disk of %s has %d MiB left; %d MiB are needed and %d MiB are reserved: "+
			"free some space, for instance with `colloid images prune`", directory, free>>20, wanted>>20, floor>>20))
	}

	return nil
}

// Find returns an image and its configuration, or ErrAbsent.
func (s *Store) Find(digest manifest.Digest) (Image, manifest.Config, error) {
	r, err := s.load(digest)
	if err != nil {
		return Image{}, manifest.Config{}, err
	}
	config, _, _, err := manifest.ParseConfig(r.Config, len(r.Chain))
	return r.image(digest), config, err
}

// List returns all images, sorted by digest, with their use counts.
func (s *Store) List() ([]Image, error) {
	entries, err := os.ReadDir(filepath.Join(s.directory, imagesName))
	if err != nil {
		return nil, err
	}

	users := s.roots.users()
	var images []Image
	for _, entry := range entries {
		digest, err := manifest.ParseHex(entry.Name())
		if err != nil {
			continue // a temporary file left by a crash
		}

		r, err := s.load(digest)
		if err != nil {
			continue
		}

		image := r.image(digest)
		image.Users = users[digest]
		if info, err := entry.Info(); err == nil {
			image.StoredAt = info.ModTime()
		}

		images = append(images, image)
	}

	return images, nil
}

// Remove deletes an image and its unshared layers. It fails if the image is mounted.
func (s *Store) Remove(digest manifest.Digest) error {
	defer s.beginImport()()
	if err := s.remove(digest); err != nil {
		return err
	}
	return s.pruneLayers()
}

func (s *Store) remove(digest manifest.Digest) error {
	s.records.Lock()
	defer s.records.Unlock()

	if n := s.roots.users()[digest]; n > 0 {
		return refuse("image %s is in use here, instances: %d", digest, n)
	}

	err := os.Remove(s.recordPath(digest))
	if errors.Is(err, fs.ErrNotExist) {
		return ErrAbsent
	}

	return err
}

// pruneLayers removes staged layers and those that no image or mounted root uses. The caller must exclude imports.
func (s *Store) pruneLayers() error {
	needed, kept := map[string]bool{}, map[manifest.Digest]bool{}
	entries, err := os.ReadDir(filepath.Join(s.directory, imagesName))
	if err != nil {
		return err
	}

	for _, entry := range entries {
		path := filepath.Join(s.directory, imagesName, entry.Name())
		digest, err := manifest.ParseHex(entry.Name())
		if err != nil {
			_ = os.Remove(path)
			continue
		}

		r, err := s.load(digest)
		if err != nil {
			continue
		}

		for _, id := range r.Chain {
			needed[id] = true
		}

		r.blobs(digest, kept)
	}

	s.pruneKept(kept)
	layers := filepath.Join(s.directory, layersName)
	entries, err = os.ReadDir(layers)
	for _, entry := range entries {
		if needed[entry.Name()] {
			continue
		}

		// Rename first, so that a partly removed layer never looks complete.
		doomed := filepath.Join(layers, entry.Name())
		if !strings.HasPrefix(entry.Name(), stagePrefix) {
			next := filepath.Join(layers, stagePrefix+entry.Name())
			if os.Rename(doomed, next) != nil {
				continue
			}
			doomed = next
		}

		err = errors.Join(err, os.RemoveAll(doomed))
	}

	return err
}

// without returns the elements of list that are not in names.
func without(list, names []string) (left []string) {
	for _, name := range list {
		if !slices.Contains(names, name) {
			left = append(left, name)
		}
	}
	return left
}

// appendReference adds a name, evicting the oldest if the list is full.
func appendReference(list []string, reference string) []string {
	if reference == "" || slices.Contains(list, reference) {
		return list
	}
	list = append(list, reference)
	return list[max(0, len(list)-referencesMax):]
}
