package netem

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/daemon"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/stream"
	"colloid.net/meshd/mesh/wire"
)

// End is where one cell of a Pair runs.
type End struct {
	Bind netip.AddrPort
	// Enter, if set, runs a function in the cell's network namespace.
	Enter func(func() error) error
}

// Ends returns the link's ends, bound to port.
func (l *Link) Ends(port uint16) [2]End {
	var ends [2]End
	for i := range ends {
		ends[i] = End{
			Bind:  netip.AddrPortFrom(Addresses[i], port),
			Enter: func(f func() error) error { return l.Enter(i, f) },
		}
	}
	return ends
}

// Loopback returns two ends on free loopback ports.
func Loopback() ([2]End, error) {
	var ends [2]End
	for i := range ends {
		socket, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			return ends, err
		}
		defer socket.Close()
		ends[i].Bind = socket.LocalAddr().(*net.UDPAddr).AddrPort()
	}

	return ends, nil
}

// Pair is a cluster of two in-process cells. The second verifies volume streams and echoes exec streams.
type Pair struct {
	cells  [2]*daemon.Daemon
	cancel context.CancelFunc
	done   chan error
	target wire.CellID
	sink   *Sink
}

// joinTimeout bounds how long two cells may take to find each other.
const joinTimeout = time.Minute

// NewPair starts a cell at each end, with its files below a directory.
func NewPair(ends [2]End, directory string) (*Pair, error) {
	p := &Pair{done: make(chan error, 2), sink: NewSink()}
	ctx, cancel := context.WithCancel(context.Background())
	p.cancel = cancel
	for i, end := range ends {
		if err := p.start(ctx, i, end, directory); err != nil {
			return nil, errors.Join(err, p.Close())
		}
	}

	for deadline := time.Now().Add(joinTimeout); !p.joined(ends[0].Bind); {
		if time.Now().After(deadline) {
			return nil, errors.Join(fmt.Errorf("the cells have not discovered each other after %v", joinTimeout), p.Close())
		}
		time.Sleep(100 * time.Millisecond)
	}

	return p, nil
}

func (p *Pair) start(ctx context.Context, i int, end End, directory string) error {
	place := filepath.Join(directory, fmt.Sprintf("%d-%d", end.Bind.Port(), i))
	var d *daemon.Daemon
	open := func() (err error) {
		d, err = daemon.Open(daemon.Options{
			Directory: filepath.Join(place, "state"), Socket: filepath.Join(place, "run", "s"),
			Bind: end.Bind, Advertise: []netip.AddrPort{end.Bind}, Software: "netem", LauncherFD: -1, Quiet: true,
			JoinToken: &seal.Key{1}, // reachable only inside the test network
		})
		return err
	}

	enter := end.Enter
	if enter == nil {
		enter = func(f func() error) error { return f() }
	}
	if err := enter(open); err != nil {
		return err
	}
	if i == 1 {
		d.Serve(wire.StreamVolume, func(s *stream.Stream) { s.Accept(p.sink) })
		d.Serve(wire.StreamExec, func(s *stream.Stream) { s.Accept(Echo{}) })
	}

	p.cells[i] = d
	go func() { p.done <- d.Run(ctx) }()
	return nil
}

func (p *Pair) joined(seed netip.AddrPort) bool {
	p.cells[1].Command(cell.Request{Code: api.CodeConnect, Addresses: []netip.AddrPort{seed}})
	alive := 0
	p.cells[0].Inspect(func(c *cell.Cell) { alive = c.AliveCount() })
	p.cells[1].Inspect(func(c *cell.Cell) {
		alive += c.AliveCount()
		p.target = c.Self()
	})
	return alive == 4
}

// Close stops both cells.
func (p *Pair) Close() error {
	p.cancel()
	var failures []error
	for _, d := range p.cells {
		if d != nil {
			failures = append(failures, <-p.done)
		}
	}
	return errors.Join(failures...)
}

// Do calls a function on the goroutine of the first cell, to which its streams belong.
func (p *Pair) Do(f func()) { p.cells[0].Inspect(func(*cell.Cell) { f() }) }

// Open starts a stream from the first cell to the second.
func (p *Pair) Open(kind wire.StreamType, endpoint stream.Endpoint) (s *stream.Stream, err error) {
	p.cells[0].Inspect(func(c *cell.Cell) {
		s, err = c.Streams().Open(p.target, kind, []byte("spread.netem"), nil, endpoint)
	})
	return s, err
}

// Send sends at full speed for howLong and waits for delivery. It fails if any data is lost or corrupted.
func (p *Pair) Send(ctx context.Context, howLong time.Duration) (Transfer, error) {
	return p.send(ctx, &Source{until: time.Now().Add(howLong)})
}

// SendBytes is like Send but sends amount bytes.
func (p *Pair) SendBytes(ctx context.Context, amount int64) (Transfer, error) {
	return p.send(ctx, NewSource(amount))
}

func (p *Pair) send(ctx context.Context, from *Source) (Transfer, error) {
	p.sink.got.Store(0)
	p.sink.err = nil
	began := sample()
	if _, err := p.Open(wire.StreamVolume, from); err != nil {
		return Transfer{}, err
	}

	select {
	case err := <-p.sink.Done:
		t := began.until(sample(), p.sink.Got())
		if sent := from.sent.Load(); err == nil && sent != t.Bytes {
			err = fmt.Errorf("received %d of %d bytes", t.Bytes, sent)
		}
		return t, err
	case <-ctx.Done():
		return Transfer{}, fmt.Errorf("received %d of %d bytes: %w", p.sink.Got(), from.sent.Load(), ctx.Err())
	}
}

// Arrived returns the number of bytes received so far.
func (p *Pair) Arrived() int64 { return p.sink.Got() }

// Done returns a channel with the result of each volume stream.
func (p *Pair) Done() <-chan error { return p.sink.Done }
