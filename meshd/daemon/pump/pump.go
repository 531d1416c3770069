// Package pump copies bulk bytes between a mesh stream and a descriptor that a helper has passed to meshd.
//
// A pump holds one block in each direction, so a slow reader stalls the writer. The blocks grow only with the traffic,
// to 256 KiB each. The stream's window and the kernel's buffer keep the data flowing while a block changes hands.
package pump

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// Each block wakes the event loop and a goroutine, so large ones save CPU time.
	blockMin = 16 << 10
	blockMax = 256 << 10

	// flushTimeout is how long the helper has to take the last block after Close.
	flushTimeout = time.Second
)

// Stream is the part of a *stream.Stream that a pump uses.
type Stream interface {
	Write(p []byte) (int, error)
	Peek() []byte
	Discard(n int)
	End() bool
}

// Pump connects a stream to a descriptor. Its methods and fields belong to the event loop. The stream's endpoint must pass
// on its events. A nil Pump ignores them, because they also arrive while the endpoint waits for its descriptor.
type Pump struct {
	stream   Stream
	file     *os.File
	post     func(func())
	isClosed bool

	read  []byte        // read from the file, and not yet written to the stream
	taken chan struct{} // signals that read is empty; closed by Close

	toFile    chan []byte // an empty block ends that direction; closed by Close
	spare     []byte      // the previous block of toFile
	isWriting bool        // toFile has been given a block, or its end
}

// Start begins to copy, and takes over file even if it fails. post must queue a function for the event loop.
//
// The end of the stream half-closes the file, if that is a socket. At the end of the file, the event loop calls ended, once the
// stream has taken all data. The stream stays open.
func Start(s Stream, file *os.File, post func(func()), ended func()) (*Pump, error) {
	file, err := pollable(file)
	if err != nil {
		return nil, err
	}

	p := &Pump{stream: s, file: file, post: post, taken: make(chan struct{}, 1), toFile: make(chan []byte, 1)}
	go p.readFile(ended)
	go p.writeFile()

	p.Readable()
	return p, nil
}

// pollable replaces a file with one that Go's poller manages, so that a deadline or Close interrupts its calls.
func pollable(file *os.File) (*os.File, error) {
	defer file.Close()

	fd, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("duplicate the descriptor: %w", err)
	}
	if err := unix.SetNonblock(fd, true); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("make the descriptor non-blocking: %w", err)
	}

	return os.NewFile(uintptr(fd), file.Name()), nil
}

func (p *Pump) readFile(ended func()) {
	block := make([]byte, blockMin)
	for {
		n, err := p.file.Read(block)
		if err != nil {
			break
		}

		data := block[:n]
		p.post(func() {
			p.read = data
			p.Writable()
		})
		if _, isOpen := <-p.taken; !isOpen {
			return
		}

		if n == len(block) && n < blockMax {
			block = make([]byte, 2*n)
		}
	}

	p.post(func() {
		if !p.isClosed {
			ended()
		}
	})
}

// Writable gives the stream as much of the file's data as it accepts.
func (p *Pump) Writable() {
	if p == nil || p.isClosed || len(p.read) == 0 {
		return
	}

	n, _ := p.stream.Write(p.read) // the stream reports a failure to its endpoint
	p.read = p.read[n:]
	if len(p.read) == 0 {
		p.taken <- struct{}{}
	}
}

// Readable passes the stream's data on to the file.
func (p *Pump) Readable() {
	if p == nil || p.isClosed || p.isWriting {
		return
	}

	block := p.spare[:0]
	for piece := p.stream.Peek(); piece != nil && len(block)+len(piece) <= blockMax; piece = p.stream.Peek() {
		block = append(block, piece...)
		p.stream.Discard(len(piece))
	}

	if len(block) > 0 || p.stream.End() {
		p.spare = block
		p.isWriting = true
		p.toFile <- block
	}
}

func (p *Pump) writeFile() {
	defer p.file.Close() // which also stops readFile

	for block := range p.toFile {
		if len(block) == 0 {
			p.shutDownWriting()
			continue
		}

		_, _ = p.file.Write(block) // readFile notices that the helper has closed its end
		p.post(func() {
			p.isWriting = false
			p.Readable()
		})
	}
}

// shutDownWriting half-closes a socket. It has no effect on a pipe.
func (p *Pump) shutDownWriting() {
	if raw, err := p.file.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), unix.SHUT_WR) })
	}
}

// Close closes the file, as soon as the block that is being written has been taken or has timed out.
func (p *Pump) Close() {
	if p == nil || p.isClosed {
		return
	}

	p.isClosed = true
	_ = p.file.SetWriteDeadline(time.Now().Add(flushTimeout)) // a file without deadlines never blocks
	close(p.taken)
	close(p.toFile)
}
