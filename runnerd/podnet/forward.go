package podnet

import (
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/internal/ratelimit"
)

// Forwarder relays the clients of a TCP port to another port of the same host. It needs no privilege and no Network.
type Forwarder struct {
	relay    relay
	port     atomic.Uint32
	listener io.Closer

	mutex    sync.Mutex
	warnings ratelimit.Bucket
}

// forwarderQuotas is shared by all forwarders.
var forwarderQuotas = sync.OnceValue(newRelayQuotas)

// Forward listens on an address, as in net.Listen, and relays each client to target.
func Forward(address string, target netip.AddrPort) (*Forwarder, error) {
	f := &Forwarder{}
	f.relay.quotas = forwarderQuotas()
	f.relay.isToHost = true
	f.relay.onLimit = func(netip.Addr, string) { f.warnOfLimit(address) }
	f.Retarget(target)

	var err error
	f.listener, err = f.relay.listen(net.ListenConfig{}, "tcp", address, f.targetPort)
	if err != nil {
		return nil, err
	}

	return f, nil
}

// Retarget changes where new clients go.
func (f *Forwarder) Retarget(target netip.AddrPort) {
	f.relay.address.Store(new(target.Addr()))
	f.port.Store(uint32(target.Port()))
}

// Close frees the port. Open connections continue.
func (f *Forwarder) Close() { f.listener.Close() }

func (f *Forwarder) targetPort(*net.TCPConn, []byte) uint16 { return uint16(f.port.Load()) }

func (f *Forwarder) warnOfLimit(address string) {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	if f.warnings.Take(time.Now().UnixNano(), ratelimit.Every(time.Minute, 1), 1) {
		slog.Warn("a relayed port has too many connections, so some are closed", "address", address,
			"limit", f.relay.quotas.size/2)
	}
}
