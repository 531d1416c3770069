package daemon

import (
	"net/netip"
	"slices"
	"syscall"
	"time"

	"colloid.net/internal/idle"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
	"golang.org/x/sys/unix"
)

// addressInterval is the polling interval for host addresses. A change must be seen twice, which filters out brief
// flaps.
const addressInterval = 3 * time.Second

// addressRetryMax is the maximum backoff after failing to apply an address change.
const addressRetryMax = time.Minute

// watchAddresses polls the host's addresses until the daemon stops. It lists the interfaces only when the cheaper
// address dump has changed.
func (d *Daemon) watchAddresses() {
	var watch addressWatch
	for {
		if list, err := kernelAddresses(); err == nil {
			first, err := watch.look(time.Now(), list, d.addressesChanged)
			if err != nil && first {
				d.log.Warn("cannot advertise the changed host addresses; retrying", "error", err)
			}
		}

		select {
		case <-d.stopped:
			return
		case <-idle.Next(addressInterval):
		}
	}
}

// addressWatch debounces address changes.
type addressWatch struct {
	before, counted, failed []netip.Addr
	pause                   time.Duration // current backoff
	retry                   time.Time
}

// look calls follow once a changed list has been seen twice, and retries failures with exponential backoff. first is
// set on a list's first failure.
func (w *addressWatch) look(now time.Time, list []netip.Addr, follow func([]netip.Addr) error) (first bool, err error) {
	steady := slices.Equal(list, w.before)
	w.before = list
	if !steady || slices.Equal(list, w.counted) {
		return false, nil
	}

	first = w.pause == 0 || !slices.Equal(list, w.failed)
	if !first && now.Before(w.retry) {
		return false, nil
	}
	err = follow(list)
	if err == nil {
		w.counted, w.pause = list, 0
		return false, nil
	}
	if first {
		w.pause = 0
	}

	w.failed, w.pause = list, min(max(2*w.pause, addressInterval), addressRetryMax)
	w.retry = now.Add(w.pause)
	return first, err
}

// addressesChanged updates the cell's advertised addresses and the address alarm.
func (d *Daemon) addressesChanged(now []netip.Addr) error {
	bound := d.reactor.LocalAddress()
	if address := bound.Addr().Unmap(); !address.IsUnspecified() {
		text := ""
		if !address.IsLoopback() && !slices.Contains(now, address.WithZone("")) {
			text = "this host no longer has the address " + address.String() + " given with --bind, so the host is unreachable"
		}
		d.showAddress(text, "Give the host that address again, or restart Colloid with a different --bind.")
		return nil
	}

	if len(d.options.Advertise) > 0 {
		return nil // an explicitly advertised address cannot be verified locally
	}

	found, err := hostAddresses()
	if err != nil {
		return err
	}

	if before := *d.addresses.Load(); len(found) == 0 && !before[0].IsLoopback() {
		d.showAddress("this host has lost its last address, "+before[0].String()+", so the host is unreachable",
			"Check the host's network. Colloid will use the next address that the host gets.")
		return nil
	}

	d.showAddress("", "")
	candidates, err := advertised(nil, bound)
	if err != nil {
		return err
	}

	d.setAddresses(candidates)
	d.inbox.post(func() {
		if d.started {
			d.cell.SetAddresses(d.reactor.Now(), candidates)
		}
	})

	return nil
}

// showAddress raises the address alarm, or clears it if text is empty.
func (d *Daemon) showAddress(text, hint string) {
	d.inbox.post(func() {
		if d.addressAlarm == text {
			return
		}
		d.addressAlarm = text
		if text == "" {
			d.cell.ClearAlarm(api.AlarmCellAddressLost)
			return
		}

		d.log.Warn(text, "hint", hint)
		d.cell.RaiseAlarm(api.AlarmCellAddressLost.Critical(text, hint))
	})
}

func (d *Daemon) setAddresses(candidates []schema.Candidate) {
	var list []netip.Addr
	for _, candidate := range candidates {
		list = append(list, candidate.Address.Addr().Unmap())
	}
	d.addresses.Store(&list)
}

// kernelAddresses lists the addresses of all interfaces, sorted.
func kernelAddresses() ([]netip.Addr, error) {
	dump, err := syscall.NetlinkRIB(unix.RTM_GETADDR, unix.AF_UNSPEC)
	if err != nil {
		return nil, err
	}

	messages, err := syscall.ParseNetlinkMessage(dump)
	if err != nil {
		return nil, err
	}

	list := []netip.Addr{}
	for i := range messages {
		if messages[i].Header.Type != unix.RTM_NEWADDR {
			continue
		}

		attributes, err := syscall.ParseNetlinkRouteAttr(&messages[i])
		if err != nil {
			return nil, err
		}

		address := netip.Addr{}
		for _, attribute := range attributes {
			// On a point-to-point link, IFA_ADDRESS is the peer's address.
			kind := attribute.Attr.Type
			isFallback := kind == unix.IFA_ADDRESS && !address.IsValid()
			if kind == unix.IFA_LOCAL || isFallback {
				address, _ = netip.AddrFromSlice(attribute.Value)
			}
		}

		if address.IsValid() {
			list = append(list, address.Unmap())
		}
	}

	slices.SortFunc(list, netip.Addr.Compare)
	return list, nil
}

// addressChanged tells runnerd the address at which instances are advertised.
func (d *Daemon) addressChanged(address netip.Addr) {
	d.runner.SetAddress(address)
}
