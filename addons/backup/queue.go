package backup

import (
	"io"
	"slices"
	"sync"

	"colloid.net/ipc/blocks"
)

const (
	// queueChunk is the size of the writes with which package exec passes on restic's output.
	queueChunk = 32 << 10
	// queueChunks has room for one segment, so that restic and the volume's host work at the same time, and not in turns.
	queueChunks = blocks.SegmentSize / queueChunk
)

// queue is like an io.Pipe with a buffer. One goroutine writes and calls finish, and another reads and calls abandon.
type queue struct {
	free, full chan []byte
	err        error // valid once full is closed

	abandoned chan struct{}
	abandon   func() // makes all further writes fail; it may be called again

	chunk, unread []byte // belong to the reader
}

func newQueue() *queue {
	q := &queue{free: make(chan []byte, queueChunks), full: make(chan []byte, queueChunks), abandoned: make(chan struct{})}
	q.abandon = sync.OnceFunc(func() { close(q.abandoned) })
	for range queueChunks {
		q.free <- nil // a small file takes little memory
	}
	return q
}

func (q *queue) Write(p []byte) (n int, err error) {
	for piece := range slices.Chunk(p, queueChunk) {
		select {
		case chunk := <-q.free:
			q.full <- append(chunk[:0], piece...)
			n += len(piece)
		case <-q.abandoned:
			return n, io.ErrClosedPipe
		}
	}
	return n, nil
}

// finish ends the data. After the rest of it, the reader gets err, or io.EOF if that is nil.
func (q *queue) finish(err error) {
	q.err = err
	if err == nil {
		q.err = io.EOF
	}
	close(q.full)
}

func (q *queue) Read(p []byte) (int, error) {
	if len(q.unread) == 0 {
		chunk, isOpen := <-q.full
		if !isOpen {
			return 0, q.err
		}
		q.chunk, q.unread = chunk, chunk
	}

	n := copy(p, q.unread)
	q.unread = q.unread[n:]
	if len(q.unread) == 0 {
		q.free <- q.chunk
	}
	return n, nil
}

// writeAhead passes the output of produce on, and lets produce run ahead of a slow writer. It returns only after produce has.
func writeAhead(to io.Writer, produce func(io.Writer) error) error {
	q := newQueue()
	var producer sync.WaitGroup
	defer producer.Wait()
	defer q.abandon()

	// The error does not go through the queue, where an io.EOF would pass for the end of complete data.
	var failure error
	producer.Go(func() {
		failure = produce(q)
		q.finish(nil)
	})

	if _, err := io.Copy(to, q); err != nil {
		return err
	}
	return failure
}
