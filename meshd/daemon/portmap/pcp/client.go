package pcp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"
)

const (
	// Port is the PCP server port.
	Port = 5351
	// AnswersMax limits the datagrams read per request.
	AnswersMax = 32
	// firstWait is the initial retransmission timeout, doubled on each of triesMax attempts. It is shorter than the
	// RFC's 3 s because the gateway is on the LAN.
	firstWait = 250 * time.Millisecond
	triesMax  = 4
)

// Client manages one port mapping on a NAT gateway.
type Client struct {
	router netip.AddrPort
	nonce  Nonce
}

// NewClient returns a client for a gateway. The nonce proves ownership of the mapping, so it must be unpredictable and
// the same for all clients of one port.
func NewClient(router netip.Addr, nonce Nonce) *Client {
	return &Client{router: netip.AddrPortFrom(router, Port), nonce: nonce}
}

// Map creates or renews a mapping to the internal port. wanted is the previous external address, or zero. It takes at
// most four seconds.
func (c *Client) Map(ctx context.Context, internal uint16, wanted netip.AddrPort, lifetime time.Duration) (Mapping, error) {
	if internal == 0 || lifetime < time.Second {
		panic(fmt.Sprintf("pcp: invalid mapping request: port %d, lifetime %v", internal, lifetime))
	}
	return c.ask(ctx, Request{Nonce: c.nonce, Internal: internal, Suggested: wanted, Lifetime: lifetime})
}

// Unmap deletes a mapping.
func (c *Client) Unmap(ctx context.Context, internal uint16) error {
	_, err := c.ask(ctx, Request{Nonce: c.nonce, Internal: internal})
	return err
}

func (c *Client) ask(ctx context.Context, request Request) (Mapping, error) {
	// A connected socket filters other senders and reports ICMP port unreachable.
	connection, err := new(net.Dialer).DialContext(ctx, "udp", c.router.String())
	if err != nil {
		return Mapping{}, err
	}
	defer connection.Close()

	end := context.AfterFunc(ctx, func() { _ = connection.SetReadDeadline(time.Unix(1, 0)) })
	defer end()

	request.Client = connection.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	datagram := request.Append(nil)
	looked := 0
	for try, wait := 0, firstWait; try < triesMax; try, wait = try+1, 2*wait {
		if _, err := connection.Write(datagram); err != nil {
			return Mapping{}, err
		}
		if err := connection.SetReadDeadline(time.Now().Add(wait)); err != nil {
			return Mapping{}, err
		}
		if err := ctx.Err(); err != nil {
			return Mapping{}, err
		}

		mapping, err := await(connection, request, &looked)
		var timeout net.Error
		if err == nil || !errors.As(err, &timeout) || !timeout.Timeout() {
			return mapping, err
		}
	}

	return Mapping{}, fmt.Errorf("the gateway %v does not answer PCP requests", c.router.Addr())
}

// await reads until the response arrives or the deadline passes.
func await(connection net.Conn, request Request, looked *int) (Mapping, error) {
	var buffer [datagramMax + 1]byte
	for *looked < AnswersMax {
		n, err := connection.Read(buffer[:])
		if err != nil {
			return Mapping{}, err
		}

		*looked++
		mapping, err := request.Parse(buffer[:n])
		if !errors.Is(err, errForeign) {
			return mapping, err
		}
	}

	return Mapping{}, errors.New("too many unrelated responses from the gateway")
}
