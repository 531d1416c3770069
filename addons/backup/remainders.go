package backup

import (
	"crypto/sha256"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/internal/ratelog"
)

const (
	remaindersFile = "remainders"
	remainderSize  = 2 * sha256.Size // of a key and its value
	// remaindersMax limits the file, in bytes. That is enough for every segment of the largest volume.
	remaindersMax = 32 << 20
)

// remainders caches the hashes of what differences leave of segments.
//
// A restored segment matches its hash in the manifest only if no later difference has changed it, and a database changes most segments.
// Without these hashes, an interrupted restore of a database would download every part again. A lost or garbled entry costs only that.
type remainders struct {
	sums map[checksum]checksum // by remainderKey
	file *os.File              // nil if it cannot be used
}

func remainderKey(segment checksum, excluded []byte) checksum {
	return sha256.Sum256(slices.Concat(segment[:], excluded))
}

// openRemainders reads the cache in a directory. The caller must close the result.
func openRemainders(directory string) *remainders {
	r := &remainders{sums: map[checksum]checksum{}}
	if err := r.load(filepath.Join(directory, remaindersFile)); err != nil {
		slog.Warn("cannot read the hashes of earlier restores, so more may be downloaded", "error", err)
	}
	return r
}

func (r *remainders) load(path string) (err error) {
	r.file, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}

	records, err := io.ReadAll(r.file)
	if err != nil {
		return err
	}

	whole := len(records) - len(records)%remainderSize
	kept := records[max(0, whole-remaindersMax):whole]
	for record := range slices.Chunk(kept, remainderSize) {
		r.sums[checksum(record)] = checksum(record[sha256.Size:])
	}
	if len(kept) == len(records) {
		return nil
	}

	if err := r.file.Truncate(0); err != nil {
		return err
	}
	_, err = r.file.Write(kept)
	return err
}

// find returns the hash of a segment without some blocks; see blocks.SumExcept.
func (r *remainders) find(segment checksum, excluded []byte) (sum checksum, isKnown bool) {
	if excluded == nil {
		return segment, true
	}

	sum, isKnown = r.sums[remainderKey(segment, excluded)]
	return sum, isKnown
}

func (r *remainders) add(segment checksum, excluded []byte, sum checksum) {
	key := remainderKey(segment, excluded)
	if r.sums[key] == sum {
		return
	}

	r.sums[key] = sum
	if _, err := r.file.Write(slices.Concat(key[:], sum[:])); err != nil {
		ratelog.Warn("cannot record the progress of a restore, so an interruption would repeat more", "error", err)
	}
}

func (r *remainders) close() { r.file.Close() }
