// Package neighbor claims addresses on an Ethernet segment with ARP and NDP.
//
// The kernel never learns of these addresses, so they stop being answered when the process dies or hangs. The segment
// itself arbitrates between gateways that cannot talk to each other: a claim starts with probes (RFC 5227, RFC 4862),
// waits while another machine answers, and starts over when another machine announces the address.
package neighbor

import (
	"math/rand/v2"
	"net/netip"
	"time"
)

const (
	probes = 3
	// ProbeInterval is far shorter than the RFCs', because probing delays every failover.
	ProbeInterval = 50 * time.Millisecond
	retryInterval = 300 * time.Millisecond
	// Announcements start ProbeInterval apart and slow down to refreshInterval.
	refreshInterval = 5 * time.Second
)

// Claim is the state machine for one address. Set Address, Source and Send, and call Tick every ProbeInterval.
type Claim struct {
	Address netip.Addr
	Source  netip.Addr // the host's own address on the segment
	Send    func(Message)
	// Weak lets a claim that is not weak take the address. A weak claim ignores probes, and itself probes with ordinary
	// requests, which every holder answers.
	Weak bool
	// CheckOnly ends the claim after its probes, without taking the address.
	CheckOnly bool

	Held  bool
	Rival MAC // the machine that has the address instead, if any

	probed int
	pause  time.Duration // interval between announcements
	due    time.Time
}

// Restart stops answering until new probes have gone unanswered.
func (c *Claim) Restart() { c.Held, c.probed, c.due = false, 0, time.Time{} }

// Announce repeats the announcements of a held address.
func (c *Claim) Announce() {
	if c.Held {
		c.pause, c.due = 0, time.Time{}
	}
}

// Checked reports whether a probe was answered or all have timed out.
func (c *Claim) Checked(now time.Time) bool {
	answered := c.Rival != (MAC{})
	timedOut := c.probed == probes && !now.Before(c.due)
	return answered || timedOut
}

// Tick sends the probe or announcement that is due.
func (c *Claim) Tick(now time.Time) {
	finished := c.CheckOnly && c.Checked(now)
	if finished || now.Before(c.due) {
		return
	}

	if c.probed < probes {
		sender := c.Source
		if !c.Weak {
			sender = netip.PrefixFrom(sender, 0).Masked().Addr()
		}
		c.Send(Message{Sender: sender, Target: c.Address})
		c.probed, c.pause, c.due = c.probed+1, 0, now.Add(ProbeInterval)
		return
	}

	if c.Address.Is4() { // some neighbors only accept the request form
		c.Send(Message{Sender: c.Address, Target: c.Address})
	}

	c.Send(Message{Reply: true, Sender: c.Address, Target: c.Address})
	c.pause = min(2*c.pause+ProbeInterval, refreshInterval)
	c.Held, c.Rival, c.due = true, MAC{}, now.Add(c.pause)
}

// Receive handles a message from another machine.
func (c *Claim) Receive(now time.Time, m Message) {
	switch {
	case m.Sender == c.Address:
		c.Restart()
		c.Rival, c.due = m.From, now.Add(retryInterval+rand.N(retryInterval)) // jitter breaks a tie
	case !c.Held || m.Reply || m.Target != c.Address:
	case c.Weak && m.Sender.IsUnspecified():
		c.due = now.Add(refreshInterval) // an announcement would interrupt the successor's probes
	default:
		c.Send(Message{To: m.From, Reply: true, Sender: c.Address, Target: m.Sender})
	}
}
