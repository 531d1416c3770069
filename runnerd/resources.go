package runnerd

import (
	"cmp"
	"slices"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/backend/oci"
	"colloid.net/runnerd/hostpath"
	"colloid.net/runnerd/podnet"
	"colloid.net/runnerd/policy"
)

// addressesMax limits the addresses in a Hello. It is more than a cell can advertise, so meshd sees when some are missing.
const addressesMax = 100

// resources are the placement inputs that can change while host policy stays the same.
type resources struct {
	devices   offer
	addresses offer
	shares    offer

	probes hostpath.Shares
	alarms []api.Alarm // for the shares that are not offered
}

// An offer is a list of names that the host has. A name is withdrawn only when two checks in a row have missed it, so
// that renewing a DHCP lease or resetting a USB device moves no workload.
type offer struct {
	names    []string
	previous []string // found by the last check
}

// update records the result of a check, and reports whether names has changed.
func (o *offer) update(found []string) (changed bool) {
	names := slices.Concat(found, o.previous)
	slices.Sort(names)
	names = slices.Compact(names)
	changed = !slices.Equal(names, o.names)
	o.names = names
	o.previous = found
	return changed
}

// check looks for the granted devices, the shares and the host's addresses, and reports whether the offer has changed.
func (r *resources) check(c *policy.Containers) (changed bool) {
	var devices []string
	for _, d := range c.Devices {
		if _, err := oci.DeviceNodes(workload.Device{Path: d.Path}); err == nil {
			devices = append(devices, d.Path)
		}
	}

	changed = r.devices.update(devices)
	changed = r.checkShares(c.Shares) || changed

	list, err := podnet.HostAddresses(cmp.Or(c.Network.Bridge, podnet.DefaultBridge))
	if err != nil { // a change interrupts the listing, and the next check will see it
		return changed
	}

	var addresses []string
	for _, address := range list[:min(len(list), addressesMax)] {
		addresses = append(addresses, address.String())
	}

	return r.addresses.update(addresses) || changed
}

func (r *resources) checkShares(shares []string) (changed bool) {
	failures := r.probes.Poll(shares)
	mounted := slices.DeleteFunc(slices.Clone(shares), func(share string) bool { return failures[share] != nil })
	changed = r.shares.update(mounted)

	var alarms []api.Alarm
	for _, share := range shares {
		if !slices.Contains(r.shares.names, share) {
			alarms = append(alarms, api.AlarmShareUnavailable.Warning(failures[share].Error(),
				"Mount the share, so that the workloads that use it can run on this host.").ForItem(share))
		}
	}

	changed = changed || !sameAlarms(alarms, r.alarms)
	r.alarms = alarms
	return changed
}
