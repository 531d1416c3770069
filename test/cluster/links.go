package cluster

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// One process carries the packets between the sites of a Layout, because not every kernel has netem.

// linksVariable is the environment variable that makes this binary that process.
const linksVariable = "COLLOID_E2E_LINKS"

// linksGroup is the process's cgroup. It lies beside those of the hosts, so that their load does not add to the delays.
const linksGroup = "links"

func (s *Hosts) startLinks() error {
	var device *os.File
	err := s.AtOperator(func() (err error) {
		device, err = openTUN("wan")
		return err
	})
	if err != nil {
		return err
	}
	defer device.Close()

	links := exec.Command("/proc/self/exe", s.Directory)
	links.Env = append(os.Environ(), linksVariable+"=1")
	links.ExtraFiles = []*os.File{device}
	links.SysProcAttr = &syscall.SysProcAttr{Setsid: true}

	// The process learns of our exit when this pipe closes.
	if _, err := links.StdinPipe(); err != nil {
		return err
	}
	if err := links.Start(); err != nil {
		return err
	}
	go func() { _ = links.Wait() }() // it ends by being killed

	for _, parent := range s.record.Groups {
		group := filepath.Join(parent, linksGroup)
		if err := os.Mkdir(group, 0o755); err != nil {
			return errors.Join(err, links.Process.Kill())
		}
		if err := os.WriteFile(filepath.Join(group, "cgroup.procs"), []byte(strconv.Itoa(links.Process.Pid)), 0); err != nil {
			return errors.Join(err, links.Process.Kill())
		}
	}

	return nil
}

func (s *Hosts) stopLinks() error {
	if len(s.record.Groups) == 0 {
		return nil
	}
	return membership{group: filepath.Join(s.record.Groups[0], linksGroup)}.killAll()
}

func openTUN(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)

	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("attach to the device %s: %w", name, err)
	}

	return os.NewFile(uintptr(fd), name), nil
}

// serveLinks returns each packet of the TUN device on descriptor 3 to that device, as the hosts' layout demands.
func serveLinks(directory string) error {
	s, err := OpenHosts(directory)
	if err != nil {
		return err
	}

	if !s.record.Options.Detached {
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin)
			os.Exit(0)
		}()
	}

	const device = 3
	if err := unix.SetNonblock(device, true); err != nil {
		return err
	}

	const batch = 64 // packets to read before those that are due get their turn
	network := newWAN(s.record.Options.Layout)
	buffer := make([]byte, 2048)
	readable := []unix.PollFd{{Fd: device, Events: unix.POLLIN}}
	for {
		for range batch {
			size, err := unix.Read(device, buffer)
			if err != nil {
				break
			}
			network.accept(buffer[:size], time.Now())
		}

		// Like a real link, this one reports no lost packet.
		next := network.deliver(time.Now(), func(packet []byte) { _, _ = unix.Write(device, packet) })

		// Go's own timers are up to a millisecond late.
		timeout := unix.NsecToTimespec(max(0, int64(time.Until(next))))
		if _, err := unix.Ppoll(readable, &timeout, nil); err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// wan holds the packets that are in flight between sites. Its indexes are the sender's site and the receiver's.
type wan [maxSites][maxSites]direction

// direction is one half of a Link. It never reorders packets.
type direction struct {
	Link
	idle   time.Time // when the accepted packets will have been sent
	flight []flyingPacket
}

type flyingPacket struct {
	data []byte
	due  time.Time
}

// linkBuffer is how much traffic a link with a limited rate queues before it drops packets.
const linkBuffer = 100 * time.Millisecond

func newWAN(layout Layout) *wan {
	w := new(wan)
	for _, link := range layout.Links {
		a, b := link.Sites[0], link.Sites[1]
		w[a][b].Link = link
		w[b][a].Link = link
	}

	return w
}

// accept queues a copy of an IP packet, or drops it. Only packets between public addresses of two sites pass.
func (w *wan) accept(packet []byte, now time.Time) {
	const headerSize, sourceOffset, destinationOffset = 20, 12, 16
	if len(packet) < headerSize || packet[0]>>4 != 4 {
		return
	}

	source, destination := [4]byte(packet[sourceOffset:]), [4]byte(packet[destinationOffset:])
	from, to := source[3]/siteAddresses, destination[3]/siteAddresses
	if !internet.Contains(netip.AddrFrom4(source)) || !internet.Contains(netip.AddrFrom4(destination)) || from == to {
		return
	}

	d := &w[from][to]
	if d.idle.Before(now) {
		d.idle = now
	}
	if d.idle.Sub(now) > linkBuffer || rand.Float64()*100 < d.LossPercent {
		return
	}

	if d.Megabits > 0 {
		d.idle = d.idle.Add(time.Duration(float64(8*len(packet)) / d.Megabits * float64(time.Microsecond)))
	}
	d.flight = append(d.flight, flyingPacket{slices.Clone(packet), d.idle.Add(d.RoundTrip / 2)})
}

// deliver passes the packets that are due to send, and returns when to call it again.
func (w *wan) deliver(now time.Time, send func([]byte)) (next time.Time) {
	next = now.Add(time.Hour)
	for from := range w {
		for to := range w[from] {
			d := &w[from][to]
			for len(d.flight) > 0 && !d.flight[0].due.After(now) {
				send(d.flight[0].data)
				d.flight = d.flight[1:]
			}

			if len(d.flight) > 0 && d.flight[0].due.Before(next) {
				next = d.flight[0].due
			}
		}
	}

	return next
}
