// Package cas is a content-addressed store of chunks, named by their BLAKE3 hash.
//
// Each chunk is a file in one of 256 bucket directories. It gets its name only after its content is durable, so a crash
// never leaves a torn chunk. Reads may run concurrently with each other and with the single writer.
package cas

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/zeebo/blake3"
	"golang.org/x/sys/unix"

	"colloid.net/internal/ratelog"
	"colloid.net/volumed/disk"
)

const (
	// HashSize is the size of a Hash in bytes.
	HashSize = 32
	// ChunkMax is the size of the largest chunk in bytes.
	ChunkMax = 256 << 10
	// Buckets is the number of buckets. A chunk's bucket is the first byte of its hash.
	Buckets = 256

	pendingMax    = 4096 // chunks that a crash may discard
	syncEachMax   = 256  // beyond this many files, one syncfs is cheaper than an fsync for each
	quarantineMax = 256
)

// Hash identifies a chunk or a snapshot.
type Hash [HashSize]byte

// Sum returns the hash of data.
func Sum(data []byte) Hash { return blake3.Sum256(data) }

// String returns the hash in hexadecimal.
func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// HashOf converts bytes to a Hash. It returns the zero Hash if the length is wrong.
func HashOf(b []byte) Hash {
	if len(b) != HashSize {
		return Hash{}
	}
	return Hash(b)
}

// ErrMissing reports a chunk that is absent or was found corrupt.
var ErrMissing = errors.New("missing or corrupt chunk")

// Store is a directory of chunks.
type Store struct {
	// Reserve is the free space that writes must leave, as for disk.CheckSpace. It belongs to the writer.
	Reserve int64
	// Faults counts the reads that returned ErrMissing.
	Faults atomic.Int64
	// Added counts the bytes of the new chunks that Put has stored. It belongs to the writer.
	Added int64

	directory string
	pending   map[Hash]bool
	absent    map[Hash]int64 // see DryRun; nil in a real store
}

// Open opens or creates a store and discards unfinished writes.
func Open(directory string) (*Store, error) {
	s := &Store{directory: directory, pending: map[Hash]bool{}}
	if err := os.MkdirAll(s.incoming(""), 0o700); err != nil {
		return nil, err
	}

	entries, err := os.ReadDir(s.incoming(""))
	for _, entry := range entries {
		err = errors.Join(err, os.Remove(s.incoming(entry.Name())))
	}

	return s, err
}

func (s *Store) incoming(name string) string { return s.directory + "/incoming/" + name }
func (s *Store) bucket(n byte) string        { return s.directory + "/" + hex.EncodeToString([]byte{n}) }

// Path returns the file that holds a chunk.
func (s *Store) Path(h Hash) string { return s.bucket(h[0]) + "/" + h.String() }

// Has reports whether a chunk is stored, without verifying it.
func (s *Store) Has(h Hash) bool {
	var stat unix.Stat_t
	return unix.Stat(s.Path(h), &stat) == nil
}

// DryRun returns a store with the same chunks whose Put writes nothing, but enters the size of each new chunk in absent.
func (s *Store) DryRun(absent map[Hash]int64) *Store {
	return &Store{directory: s.directory, absent: absent}
}

// Put adds a chunk of 1 to ChunkMax bytes. It is readable and durable after Flush.
func (s *Store) Put(data []byte) (Hash, error) {
	if len(data) == 0 || len(data) > ChunkMax {
		return Hash{}, fmt.Errorf("invalid chunk size %d", len(data))
	}

	h := Sum(data)
	if s.pending[h] || s.Has(h) {
		return h, nil
	}
	if s.absent != nil {
		s.absent[h] = int64(len(data))
		return h, nil
	}
	if err := disk.CheckSpace(s.directory, int64(len(data)), s.Reserve); err != nil {
		return h, err
	}

	disk.Step()
	if err := os.WriteFile(s.incoming(h.String()), data, 0o600); err != nil {
		os.Remove(s.incoming(h.String()))
		return h, err
	}

	s.Added += int64(len(data))
	return h, s.addPending(h)
}

// Take moves a chunk here from a store on the same file system. It is readable and durable after Flush.
func (s *Store) Take(from *Store, h Hash) error {
	if s.pending[h] || s.Has(h) {
		return nil
	}
	if err := os.Rename(from.Path(h), s.incoming(h.String())); err != nil {
		return err
	}
	return s.addPending(h)
}

func (s *Store) addPending(h Hash) error {
	s.pending[h] = true
	if len(s.pending) >= pendingMax {
		return s.Flush()
	}
	return nil
}

