package blocks

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"
)

func streamOf(image []byte) []byte {
	var stream bytes.Buffer
	w := NewWriter(&stream, int64(len(image)))
	w.Put(Size, image[Size:])
	w.Put(0, nil)
	w.Put(0, image[:Size])
	w.Finish()
	return stream.Bytes()
}

func imageOf(stream []byte, size int) ([]byte, error) {
	image := make([]byte, size)
	put := func(offset int64, data []byte) error {
		copy(image[offset:][:len(data)], data)
		return nil
	}

	sender := struct {
		io.Reader
		io.Writer
	}{bytes.NewReader(stream), io.Discard}
	_, err := Receiver{Size: int64(size), Present: bytes.NewReader(image), Put: put}.Read(sender)
	return image, err
}

func TestOnlyAnIntactStreamIsAccepted(t *testing.T) {
	image := bytes.Repeat([]byte{7}, 3*recordMax)
	clear(image[2*Size : 9*Size])
	stream := streamOf(image)
	if got, err := imageOf(stream, len(image)); err != nil || !bytes.Equal(got, image) || len(stream) >= len(image) {
		t.Fatalf("a stream of %d bytes gives another image, or %v", len(stream), err)
	}

	flipped := slices.Clone(stream)
	flipped[100]++
	for _, damaged := range [][]byte{nil, stream[:len(stream)-1], flipped, streamOf(image[Size:])} {
		if _, err := imageOf(damaged, len(image)); !errors.As(err, new(*DamageError)) {
			t.Errorf("a stream of %d bytes: got %v", len(damaged), err)
		}
	}
}

func TestRunsEndAtSegments(t *testing.T) {
	s := Set{}
	s.Add(Range{SegmentSize - Size, 2 * Size})
	s.Add(Range{SegmentSize + Size, Size})
	if got, want := slices.Collect(s.Runs()), []Range{{SegmentSize - Size, Size}, {SegmentSize, 2 * Size}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func FuzzRead(f *testing.F) {
	f.Add(streamOf(bytes.Repeat([]byte{7}, 2*Size)))
	f.Fuzz(func(t *testing.T, stream []byte) {
		if _, err := imageOf(stream, 2*Size); err != nil && !errors.As(err, new(*DamageError)) {
			t.Error(err)
		}
	})
}
