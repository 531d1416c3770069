package access

import (
	"bytes"
	"io"
	"sync"

	"colloid.net/ipc/attach"
)

// inputQueue buffers up to attach.InputAhead bytes of unread input, plus one frame, so that signals behind it are still
// received.
type inputQueue struct {
	mutex  sync.Mutex
	change sync.Cond
	blocks [][]byte
	size   int
	ended  bool // the input has reached EOF
	closed bool // the consumer is gone
}

func newInputQueue() *inputQueue {
	q := &inputQueue{}
	q.change.L = &q.mutex
	return q
}

// blockRoom is the size up to which small blocks are merged, to limit the per-block overhead.
const blockRoom = 4 << 10

// put queues a copy of block. It blocks only if the client has exceeded its window.
func (q *inputQueue) put(block []byte) {
	q.mutex.Lock()
	defer q.mutex.Unlock()

	for q.size >= attach.InputAhead && !q.closed {
		q.change.Wait()
	}

	if q.closed || q.ended || len(block) == 0 {
		return
	}

	if last := len(q.blocks) - 1; last >= 0 && len(q.blocks[last])+len(block) <= blockRoom {
		q.blocks[last] = append(q.blocks[last], block...)
	} else {
		q.blocks = append(q.blocks, bytes.Clone(block))
	}

	q.size += len(block)
	q.change.Broadcast()
}

func (q *inputQueue) end() {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	q.ended = true
	q.change.Broadcast()
}

func (q *inputQueue) close() {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	q.closed, q.blocks = true, nil
	q.change.Broadcast()
}

// take waits for the next block. It returns nil at EOF, and false if the queue is closed.
func (q *inputQueue) take() (block []byte, ok bool) {
	q.mutex.Lock()
	defer q.mutex.Unlock()

	for len(q.blocks) == 0 && !q.ended && !q.closed {
		q.change.Wait()
	}

	if len(q.blocks) == 0 {
		return nil, !q.closed
	}

	block = q.blocks[0]
	q.blocks = q.blocks[1:]
	return block, true
}

// taken frees space for n consumed bytes.
func (q *inputQueue) taken(n int) {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	q.size -= n
	q.change.Broadcast()
}

// feed copies the queue to the command and sends window updates to the client.
func (q *inputQueue) feed(to io.Writer, frames *attach.Writer, end func()) {
	total, announced := uint64(0), uint64(attach.InputAhead)
	_ = frames.Write(attach.KindAccepted, attach.AppendLimit(nil, announced))
	for {
		block, ok := q.take()
		switch {
		case !ok:
			return
		case block == nil:
			end()
			return
		}

		_, _ = to.Write(block) // the command may have closed its input
		q.taken(len(block))
		total += uint64(len(block))

		// The window is announced in quarters, to save a frame for every small block.
		if limit := total + attach.InputAhead; limit-announced >= attach.InputAhead/4 {
			announced = limit
			_ = frames.Write(attach.KindAccepted, attach.AppendLimit(nil, limit))
		}
	}
}
