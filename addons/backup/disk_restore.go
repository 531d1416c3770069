package backup

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

// pieceError reports a file of the repository that cannot be read or does not verify.
type pieceError struct {
	entry *entry
	file  string
	cause error
}

func (e *pieceError) Error() string {
	return fmt.Sprintf("read %s of %s: %v", e.file, e.entry.ID, e.cause)
}
func (e *pieceError) Unwrap() error { return e.cause }

func loadManifest(ctx context.Context, from storage, e *entry) (m manifest, err error) {
	err = eachFile(ctx, from, []*entry{e}, manifestFile, func(_ *entry, text io.Reader) error {
		m, err = parseManifest(text)
		if err == nil && !slices.Equal(m.parts(), slices.Sorted(slices.Values(e.checkpoint.parts))) {
			return errors.New("its tags name other parts")
		}
		return err
	})
	return m, err
}

// dumpDisk sends the disk image of a transfer as a stream of package blocks.
func dumpDisk(ctx context.Context, from storage, known catalog, t api.Transfer, sums *remainders, receiver io.ReadWriter) error {
	backup, volume := known.byID()[t.Backup], t.Source
	state, _ := backup.Volume(volume)
	pieces := backup.chain(volume, known.byID())

	stream := blocks.NewWriter(receiver, state.DiskSize)
	a := newAssembler(volume, state.DiskSize, stream.Put)
	a.offer = stream.Offer
	a.remainders = sums
	if t.Salvage {
		a.lose = stream.Lose
	}

	for _, r := range lostRanges(state.Loss) {
		if err := stream.Lose(r); err != nil {
			return err
		}
	}

	segments, err := loadManifest(ctx, from, pieces[0])
	if err == nil {
		err = a.run(ctx, from, known, pieces[1:], segments)
	}

	if damage, ok := errors.AsType[*pieceError](err); ok {
		_ = stream.Abandon(known.fallback(backup, volume, damage.entry)) // the damage is the error to report
	}
	if err != nil {
		return err
	}
	return stream.Finish()
}

// assembler puts a disk image together. It reads the newest piece first, and takes each block from the first piece that has it.
// A restore therefore transfers and writes a block once, however often a database has changed it.
type assembler struct {
	volume  string
	size    int64
	put     func(offset int64, data []byte) error // as blocks.Writer.Put
	lose    func(blocks.Range) error              // as blocks.Writer.Lose; nil unless this is a salvage
	decided blocks.Set
	buffer  []byte

	// These are nil in a check, which must read everything.
	offer      func([]blocks.Offer, blocks.Set) ([]int64, error) // as blocks.Writer.Offer
	remainders *remainders
}

func newAssembler(volume string, size int64, put func(int64, []byte) error) *assembler {
	return &assembler{volume: volume, size: size, put: put, decided: blocks.Set{}, buffer: make([]byte, blocks.SegmentSize)}
}

// run reads some differences, which are given oldest first, and the segments of the checkpoint that precedes them.
func (a *assembler) run(ctx context.Context, from storage, known catalog, differences []*entry, segments manifest) error {
	differences = slices.Clone(differences)
	slices.Reverse(differences)
	err := eachFile(ctx, from, differences, differencesFile, func(e *entry, file io.Reader) error {
		if a.lose != nil && !e.sharesDifferences(a.volume) {
			return a.salvageDifference(file)
		}
		return a.readDifference(file)
	})
	if err != nil {
		return err
	}

	byID := known.byID()
	for _, id := range segments.parts() {
		wanted := segments.where(func(_ int64, s segment) bool { return s.part == id })
		if err := a.skipPresent(wanted); err != nil {
			return err
		}
		if len(wanted) == 0 {
			continue
		}

		err := eachFile(ctx, from, []*entry{byID[id]}, segmentsFile, func(_ *entry, file io.Reader) error {
			if a.lose != nil {
				return a.salvagePart(file, wanted)
			}
			return a.readPart(file, wanted)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// skipPresent removes the segments that the receiver has, and those that the differences have replaced.
func (a *assembler) skipPresent(wanted manifest) error {
	if a.offer == nil {
		return nil
	}

	var offers []blocks.Offer
	for _, offset := range wanted.offsets() {
		sum, isKnown := a.remainders.find(wanted[offset].sum, a.decided.Bitmap(offset))
		switch {
		case len(blocks.Segment(offset).Where(a.isUndecided)) == 0:
			delete(wanted, offset)
		case isKnown:
			offers = append(offers, blocks.Offer{Offset: offset, Sum: sum})
		}
	}

	skipped, err := a.offer(offers, a.decided)
	for _, offset := range skipped {
		delete(wanted, offset)
	}
	return err
}

func (a *assembler) readDifference(file io.Reader) error {
	for archive := tar.NewReader(file); ; {
		header, err := archive.Next()
		switch {
		case err == io.EOF:
			return fmt.Errorf("the changes of %s are incomplete", a.volume)
		case err != nil:
			return fmt.Errorf("read the archive of changes: %w", err)
		case path.Dir(header.Name) != a.volume:
			continue
		case path.Base(header.Name) == endMember:
			return a.put(0, nil)
		}

		if err := a.take(archive, header); err != nil {
			return err
		}
	}
}

// readPart reads the wanted segments, and removes them from the manifest. A base also has segments that have changed since.
func (a *assembler) readPart(file io.Reader, wanted manifest) error {
	for archive := tar.NewReader(file); len(wanted) > 0; {
		header, err := archive.Next()
		if err == io.EOF {
			return fmt.Errorf("%d segments are missing", len(wanted))
		}
		if err != nil {
			return fmt.Errorf("read the archive of segments: %w", err)
		}

		offset, sum, err := parseMemberName(header.Name)
		if s, isWanted := wanted[offset]; err == nil && isWanted && s.sum == sum {
			delete(wanted, offset)
			err = a.takeSegment(archive, header, sum)
		}
		if err != nil {
			return err
		}

		if err := a.put(0, nil); err != nil {
			return err
		}
	}
	return nil
}

// take verifies a member, and passes it on.
func (a *assembler) take(archive io.Reader, header *tar.Header) error {
	place, data, err := readMember(archive, header, a.buffer)
	if err != nil {
		return err
	}
	return a.pass(place, data)
}

// takeSegment is like take for a member of a part, which has the given hash.
func (a *assembler) takeSegment(archive io.Reader, header *tar.Header, sum checksum) error {
	place, data, err := readMember(archive, header, a.buffer)
	if err != nil {
		return err
	}

	if excluded := a.decided.Bitmap(place.Offset); excluded != nil && a.remainders != nil {
		a.remainders.add(sum, excluded, blocks.SumExcept(data, excluded))
	}
	return a.pass(place, data)
}

func (a *assembler) isUndecided(block blocks.Range) bool {
	return block.Offset < a.size && a.decided.Lacks(block)
}

// pass sends the blocks of a range that no newer piece has. data is nil for zeros.
func (a *assembler) pass(place blocks.Range, data []byte) error {
	for _, run := range place.Where(a.isUndecided) {
		a.decided.Add(run)
		if data == nil {
			continue
		}
		if err := a.put(run.Offset, run.In(data, place.Offset)); err != nil {
			return err
		}
	}
	return nil
}
