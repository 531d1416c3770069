package volumeclient

import (
	"os"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/volumepb"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"colloid.net/meshd/daemon/pump"
	"colloid.net/meshd/mesh/stream"
)

// closeTimeout is how long a stream stays open for its last bytes after volumed has closed the socket.
const closeTimeout = time.Minute

// pipe connects a stream to a socket of volumed. The fields belong to the event loop.
type pipe struct {
	link    *helperlink.Link
	stream  *stream.Stream
	pump    *pump.Pump // nil until volumed has passed the socket
	cancel  func()
	release func() // returns the volume that the stream has borrowed
	over    bool
}

func newPipe(link *helperlink.Link) *pipe {
	return &pipe{link: link, cancel: func() {}, release: func() {}}
}

func (p *pipe) connect(s *stream.Stream, connect *volumepb.Connect) {
	p.stream = s
	p.cancel = p.link.RequestFD(func(tag uint64) proto.Message {
		connect.Tag = tag
		return &volumepb.Command{Body: &volumepb.Command_Connect{Connect: connect}}
	}, p.carry)
}

// carry starts copying between the socket and the stream.
func (p *pipe) carry(socket *os.File, err error) {
	if err != nil || p.over {
		socket.Close()
		p.reset()
		return
	}

	p.pump, err = pump.Start(p.stream, socket, p.link.Post, p.closeWrite)
	if err != nil {
		p.reset()
	}
}

func (p *pipe) closeWrite() {
	timer := time.AfterFunc(closeTimeout, func() { p.link.Post(p.reset) })
	p.cancel = func() { timer.Stop() }
	p.stream.CloseWrite()
}

func (p *pipe) reset() {
	if !p.over {
		p.stream.Reset(stream.ReasonFailed)
	}
}

// Accepted implements stream.Endpoint.
func (p *pipe) Accepted(*stream.Stream) {}

// Writable implements stream.Endpoint.
func (p *pipe) Writable(*stream.Stream) { p.pump.Writable() }

// Readable implements stream.Endpoint.
func (p *pipe) Readable(*stream.Stream) { p.pump.Readable() }

// Closed implements stream.Endpoint.
func (p *pipe) Closed(*stream.Stream, stream.Reason) {
	p.over = true
	p.cancel()
	p.release()
	p.pump.Close()
}
