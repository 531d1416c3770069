package tunnel

import (
	"bufio"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"colloid.net/bpfd/wgworker"
	"colloid.net/ipc/clusternet"
)

const (
	workerTimeout = 5 * time.Second
	replyMax      = 16 << 20
)

// attachTUN creates the TUN device or attaches to the existing one. The device is persistent, so its addresses and
// routes survive the worker.
func (t *Tunnel) attachTUN() error {
	if t.tun == nil {
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("the kernel has no WireGuard, and /dev/net/tun cannot be opened: %w", err)
		}
		t.tun = os.NewFile(uintptr(fd), "/dev/net/tun")
	}

	request, err := unix.NewIfreq(clusternet.Device)
	if err != nil {
		return err
	}

	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(int(t.tun.Fd()), unix.TUNSETIFF, request); err != nil && err != unix.EEXIST {
		return fmt.Errorf("attach TUN device: %w", err)
	}

	return unix.IoctlSetInt(int(t.tun.Fd()), unix.TUNSETPERSIST, 1)
}

// connectWorker connects to the worker, starting one if none is running.
func (t *Tunnel) connectWorker() (client, error) {
	path := filepath.Join(t.directory, "worker")
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}

	directory, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer directory.Close()

	// The real path may be too long for a socket address.
	address := &net.UnixAddr{Name: fmt.Sprintf("/proc/self/fd/%d/socket", directory.Fd())}
	conn, err := net.DialUnix("unix", nil, address)
	if err != nil {
		if err := t.startWorker(address); err != nil {
			return nil, fmt.Errorf("start the worker: %w", err)
		}
		conn, err = net.DialUnix("unix", nil, address)
		if err != nil {
			return nil, err
		}
	}

	return worker{conn}, conn.SetDeadline(time.Now().Add(workerTimeout))
}

func (t *Tunnel) startWorker(address *net.UnixAddr) error {
	udp, err := wgworker.Listen(clusternet.WireGuardPort) // fails while another worker runs
	if err != nil {
		return err
	}
	defer udp.Close()

	if err := t.attachTUN(); err != nil {
		return err
	}

	_ = os.Remove(address.Name)
	listener, err := net.ListenUnix("unix", address)
	if err != nil {
		return err
	}

	listener.SetUnlinkOnClose(false)
	defer listener.Close()

	control, err := listener.File()
	if err != nil {
		return err
	}
	defer control.Close()

	return wgworker.Start(t.tun, udp, control)
}

// worker speaks WireGuard's cross-platform protocol (wireguard.com/xplatform). wgctrl does too, but only to sockets in
// /var/run/wireguard, which belongs to root.
type worker struct{ net.Conn }

func (w worker) request(text string) (*wgtypes.Device, error) {
	if _, err := io.WriteString(w, text+"\n"); err != nil {
		return nil, err
	}
	return parseReply(io.LimitReader(w, replyMax))
}

func (w worker) Device(string) (*wgtypes.Device, error) { return w.request("get=1\n") }

func (w worker) ConfigureDevice(_ string, c wgtypes.Config) error {
	var text strings.Builder
	if c.PrivateKey != nil {
		fmt.Fprintf(&text, "private_key=%x\nlisten_port=%d\n", c.PrivateKey[:], *c.ListenPort)
	}

	for _, p := range c.Peers {
		fmt.Fprintf(&text, "public_key=%x\n", p.PublicKey[:])
		if p.Remove {
			text.WriteString("remove=true\n")
			continue
		}
		if p.Endpoint != nil {
			fmt.Fprintf(&text, "endpoint=%s\n", p.Endpoint)
		}
		if p.ReplaceAllowedIPs {
			text.WriteString("replace_allowed_ips=true\n")
		}

		for _, allowed := range p.AllowedIPs {
			fmt.Fprintf(&text, "allowed_ip=%s\n", &allowed)
		}

		fmt.Fprintf(&text, "persistent_keepalive_interval=%.0f\n", p.PersistentKeepaliveInterval.Seconds())
	}

	_, err := w.request("set=1\n" + text.String())
	return err
}

// parseReply reads one reply of the worker, which is not trusted. Malformed values are left at zero.
func parseReply(r io.Reader) (*wgtypes.Device, error) {
	device, peer := &wgtypes.Device{}, &wgtypes.Peer{}
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		name, value, _ := strings.Cut(lines.Text(), "=")
		number, _ := strconv.ParseInt(value, 10, 64)
		key, _ := hex.DecodeString(value)
		switch name {
		case "":
			return device, nil
		case "errno":
			if number != 0 {
				return nil, fmt.Errorf("the worker returned error %d", number)
			}
		case "private_key":
			copy(device.PrivateKey[:], key)
		case "listen_port":
			device.ListenPort = int(number)
		case "public_key":
			device.Peers = append(device.Peers, wgtypes.Peer{})
			peer = &device.Peers[len(device.Peers)-1]
			copy(peer.PublicKey[:], key)
		case "endpoint":
			endpoint, _ := netip.ParseAddrPort(value)
			peer.Endpoint = net.UDPAddrFromAddrPort(endpoint)
		case "allowed_ip":
			if _, allowed, err := net.ParseCIDR(value); err == nil {
				peer.AllowedIPs = append(peer.AllowedIPs, *allowed)
			}
		case "last_handshake_time_sec":
			if number != 0 {
				peer.LastHandshakeTime = time.Unix(number, 0)
			}
		case "tx_bytes":
			peer.TransmitBytes = number
		case "rx_bytes":
			peer.ReceiveBytes = number
		}
	}

	return nil, errors.Join(io.ErrUnexpectedEOF, lines.Err())
}