// Flush makes the chunks of earlier calls to Put durable. If it fails, they must be put again.
func (s *Store) Flush() error {
	if len(s.pending) == 0 {
		return nil
	}
	defer func() {
		for h := range s.pending {
			os.Remove(s.incoming(h.String()))
		}
		clear(s.pending)
	}()

	var files []string
	for h := range s.pending {
		files = append(files, s.incoming(h.String()))
	}

	if err := s.sync(files); err != nil {
		return err
	}

	var seen [Buckets]bool
	directories := []string{s.directory}
	for h := range s.pending {
		if !seen[h[0]] {
			seen[h[0]], directories = true, append(directories, s.bucket(h[0]))
			if err := os.MkdirAll(s.bucket(h[0]), 0o700); err != nil {
				return err
			}
		}

		disk.Step()
		if err := unix.Rename(s.incoming(h.String()), s.Path(h)); err != nil {
			return fmt.Errorf("store chunk: %w", err)
		}

		delete(s.pending, h)
	}

	return s.sync(directories)
}

func (s *Store) sync(paths []string) error {
	if len(paths) > syncEachMax {
		return disk.SyncFS(s.directory)
	}
	return disk.SyncAll(paths)
}

// Buffer is large enough for Get to detect an oversized file.
type Buffer [ChunkMax + 1]byte

// Get reads and verifies a chunk. A corrupt chunk is moved to quarantine and reported as ErrMissing.
func (s *Store) Get(h Hash, buffer *Buffer) ([]byte, error) {
	file, err := os.Open(s.Path(h))
	if err == nil {
		defer file.Close()

		n, err := io.ReadFull(file, buffer[:])
		if Sum(buffer[:n]) == h {
			return buffer[:n], nil
		}

		reachedEnd := err == nil || err == io.EOF || err == io.ErrUnexpectedEOF
		if !reachedEnd && !errors.Is(err, unix.EIO) { // an unreadable chunk counts as corrupt
			return nil, err
		}

		s.quarantine(h)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	s.Faults.Add(1)
	return nil, fmt.Errorf("%w %.12s", ErrMissing, h)
}

func (s *Store) quarantine(h Hash) {
	directory := filepath.Join(s.directory, "quarantine")
	_ = os.Mkdir(directory, 0o700) // if this fails, the chunk is deleted below
	entries, _ := os.ReadDir(directory)
	if len(entries) < quarantineMax && os.Rename(s.Path(h), filepath.Join(directory, h.String())) == nil {
		return
	}

	if err := os.Remove(s.Path(h)); err != nil {
		ratelog.Warn("cannot delete a corrupt chunk", "error", err)
	}
}

// Bucket returns the concatenated hashes of a bucket, in ascending order.
func (s *Store) Bucket(n byte) ([]byte, error) {
	entries, err := os.ReadDir(s.bucket(n))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	var hashes []byte
	for _, entry := range entries {
		if h, err := hex.DecodeString(entry.Name()); err == nil && len(h) == HashSize {
			hashes = append(hashes, h...)
		}
	}

	return hashes, err
}

// Roots returns the concatenated hashes of all bucket listings. Stores with an equal root have the same chunks there.
func (s *Store) Roots() ([]byte, error) {
	var roots []byte
	for n := range Buckets {
		hashes, err := s.Bucket(byte(n))
		if err != nil {
			return nil, err
		}
		root := Sum(hashes)
		roots = append(roots, root[:]...)
	}

	return roots, nil
}

// Each calls visit for every stored chunk and stops at the first error.
func (s *Store) Each(visit func(Hash) error) error {
	for n := range Buckets {
		hashes, err := s.Bucket(byte(n))
		for ; err == nil && len(hashes) > 0; hashes = hashes[HashSize:] {
			err = visit(Hash(hashes))
		}
		if err != nil {
			return err
		}
	}

	return nil
}

// Marks is a set of hash prefixes. A collision only keeps a chunk longer than necessary.
type Marks map[[8]byte]struct{}

// Add marks a chunk as referenced.
func (m Marks) Add(h Hash) { m[[8]byte(h[:])] = struct{}{} }

// Has reports whether a chunk is marked.
func (m Marks) Has(h Hash) bool {
	_, marked := m[[8]byte(h[:])]
	return marked
}

// Sweep deletes all chunks that are not marked.
func (s *Store) Sweep(marks Marks) error {
	return s.Each(func(h Hash) error {
		if marks.Has(h) {
			return nil
		}
		disk.Step()
		return os.RemoveAll(s.Path(h))
	})
}
