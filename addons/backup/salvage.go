package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"fmt"
	"io"
	"path"

	"colloid.net/ipc/blocks"
)

// restic stops reading a file at the first damaged byte. After "restic repair snapshots", it delivers the file without the lost
// data, so the rest lies at unknown offsets. A salvage finds the later members by their headers, and trusts only their hashes.
//
// An error of restic still ends a salvage. Otherwise a broken connection would turn into zeros in a volume.

// salvagedMember is a member of a part or a difference that has been verified.
type salvagedMember struct {
	name       string
	place      blocks.Range // empty for endMember
	data       []byte       // nil for zeros
	followsGap bool
}

// salvageArchive passes the intact members of an archive to visit. buffer has the size of a segment.
func salvageArchive(file io.Reader, buffer []byte, visit func(salvagedMember) error) error {
	const magicOffset = 257
	const memberMax = tarBlockSize + blocks.SegmentSize

	scanner := bufio.NewScanner(file)
	scanner.Buffer(make([]byte, 2*memberMax), 2*memberMax)

	var member salvagedMember
	var hasGap bool
	scanner.Split(func(data []byte, atEOF bool) (advance int, token []byte, _ error) {
		for rest := data; len(rest) >= memberMax || (atEOF && len(rest) >= tarBlockSize); rest = data[advance:] {
			var isIntact bool
			member, isIntact = decodeMember(rest, buffer)
			if isIntact {
				return advance + tarBlockSize + len(member.data), rest, nil
			}

			hasGap = true
			next := bytes.Index(rest[magicOffset+1:], []byte("ustar"))
			if next < 0 {
				next = len(rest) - tarBlockSize
			}
			advance += next + 1
		}
		return advance, nil, nil
	})

	for scanner.Scan() {
		member.followsGap, hasGap = hasGap, false
		if err := visit(member); err != nil {
			return err
		}
	}
	if err := scanner.Err(); err != nil {
		return fmt.Errorf("%w; restic reads past damaged data only after the repair that `colloid backups verify` describes", err)
	}
	return nil
}

// decodeMember returns the member with which data begins, if that verifies.
func decodeMember(data, buffer []byte) (m salvagedMember, isIntact bool) {
	header, err := tar.NewReader(bytes.NewReader(data[:tarBlockSize])).Next()
	if err != nil {
		return m, false
	}

	m.name = header.Name
	if path.Base(m.name) != endMember {
		m.place, m.data, err = readMember(bytes.NewReader(data[tarBlockSize:]), header, buffer)
	}
	return m, err == nil
}

// salvagePart is like readPart, but reports the missing segments as lost.
func (a *assembler) salvagePart(file io.Reader, wanted manifest) error {
	err := salvageArchive(file, a.buffer, func(m salvagedMember) error {
		if s, isWanted := wanted[m.place.Offset]; !isWanted || m.name != memberName(m.place.Offset, s.sum) {
			return a.put(0, nil)
		}

		delete(wanted, m.place.Offset)
		return a.pass(m.place, m.data)
	})
	if err != nil {
		return err
	}

	for _, offset := range wanted.offsets() {
		for _, run := range blocks.Segment(offset).Where(a.isUndecided) {
			if err := a.lose(run); err != nil {
				return err
			}
		}
	}
	return nil
}

// salvageDifference is like readDifference. Nothing lists the missing changes, but the members with data are in ascending order.
// So the blocks between the two around a gap are reported as lost, and keep their earlier content.
func (a *assembler) salvageDifference(file io.Reader) error {
	var end int64 // of the last data
	var hasGap, isComplete bool
	closeGap := func(next int64) error {
		next = min(next, a.size)
		if !hasGap || next <= end {
			return nil
		}

		hasGap = false
		return a.lose(blocks.Range{Offset: end, Length: next - end})
	}

	err := salvageArchive(file, a.buffer, func(m salvagedMember) error {
		hasGap = hasGap || m.followsGap
		if path.Dir(m.name) != a.volume {
			return nil
		}

		isComplete = path.Base(m.name) == endMember
		if m.data != nil {
			if err := closeGap(m.place.Offset); err != nil {
				return err
			}
			end = m.place.End()
		}
		return a.pass(m.place, m.data)
	})
	if err != nil {
		return err
	}

	hasGap = hasGap || !isComplete
	return closeGap(a.size)
}

// sharesDifferences reports whether the entry's differencesFile may have data of other volumes than one. Such a file is not salvaged,
// because a neighbour could have stored data that looks like members.
func (e *entry) sharesDifferences(volume string) bool {
	for name, l := range e.links {
		if name != volume && l.piece != pieceNone {
			return true
		}
	}
	return len(e.Missing) > 0
}
