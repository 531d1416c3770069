package backup

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"io"
	"testing"

	"colloid.net/ipc/blocks"
)

func TestWriteAheadPassesOnAllDataAndEitherError(t *testing.T) {
	data := make([]byte, 3*blocks.SegmentSize+7)
	rand.Read(data)
	produce := func(result error) func(io.Writer) error {
		return func(to io.Writer) error {
			_, err := to.Write(data)
			return cmp.Or(err, result)
		}
	}

	for _, want := range []error{nil, errors.New("the volume has failed"), io.EOF} {
		var got bytes.Buffer
		if err := writeAhead(&got, produce(want)); !errors.Is(err, want) || !bytes.Equal(got.Bytes(), data) {
			t.Errorf("got %d of %d bytes and the error %v, want %v", got.Len(), len(data), err, want)
		}
	}

	reader, closed := io.Pipe()
	want := errors.New("restic has exited")
	reader.CloseWithError(want)
	if err := writeAhead(closed, produce(nil)); err != want {
		t.Errorf("got the error %v, want %v", err, want)
	}
}
