package blocks

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"sync"

	"colloid.net/ipc/volumepb"
)

// OffersMax limits the offers that wait for their answers.
const OffersMax = 64

// The answers to an offer.
const (
	answerSend byte = iota
	answerSkip
)

// Offer describes a segment that the receiver may have already.
type Offer struct {
	Offset int64
	// Sum is the SHA-256 of the segment, with zeros in place of the excluded blocks.
	Sum [sha256.Size]byte
}

// Offer returns the offsets of the segments that the receiver has. The offers do not concern the excluded blocks, and the caller must
// send no other blocks of the returned segments.
func (w *Writer) Offer(offers []Offer, excluded Set) (skipped []int64, err error) {
	for batch := range slices.Chunk(offers, OffersMax) {
		for _, o := range batch {
			if err := w.send(&volumepb.Blocks{Offset: o.Offset, Offer: o.Sum[:], Excluded: excluded.Bitmap(o.Offset)}); err != nil {
				return nil, err
			}
		}

		answers := make([]byte, len(batch))
		if _, err := io.ReadFull(w.answers, answers); err != nil {
			return nil, fmt.Errorf("ask which segments the volume has: %w", err)
		}

		for i, o := range batch {
			if answers[i] == answerSkip {
				w.checksum.add(o.Offset, slices.Concat(o.Sum[:], excluded.Bitmap(o.Offset)))
				skipped = append(skipped, o.Offset)
			}
		}
	}
	return skipped, nil
}

func (r *Receiver) answer(offer *volumepb.Blocks, sender io.Writer) error {
	segment := Segment(offer.Offset)
	if segment.Offset != offer.Offset || !segment.Fits(ImageMax) {
		return fmt.Errorf("the offer for byte %d is invalid", offer.Offset)
	}
	if !r.has(offer) {
		_, err := sender.Write([]byte{answerSend})
		return err
	}

	r.checksum.add(offer.Offset, slices.Concat(offer.Offer, offer.Excluded))
	hasData := func(block Range) bool { return !IsZero(block.In(r.segment, segment.Offset)) }
	for _, run := range segment.Where(hasData) {
		r.covered.Add(run)
		if r.Skip != nil {
			r.Skip(run.Length)
		}
	}

	_, err := sender.Write([]byte{answerSkip})
	return err
}

// has reports whether Present has the offered blocks, and leaves them in r.segment.
func (r *Receiver) has(offer *volumepb.Blocks) bool {
	if r.segment == nil {
		r.segment = make([]byte, SegmentSize)
	}

	inside := min(SegmentSize, max(0, r.Size-offer.Offset))
	clear(r.segment[inside:])
	if _, err := r.Present.ReadAt(r.segment[:inside], offer.Offset); err != nil {
		return false // damage is a reason to restore a backup
	}

	sum := SumExcept(r.segment, offer.Excluded)
	return bytes.Equal(sum[:], offer.Offer)
}

// SumExcept zeroes the blocks of a segment that are in a bitmap from [Set.Bitmap], and returns the SHA-256 of the result.
func SumExcept(segment, excluded []byte) [sha256.Size]byte {
	for offset := int64(0); offset+Size <= int64(len(segment)); offset += Size {
		_, index, bit := position(offset)
		if index < int64(len(excluded)) && excluded[index]&bit != 0 {
			clear(segment[offset:][:Size])
		}
	}

	// All segments of a new volume are empty.
	if len(segment) == SegmentSize && bytes.Count(segment, []byte{0}) == SegmentSize {
		return emptySum()
	}
	return sha256.Sum256(segment)
}

var emptySum = sync.OnceValue(func() [sha256.Size]byte { return sha256.Sum256(make([]byte, SegmentSize)) })
