// Package volumepb defines volumed's messages: its connection to meshd, its streams and its snapshot format.
package volumepb

//go:generate protoc -I. --go_out=. --go_opt=paths=source_relative volume.proto

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

const (
	// MessageMax is the largest message on a stream, in bytes.
	MessageMax = 4 << 20
	dataMax    = 256 << 10
)

// Conn exchanges length-prefixed messages over a stream. One goroutine may send while another receives.
type Conn struct {
	r *bufio.Reader
	w io.Writer
}

// NewConn returns a Conn that uses stream.
func NewConn(stream io.ReadWriter) *Conn {
	return &Conn{r: bufio.NewReaderSize(stream, 2*dataMax), w: stream}
}

// sendBuffers keeps a transfer from making as much garbage as it sends.
var sendBuffers = sync.Pool{New: func() any { return new([]byte) }}

// Send writes one message.
func (c *Conn) Send(m proto.Message) error { return WriteDelimited(c.w, m) }

// WriteDelimited writes a length-prefixed message with a single call.
func WriteDelimited(w io.Writer, m proto.Message) error {
	buffer := sendBuffers.Get().(*[]byte)
	defer sendBuffers.Put(buffer)

	prefix := protowire.AppendVarint((*buffer)[:0], uint64(proto.Size(m)))
	encoded, err := proto.MarshalOptions{}.MarshalAppend(prefix, m)
	if err != nil {
		return err
	}

	*buffer = encoded
	_, err = w.Write(encoded)
	return err
}

// Receive reads one message. The end of the stream is io.ErrUnexpectedEOF.
func (c *Conn) Receive(m proto.Message) error {
	err := ReadDelimited(c.r, MessageMax, m)
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// fieldsMax limits the top-level fields of a message, because each element of a repeated field takes about 50 times its
// smallest encoding in memory. It exceeds the attributes of one file and the snapshots of one group.
const fieldsMax = 65536

// ReadDelimited reads a length-prefixed message of at most limit bytes from an untrusted source. Its memory grows with
// the bytes that arrive, not with the length claimed. It returns io.EOF only if r ends before the message begins.
func ReadDelimited(r *bufio.Reader, limit uint64, m proto.Message) error {
	return readDelimited(r, limit, func(raw []byte) error { return proto.Unmarshal(raw, m) })
}

// readDelimited passes the next message to decode, which must not keep it.
func readDelimited(r *bufio.Reader, limit uint64, decode func(raw []byte) error) error {
	size, err := binary.ReadUvarint(r)
	if err != nil {
		return err
	}
	if size > limit {
		return fmt.Errorf("a message has %d bytes, want at most %d", size, limit)
	}

	raw, err := r.Peek(int(size))
	if err == nil {
		defer func() { _, _ = r.Discard(len(raw)) }() // cannot fail after Peek
	} else if err == bufio.ErrBufferFull {
		raw, err = io.ReadAll(io.LimitReader(r, int64(size)))
	}

	if err != nil && err != io.EOF {
		return err
	}
	if uint64(len(raw)) < size {
		return io.ErrUnexpectedEOF
	}
	if CountFields(raw) > fieldsMax {
		return errors.New("a message has too many fields")
	}

	return decode(raw)
}

// CountFields returns the number of top-level fields of an encoded message, up to the first malformed one.
func CountFields(message []byte) (count int) {
	for ; len(message) > 0; count++ {
		_, _, size := protowire.ConsumeField(message)
		if size < 0 {
			break
		}
		message = message[size:]
	}
	return count
}

// Write sends p as the data of replies.
func (c *Conn) Write(p []byte) (int, error) {
	for piece := range slices.Chunk(p, dataMax) {
		if err := c.Send(&Reply{Data: piece}); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// Call sends a request and waits for its replies, as Wait does.
func (c *Conn) Call(request *Request, each func(*Reply) error) (*Reply, error) {
	if err := c.Send(request); err != nil {
		return nil, err
	}
	return c.Wait(each)
}

// Wait passes intermediate replies to each, which may be nil, and returns the last reply and its error.
func (c *Conn) Wait(each func(*Reply) error) (*Reply, error) {
	for {
		reply := &Reply{}
		err := c.Receive(reply)
		switch {
		case err != nil:
			return nil, err
		case reply.Error != "":
			return reply, errors.New(reply.Error)
		case reply.Done:
			return reply, nil
		case each != nil:
			if err := each(reply); err != nil {
				return nil, err
			}
		}
	}
}

// Download is like Call for a request whose intermediate replies have only data. It passes that data to each without
// copying it, so each must not keep it.
func (c *Conn) Download(request *Request, each func(data []byte) error) error {
	if err := c.Send(request); err != nil {
		return err
	}
	return c.ReceiveData(each)
}

// ReceiveData is like Download, but sends no request.
func (c *Conn) ReceiveData(each func(data []byte) error) (err error) {
	var last Reply
	decode := func(raw []byte) error {
		if data, ok := onlyData(raw); ok {
			return each(data)
		}
		return proto.Unmarshal(raw, &last)
	}

	for err == nil && !last.Done && last.Error == "" {
		err = readDelimited(c.r, MessageMax, decode)
	}

	switch {
	case err == io.EOF:
		return io.ErrUnexpectedEOF
	case err == nil && last.Error != "":
		return errors.New(last.Error)
	}
	return err
}

// onlyData returns the data of an encoded Reply that has no other field.
func onlyData(reply []byte) (data []byte, ok bool) {
	const dataField = 3
	number, kind, tagSize := protowire.ConsumeTag(reply)
	if number != dataField || kind != protowire.BytesType {
		return nil, false
	}

	data, size := protowire.ConsumeBytes(reply[tagSize:])
	return data, tagSize+size == len(reply)
}

// ReadBlocks is like ReadDelimited for a record of a disk image, and never returns nil. It puts the record's data into a buffer, which
// it may replace with a larger one. A restore would otherwise make as much garbage as it receives.
func ReadBlocks(r *bufio.Reader, limit uint64, buffer *[]byte) (*Blocks, error) {
	record := &Blocks{}
	return record, readDelimited(r, limit, func(raw []byte) error {
		const dataField = 2
		var data, others []byte
		for len(raw) > 0 {
			number, kind, size := protowire.ConsumeField(raw)
			if size < 0 {
				return protowire.ParseError(size)
			}

			if number == dataField && kind == protowire.BytesType {
				_, _, tagSize := protowire.ConsumeTag(raw)
				data, _ = protowire.ConsumeBytes(raw[tagSize:])
			} else {
				others = append(others, raw[:size]...)
			}
			raw = raw[size:]
		}

		err := proto.Unmarshal(others, record)
		*buffer = append((*buffer)[:0], data...)
		record.Data = *buffer
		return err
	})
}
