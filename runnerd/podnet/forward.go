package podnet

import (
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"colloid.net/internal/ratelimit"
)

// Forwarder relays the clients of a TCP port to other ports of the same host. It needs no privilege and no Network.
type Forwarder struct {
	relay    relay
	ports    atomic.Pointer[[]uint16]
	listener io.Closer

	mutex    sync.Mutex
	warnings ratelimit.Bucket
}

// forwarderQuotas is shared by all forwarders.
var forwarderQuotas = sync.OnceValue(newRelayQuotas)

// Forward listens on an address, as in net.Listen, and relays each client to one of the ports of target.
func Forward(address string, target netip.Addr, ports []uint16) (*Forwarder, error) {
	f := &Forwarder{}
	f.relay.quotas = forwarderQuotas()
	f.relay.isToHost = true
	f.relay.onLimit = func(netip.Addr, string) { f.warnOfLimit(address) }
	f.Retarget(target, ports)

	var err error
	f.listener, err = f.relay.listen(net.ListenConfig{}, "tcp", address, f.choosePort)
	if err != nil {
		return nil, err
	}

	return f, nil
}

// Retarget changes where new clients go. There must be at least one port.
func (f *Forwarder) Retarget(target netip.Addr, ports []uint16) {
	f.relay.address.Store(&target)
	f.ports.Store(&ports)
}

// Close frees the port. Open connections continue.
func (f *Forwarder) Close() { f.listener.Close() }

func (f *Forwarder) choosePort(*net.TCPConn, []byte) uint16 {
	ports := *f.ports.Load()
	return ports[rand.N(len(ports))]
}

func (f *Forwarder) warnOfLimit(address string) {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	if f.warnings.Take(time.Now().UnixNano(), ratelimit.Every(time.Minute, 1), 1) {
		slog.Warn("a relayed port has too many connections, so some are closed", "address", address,
			"limit", f.relay.quotas.size/2)
	}
}
