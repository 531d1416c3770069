package volumepb

import (
	"bufio"
	"bytes"
	"io"
	"testing"
)

func FuzzDownload(f *testing.F) {
	var valid bytes.Buffer
	for _, reply := range []*Reply{{Data: []byte("chunk")}, {}, {Done: true}} {
		NewConn(&valid).Send(reply)
	}
	f.Add(valid.Bytes())
	f.Add([]byte{2, 0x1a, 9})

	f.Fuzz(func(t *testing.T, stream []byte) {
		var received []byte
		conn := &Conn{r: bufio.NewReader(bytes.NewReader(stream)), w: io.Discard}
		err := conn.Download(&Request{}, func(data []byte) error {
			received = append(received, data...)
			return nil
		})

		if bytes.Equal(stream, valid.Bytes()) && (err != nil || string(received) != "chunk") {
			t.Fatalf("received %q, %v", received, err)
		}
	})
}
