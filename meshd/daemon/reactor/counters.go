package reactor

import "sync/atomic"

// Counters holds a reactor's statistics since Open.
type Counters struct {
	Received      uint64 // datagrams handed to the handler
	ReceivedBytes uint64
	Sent          uint64 // datagrams queued, including later failures
	SentBytes     uint64

	KernelDrops   uint64 // dropped because the socket receive buffer was full
	Oversize      uint64 // dropped for exceeding wire.DatagramMax
	Malformed     uint64 // received without a usable source address, dropped
	ReceiveErrors uint64 // receive errors, including ICMP reports
	Rearms        uint64 // times the multishot receive was resubmitted
	BufferStalls  uint64 // times it stopped for lack of buffers

	SendErrors    uint64 // datagrams the kernel refused, all reasons
	SendTooLong   uint64 // SendErrors caused by the path or interface MTU
	SendFull      uint64 // SendErrors caused by a full send buffer
	SendInvalid   uint64 // never tried: no address, wrong family or longer than wire.DatagramMax
	SendQueueFull uint64 // flushes in the middle of a batch because the send queue was full

	Wakes        uint64 // calls of Handler.Wake
	Ticks        uint64 // calls of Handler.Tick
	Sleeps       uint64 // blocking waits
	SocketBuffer uint64 // bytes of receive buffer that the kernel granted
}

// counters is the atomic version of Counters. One thread writes it, and any may read it.
type counters struct {
	received, receivedBytes, sent, sentBytes                              atomic.Uint64
	kernelDrops, oversize, malformed, receiveErrors, rearms, bufferStalls atomic.Uint64
	sendErrors, sendTooLong, sendFull, sendInvalid, sendQueueFull         atomic.Uint64
	wakes, ticks, sleeps, socketBuffer                                    atomic.Uint64
}

func (c *counters) read() Counters {
	return Counters{
		Received: c.received.Load(), ReceivedBytes: c.receivedBytes.Load(),
		Sent: c.sent.Load(), SentBytes: c.sentBytes.Load(),
		KernelDrops: c.kernelDrops.Load(), Oversize: c.oversize.Load(), Malformed: c.malformed.Load(),
		ReceiveErrors: c.receiveErrors.Load(), Rearms: c.rearms.Load(), BufferStalls: c.bufferStalls.Load(),
		SendErrors: c.sendErrors.Load(), SendTooLong: c.sendTooLong.Load(), SendFull: c.sendFull.Load(),
		SendInvalid: c.sendInvalid.Load(), SendQueueFull: c.sendQueueFull.Load(),
		Wakes: c.wakes.Load(), Ticks: c.ticks.Load(), Sleeps: c.sleeps.Load(),
		SocketBuffer: c.socketBuffer.Load(),
	}
}
