package backup

import (
	"archive/tar"
	"bufio"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

// A synchronous volume is saved as a disk image, in files that tar and dd can put together; see docs/design/backups.md.
//
//	segments.tar     a part: up to partSegments segments, as members named OFFSET.SHA256
//	manifest.txt     a line "OFFSET.SHA256 PART" for each used segment of one state
//	differences.tar  VOLUME/OFFSET.SHA256 for each run of changed blocks, VOLUME/OFFSET.zeros.LENGTH for each run of freed
//	                 ones, and then VOLUME/end
//
// Offsets and lengths are decimal numbers of bytes. The last segment is padded with zeros.
const (
	segmentsFile = "segments.tar"
	manifestFile = "manifest.txt"

	zerosInfix = ".zeros."
	endMember  = "end"
)

type checksum = [sha256.Size]byte

func memberName(offset int64, sum checksum) string { return fmt.Sprintf("%d.%x", offset, sum) }

func parseMemberName(name string) (offset int64, sum checksum, err error) {
	number, digits, _ := strings.Cut(name, ".")
	offset, _ = strconv.ParseInt(number, 10, 64) // the comparison below rejects both kinds of error
	decoded, _ := hex.DecodeString(digits)
	copy(sum[:], decoded)

	if name != memberName(offset, sum) {
		return 0, sum, fmt.Errorf("%.100q is not an offset and a hash", name)
	}
	return offset, sum, nil
}

// writeMember adds a file to an archive. Equal files give equal bytes, so that restic stores them once.
func writeMember(archive *tar.Writer, name string, data []byte) error {
	if err := archive.WriteHeader(&tar.Header{Name: name, Size: int64(len(data)), Mode: 0o600}); err != nil {
		return fmt.Errorf("write the header of %s: %w", name, err)
	}
	_, err := archive.Write(data)
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

// readMember reads and verifies a member of a part or a difference. buffer has the size of a segment. data is nil for zeros.
func readMember(archive io.Reader, header *tar.Header, buffer []byte) (place blocks.Range, data []byte, err error) {
	name := path.Base(header.Name)
	offset, length, isZeros := strings.Cut(name, zerosInfix)

	var sum checksum
	if isZeros {
		place.Length, _ = strconv.ParseInt(length, 10, 64) // an invalid one does not fit
		place.Offset, err = strconv.ParseInt(offset, 10, 64)
	} else {
		place.Length = header.Size
		place.Offset, sum, err = parseMemberName(name)
	}

	if err != nil || !place.Fits(blocks.ImageMax) || place.End() > blocks.Segment(place.Offset).End() {
		return place, nil, fmt.Errorf("the member %.100q is invalid", name)
	}
	if isZeros {
		return place, nil, nil
	}

	data = buffer[:place.Length]
	if _, err := io.ReadFull(archive, data); err != nil {
		return place, nil, fmt.Errorf("read %.200q: %w", header.Name, err)
	}
	if sha256.Sum256(data) != sum {
		return place, nil, fmt.Errorf("the blocks at byte %d do not match their hash", place.Offset)
	}
	return place, data, nil
}

// manifest has the used segments of a disk image, by offset.
type manifest map[int64]segment

type segment struct {
	sum  checksum
	part string // the ID of the part that stores it
}

func (m manifest) offsets() []int64 { return slices.Sorted(maps.Keys(m)) }

// parts returns the IDs of the parts that the manifest needs, in order.
func (m manifest) parts() []string {
	ids := map[string]bool{}
	for _, s := range m {
		ids[s.part] = true
	}
	return slices.Sorted(maps.Keys(ids))
}

// where returns the segments that meet a condition.
func (m manifest) where(condition func(offset int64, s segment) bool) manifest {
	selected := manifest{}
	for offset, s := range m {
		if condition(offset, s) {
			selected[offset] = s
		}
	}
	return selected
}

func (m manifest) write(to io.Writer) error {
	output := bufio.NewWriter(to)
	for _, offset := range m.offsets() {
		fmt.Fprintln(output, memberName(offset, m[offset].sum), m[offset].part)
	}
	return output.Flush()
}

func parseManifest(text io.Reader) (manifest, error) {
	m := manifest{}
	lines := bufio.NewScanner(text)
	for lines.Scan() && lines.Err() == nil {
		name, part, _ := strings.Cut(lines.Text(), " ")
		offset, sum, err := parseMemberName(name)
		if err != nil {
			return nil, err
		}

		_, isRepeated := m[offset]
		place := blocks.Segment(offset)
		if isRepeated || place.Offset != offset || !place.Fits(blocks.ImageMax) || !isID(part) {
			return nil, fmt.Errorf("the line for byte %d is invalid", offset)
		}
		m[offset] = segment{sum, strings.Clone(part)}
	}

	if err := lines.Err(); err != nil {
		return nil, fmt.Errorf("read the manifest: %w", err)
	}
	return m, nil
}

// writeDifference adds the blocks that have changed since a saved state to differencesFile, and returns their bytes. A
// failure to read them is a sourceError, and leaves the archive valid for the other volumes.
func writeDifference(archive *tar.Writer, volume string, d disk, base api.BackupVolume) (written uint64, err error) {
	changed, err := changesSince(d, base)
	if err == nil && changed == nil {
		err = fmt.Errorf("compare it with its last backup: %w", errSnapshotGone)
	}
	if err != nil {
		return 0, sourceError{err}
	}
	return writeChanges(archive, volume, d, changed)
}

// writeChanges is like writeDifference for the given blocks.
func writeChanges(archive *tar.Writer, volume string, d disk, changed blocks.Set) (written uint64, err error) {
	// A database changes many short runs, so they are requested in batches.
	var batch []blocks.Range
	var batchBytes int64
	for run := range changed.Runs() {
		if batchBytes+run.Length > blocks.SegmentSize {
			if err := writeRuns(archive, volume, d, batch); err != nil {
				return 0, err
			}
			batch, batchBytes = nil, 0
		}

		for _, used := range run.Where(d.used().Has) {
			batch = append(batch, used)
			batchBytes += used.Length
			written += uint64(used.Length)
		}

		for _, freed := range run.Where(d.used().Lacks) {
			name := fmt.Sprintf("%s/%d%s%d", volume, freed.Offset, zerosInfix, freed.Length)
			if err := writeMember(archive, name, nil); err != nil {
				return 0, err
			}
		}
	}

	if err := writeRuns(archive, volume, d, batch); err != nil {
		return 0, err
	}
	return written, writeMember(archive, volume+"/"+endMember, nil)
}

func writeRuns(archive *tar.Writer, volume string, d disk, runs []blocks.Range) error {
	data, err := d.read(runs)
	if err != nil {
		return sourceError{err}
	}

	for _, run := range runs {
		content := data[:run.Length]
		if err := writeMember(archive, volume+"/"+memberName(run.Offset, sha256.Sum256(content)), content); err != nil {
			return err
		}
		data = data[run.Length:]
	}
	return nil
}
