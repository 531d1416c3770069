package tunnel

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
)

const (
	// keepalive also makes a restarted cell shake hands at once. Its peers would take 15 s to notice the restart.
	keepalive = 25 * time.Second
	// SessionLifetime is WireGuard's Reject-After-Time: a peer whose last handshake is older has no session.
	SessionLifetime = 180 * time.Second
	// rekeyTimeout is WireGuard's interval between handshake attempts.
	rekeyTimeout = 5 * time.Second
	// firstRetry is the least time that a new peer gets to complete its handshake.
	firstRetry = 200 * time.Millisecond
)

// KeyFile is the name of the private key in the state directory.
const KeyFile = "wireguard.key"

// loadKey replaces a missing or truncated key. Peers learn the new one through meshd.
func loadKey(directory string) (wgtypes.Key, error) {
	path := filepath.Join(directory, KeyFile)
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return wgtypes.Key{}, err
	}
	if key, err := wgtypes.ParseKey(string(text)); err == nil {
		return key, nil
	}

	key, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return key, err
	}

	return key, os.WriteFile(path, []byte(key.String()), 0o600)
}

// client configures either implementation of WireGuard.
type client interface {
	Device(name string) (*wgtypes.Device, error)
	ConfigureDevice(name string, c wgtypes.Config) error
	Close() error
}

// SyncPeers configures the WireGuard peers and returns their counters by subnet. Call it every second: it also restarts
// the worker, and undoes the kernel's roaming to a path that meshd has left.
func (t *Tunnel) SyncPeers(c Config) (map[uint32]Counters, error) {
	var wg client
	var err error
	switch t.link.(type) {
	case *netlink.Wireguard:
		wg, err = wgctrl.New()
	case *netlink.Tuntap:
		wg, err = t.connectWorker()
	default:
		return nil, nil
	}

	if err != nil {
		return nil, fmt.Errorf("connect to WireGuard: %w", err)
	}
	defer wg.Close()

	device, err := wg.Device(clusternet.Device)
	if err != nil {
		return nil, fmt.Errorf("read WireGuard peers: %w", err)
	}

	changes, counters := c.diff(device.Peers, t.retries.due(device.Peers, time.Now()))
	config := wgtypes.Config{Peers: changes}
	if device.PrivateKey != t.key || device.ListenPort != clusternet.WireGuardPort {
		config.PrivateKey, config.ListenPort = &t.key, new(clusternet.WireGuardPort)
	}

	if config.PrivateKey != nil || len(changes) > 0 {
		if err := wg.ConfigureDevice(clusternet.Device, config); err != nil {
			return nil, fmt.Errorf("configure WireGuard: %w", err)
		}
	}

	t.retries.start(changes, time.Now())
	return counters, nil
}

// retries schedules early repetitions of each peer's first handshake. Two cells learn of each other at the same moment,
// so their initiations can cross and cancel each other, and WireGuard itself would wait rekeyTimeout.
type retries map[wgtypes.Key]struct{ first, next time.Time }

// start schedules the first retry of the changed peers that have none.
func (r retries) start(changes []wgtypes.PeerConfig, now time.Time) {
	for _, p := range changes {
		if retry, known := r[p.PublicKey]; !known {
			retry.first, retry.next = now, now.Add(firstRetry)
			r[p.PublicKey] = retry
		}
	}
}

// due returns the peers whose handshake should start over, and forgets those that have completed one.
func (r *retries) due(peers []wgtypes.Peer, now time.Time) map[wgtypes.Key]bool {
	before, due := *r, map[wgtypes.Key]bool{}
	*r = retries{}
	for _, p := range peers {
		retry, known := before[p.PublicKey]
		if !known || !p.LastHandshakeTime.IsZero() {
			continue
		}
		if age := now.Sub(retry.first); now.After(retry.next) && age < rekeyTimeout {
			due[p.PublicKey], retry.next = true, now.Add(age/2)
		}
		(*r)[p.PublicKey] = retry
	}

	return due
}

// diff returns the changes that turn the present peers into the desired ones.
func (c Config) diff(present []wgtypes.Peer, retry map[wgtypes.Key]bool) (
	changes []wgtypes.PeerConfig, counters map[uint32]Counters,
) {
	stale, counters := map[wgtypes.Key]wgtypes.Peer{}, map[uint32]Counters{}
	for _, p := range present {
		stale[p.PublicKey] = p
	}

	var relayed []wgtypes.PeerConfig // last, because their handshakes need the relay's entry
	for _, p := range c.Peers {
		desired := c.peer(p)
		current, exists := stale[desired.PublicKey]
		delete(stale, desired.PublicKey)
		counters[p.Subnet] = Counters{current.LastHandshakeTime, current.TransmitBytes, current.ReceiveBytes}
		moved := desired.Endpoint != nil && desired.Endpoint.String() != current.Endpoint.String()
		desired.ReplaceAllowedIPs = !slices.Equal(sortedPrefixes(desired.AllowedIPs), sortedPrefixes(current.AllowedIPs))

		// Only one side retries early, so that the retries cannot cross.
		retriesEarly := retry[desired.PublicKey] && c.Subnet < p.Subnet
		movedWithoutSession := exists && moved && time.Since(current.LastHandshakeTime) > SessionLifetime
		restart := retriesEarly || movedWithoutSession
		if restart {
			// A new entry starts its handshake at once, while the old one would wait up to 5 s to retry.
			changes = append(changes, wgtypes.PeerConfig{PublicKey: desired.PublicKey, Remove: true})
		}

		switch {
		case !restart && !moved && !desired.ReplaceAllowedIPs:
		case p.Via != 0:
			relayed = append(relayed, desired)
		default:
			changes = append(changes, desired)
		}
	}

	for key := range stale {
		changes = append(changes, wgtypes.PeerConfig{PublicKey: key, Remove: true})
	}

	return append(changes, relayed...), counters
}

func (c Config) peer(p *bpfpb.Peer) wgtypes.PeerConfig {
	subnet := clusternet.Prefix(p.Subnet)
	config := wgtypes.PeerConfig{
		PublicKey: wgtypes.Key(p.PublicKey), PersistentKeepaliveInterval: new(keepalive),
		AllowedIPs: []net.IPNet{
			*toIPNet(subnet), *toIPNet(c.Range.Prefix6(subnet)), *toIPNet(single(c.Range.Transit(c.Subnet, p.Subnet))),
		},
	}

	endpoint, _ := netip.ParseAddrPort(p.Endpoint)
	if p.Via != 0 {
		endpoint = netip.AddrPortFrom(c.Range.Transit(p.Via, p.Subnet), clusternet.MeshPort)
	}
	if endpoint.IsValid() {
		config.Endpoint = net.UDPAddrFromAddrPort(endpoint)
	}

	return config
}

func sortedPrefixes(list []net.IPNet) (prefixes []netip.Prefix) {
	for _, n := range list {
		prefixes = append(prefixes, toPrefix(&n))
	}
	slices.SortFunc(prefixes, netip.Prefix.Compare)
	return prefixes
}
