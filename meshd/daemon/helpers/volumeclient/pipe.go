package volumeclient

import (
	"net"
	"os"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/volumepb"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"colloid.net/meshd/mesh/stream"
)

const (
	blockSize = 128 << 10
	// closeTimeout is how long a stream stays open for its last bytes after volumed has closed the socket.
	closeTimeout = time.Minute
)

// pipe copies between a stream and a socket of volumed. It holds one block in each direction, so a slow reader stalls
// the writer. The fields belong to the event loop.
type pipe struct {
	link    *helperlink.Link
	stream  *stream.Stream
	cancel  func()
	release func() // returns the volume that the stream has borrowed
	socket  *net.UnixConn
	over    bool

	out   []byte        // read from the socket and not yet written to the stream
	taken chan struct{} // signals that out is empty; closed at the end
	in    chan []byte   // to the socket; an empty block ends that direction
	spare []byte        // the block for in, unless it is being written
}

func newPipe(link *helperlink.Link) *pipe {
	return &pipe{link: link, cancel: func() {}, release: func() {},
		taken: make(chan struct{}, 1), in: make(chan []byte, 1)}
}

func (p *pipe) connect(s *stream.Stream, connect *volumepb.Connect) {
	p.stream = s
	p.cancel = p.link.RequestFD(func(tag uint64) proto.Message {
		connect.Tag = tag
		return &volumepb.Command{Body: &volumepb.Command_Connect{Connect: connect}}
	}, func(file *os.File, err error) {
		if err == nil && !p.over {
			conn, _ := net.FileConn(file)
			p.socket, _ = conn.(*net.UnixConn)
		}
		file.Close()
		if p.socket == nil {
			p.reset()
			return
		}

		p.spare = make([]byte, 0, blockSize)
		go p.read()
		go p.write()
		p.Readable(s)
	})
}

func (p *pipe) reset() {
	if !p.over {
		p.stream.Reset(stream.ReasonFailed)
	}
}

func (p *pipe) read() {
	for block, open := make([]byte, blockSize), true; open; _, open = <-p.taken {
		n, err := p.socket.Read(block)
		if err != nil {
			break
		}
		p.link.Post(func() { p.out = block[:n]; p.Writable(p.stream) })
	}

	p.link.Post(func() {
		if !p.over {
			p.cancel = stopper(time.AfterFunc(closeTimeout, func() { p.link.Post(p.reset) }))
			p.stream.CloseWrite()
		}
	})
}

func stopper(t *time.Timer) func() { return func() { t.Stop() } }

func (p *pipe) write() {
	defer p.socket.Close()

	for block := range p.in {
		if len(block) == 0 {
			_ = p.socket.CloseWrite()
			continue
		}
		_, _ = p.socket.Write(block) // read notices a closed socket
		p.link.Post(func() { p.spare = block[:0]; p.Readable(p.stream) })
	}
}

// Accepted implements stream.Endpoint.
func (p *pipe) Accepted(*stream.Stream) {}

// Writable implements stream.Endpoint.
func (p *pipe) Writable(s *stream.Stream) {
	if p.over || len(p.out) == 0 {
		return
	}
	n, _ := s.Write(p.out) // Closed reports a failure
	p.out = p.out[n:]
	if len(p.out) == 0 && !p.over {
		p.taken <- struct{}{}
	}
}

// Readable implements stream.Endpoint.
func (p *pipe) Readable(s *stream.Stream) {
	block := p.spare
	if p.over || block == nil {
		return
	}

	for piece := s.Peek(); piece != nil && len(block)+len(piece) <= blockSize; piece = s.Peek() {
		block = append(block, piece...)
		s.Discard(len(piece))
	}

	if (len(block) > 0 || s.End()) && !p.over {
		p.spare = nil
		p.in <- block
	}
}

// Closed implements stream.Endpoint.
func (p *pipe) Closed(*stream.Stream, stream.Reason) {
	p.over = true
	p.cancel()
	p.release()
	close(p.taken)
	close(p.in)
	if p.socket != nil {
		_ = p.socket.SetWriteDeadline(time.Now().Add(time.Second)) // unblocks write, which closes the socket
	}
}
