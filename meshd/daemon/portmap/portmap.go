// Package portmap asks the NAT gateway of a private network to forward the mesh port, by PCP, NAT-PMP or UPnP.
package portmap

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"colloid.net/meshd/daemon/portmap/pcp"
	natpmp "github.com/jackpal/go-nat-pmp"
)

// Port mapping intervals.
const (
	mapLifetime = time.Hour        // requested; the gateway may grant less
	mapTimeout  = 3 * time.Second  // per gateway response
	mapRetry    = 10 * time.Minute // after a failure
	mapStart    = 5 * time.Second  // initial delay, to let the cell start first
)

// mapping is a port mapping on the NAT gateway.
type mapping struct {
	address  netip.AddrPort
	lifetime time.Duration
	protocol string
	remove   func()
}

// Keep maintains a mapping for the bound port until ctx is cancelled, and then removes it. It calls changed with the
// external address, or with nil when the mapping is lost. addresses lists the host's addresses.
func Keep(ctx context.Context, log *slog.Logger, bound netip.AddrPort, addresses func() ([]netip.Addr, error),
	changed func([]netip.AddrPort)) {
	var held *mapping
	asker := newAsker(bound)
	asker.addresses = addresses
	defer func() {
		if held != nil {
			held.remove()
		}
	}()

	for pause := mapStart; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}

		found, err := asker.openPort(ctx, held)
		if err != nil && held == nil {
			pause = mapRetry
			continue
		}

		if err != nil {
			log.Warn("port mapping lost", "error", err)
			changed(nil)
		} else if held == nil || held.address != found.address {
			log.Info("port mapped", "address", found.address, "protocol", found.protocol)
			changed([]netip.AddrPort{found.address})
		}

		held, pause = found, mapRetry
		if found != nil {
			pause = min(max(found.lifetime/2, time.Minute), mapLifetime/2)
		}
	}
}

var errNoRouter = errors.New("no default gateway on a private network")

// asker requests port mappings from the default gateway.
type asker struct {
	addresses func() ([]netip.Addr, error) // needed if bound is a wildcard
	bound     netip.AddrPort
	nonce     pcp.Nonce // identifies this host when renewing
}

func newAsker(bound netip.AddrPort) *asker {
	a := &asker{bound: bound}
	_, _ = rand.Read(a.nonce[:]) // never fails
	return a
}

// openPort requests a mapping, or renews held.
func (a *asker) openPort(ctx context.Context, held *mapping) (*mapping, error) {
	table, err := os.Open("/proc/thread-self/net/route")
	if err != nil {
		return nil, err
	}
	defer table.Close()

	gateway, err := defaultGateway(table)
	if err != nil {
		return nil, err
	}

	local, err := a.localAddress(gateway, a.bound.Addr())
	if err != nil {
		return nil, err
	}

	var problems []error
	for _, open := range []func() (*mapping, error){
		func() (*mapping, error) { return a.openPCP(ctx, gateway, held) },
		func() (*mapping, error) { return openPMP(gateway, a.bound.Port()) },
		func() (*mapping, error) {
			return openUPnP(ctx, gateway, netip.AddrPortFrom(local, a.bound.Port()), held)
		},
	} {
		found, err := open()
		if err != nil {
			problems = append(problems, err)
			continue
		}
		if address := found.address.Addr(); !address.IsGlobalUnicast() || address.IsPrivate() || sharedSpace.Contains(address) {
			found.remove()
			return nil, fmt.Errorf("the gateway itself has the private address %v", address)
		}

		return found, nil
	}

	return nil, errors.Join(problems...)
}

// sharedSpace is the carrier-grade NAT range (RFC 6598).
var sharedSpace = netip.MustParsePrefix("100.64.0.0/10")

// defaultGateway returns the default gateway in the routing table, if it has a private address.
func defaultGateway(table io.Reader) (netip.Addr, error) {
	lines := bufio.NewScanner(table)
	for lines.Scan() {
		fields := strings.Fields(lines.Text())
		if len(fields) < 8 || fields[1] != "00000000" || fields[7] != "00000000" {
			continue
		}

		raw, err := hex.DecodeString(fields[2])
		if err != nil || len(raw) != 4 {
			continue
		}

		slices.Reverse(raw) // printed in little-endian order
		if gateway := netip.AddrFrom4([4]byte(raw)); gateway.IsPrivate() {
			return gateway, nil
		}
	}

	return netip.Addr{}, errNoRouter
}

// localAddress returns this host's address on the gateway's network.
func (a *asker) localAddress(gateway, bound netip.Addr) (netip.Addr, error) {
	if !bound.IsUnspecified() {
		if !bound.IsPrivate() {
			return netip.Addr{}, errNoRouter
		}
		return bound, nil
	}

	addresses, err := a.addresses()
	if err != nil {
		return netip.Addr{}, err
	}

	best := netip.Addr{}
	for _, address := range addresses {
		switch {
		case !address.Is4():
		case !address.IsPrivate():
			return netip.Addr{}, errNoRouter // no mapping needed
		case !best.IsValid() || sameSlash16(address, gateway):
			best = address
		}
	}

	if !best.IsValid() {
		return best, errNoRouter
	}

	return best, nil
}

// sameSlash16 reports whether two IPv4 addresses share their first 16 bits.
func sameSlash16(a, b netip.Addr) bool {
	return a.As4()[0] == b.As4()[0] && a.As4()[1] == b.As4()[1]
}

func (a *asker) openPCP(ctx context.Context, gateway netip.Addr, held *mapping) (*mapping, error) {
	client := pcp.NewClient(gateway, a.nonce)
	wanted := netip.AddrPort{}
	if held != nil {
		wanted = held.address
	}

	found, err := client.Map(ctx, a.bound.Port(), wanted, mapLifetime)
	if err != nil {
		return nil, err
	}

	return &mapping{
		address: found.External, lifetime: found.Lifetime, protocol: "PCP",
		remove: func() {
			ctx, cancel := context.WithTimeout(context.Background(), mapTimeout)
			defer cancel()
			_ = client.Unmap(ctx, a.bound.Port())
		},
	}, nil
}

func openPMP(gateway netip.Addr, port uint16) (*mapping, error) {
	client := natpmp.NewClientWithTimeout(gateway.AsSlice(), mapTimeout)
	outside, err := client.GetExternalAddress()
	if err != nil {
		return nil, err
	}

	opened, err := client.AddPortMapping("udp", int(port), int(port), int(mapLifetime/time.Second))
	if err != nil {
		return nil, err
	}
	if opened.MappedExternalPort == 0 {
		return nil, errors.New("the gateway mapped no port")
	}

	return &mapping{
		address:  netip.AddrPortFrom(netip.AddrFrom4(outside.ExternalIPAddress), opened.MappedExternalPort),
		lifetime: min(time.Duration(opened.PortMappingLifetimeInSeconds)*time.Second, mapLifetime), protocol: "NAT-PMP",
		remove: func() { _, _ = client.AddPortMapping("udp", int(port), 0, 0) },
	}, nil
}
