package cell

import (
	"fmt"
	"net/netip"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// mtuAlarmDuration is how long the MTU alarm lasts after the last failure.
const mtuAlarmDuration = time.Hour

// PathMTUTooSmall records that the path MTU to an address is too small for a full datagram. Datagrams are never shrunk
// (RES-2): the cell raises an alarm and relies on other paths. It also flags its contact, because peers may lose
// datagrams to it without seeing an error.
func (c *Cell) PathMTUTooSmall(now clock.Instant, to netip.AddrPort) {
	c.now = now
	c.counters.mtuErrors++
	flagChanges := c.lowMTUFlag() == 0
	c.mtuErrorAt = now
	c.alarms.raise(api.AlarmMTUPath.Critical(
		fmt.Sprintf("the network path to %v is unusable: its MTU is too small for %d bytes", to, wire.DatagramMax),
		"Raise the MTU of the links and tunnels on that path. This alarm clears an hour after the last failure."))
	if flagChanges {
		c.schedule.republish = true
	}
}

// LinkMTUTooSmall records that a local link's MTU is below need. An empty name clears the alarm.
func (c *Cell) LinkMTUTooSmall(now clock.Instant, name string, mtu, need int) {
	c.now = now
	before := c.lowMTUFlag()
	c.lowMTULink = name != ""
	if c.lowMTULink {
		c.alarms.raise(api.AlarmMTULink.Critical(fmt.Sprintf(
			"the network link %s has MTU %d but needs %d, so large packets are dropped", name, mtu, need),
			"Raise the MTU of that link."))
	} else {
		c.alarms.clear(api.AlarmMTULink)
	}

	if c.lowMTUFlag() != before {
		c.schedule.republish = true
	}
}

// expireMTUAlarm clears the MTU alarm after mtuAlarmDuration without a failure.
func (c *Cell) expireMTUAlarm() {
	if c.mtuErrorAt != 0 && c.now.Sub(c.mtuErrorAt) > mtuAlarmDuration {
		c.mtuErrorAt = 0
		c.alarms.clear(api.AlarmMTUPath)
		c.schedule.republish = true
	}
}

func (c *Cell) lowMTUFlag() uint32 {
	if c.mtuErrorAt == 0 && !c.lowMTULink {
		return 0
	}
	return schema.FlagLowMTU
}
