// Package stream provides reliable, ordered, end-to-end encrypted byte streams between cells, directly or through
// relays.
//
// A [Mux] holds a cell's streams and relay table. A [Stream] is one end of a stream and reports events to its
// [Endpoint]. Streams within one cell bypass the network and encryption. Everything runs on the cell's goroutine.
//
// Mux.Open starts a stream, and Write may be called immediately. A short Write is followed by Writable. Read copies
// data, while Peek and Discard do not; a slow reader applies backpressure. CloseWrite half-closes and Reset aborts.
// Closed is always the last event.
//
// Options.Incoming passes new streams to a service, which calls Accept or Reject. Relays can read the type, name and
// grant in STREAM_OPEN, so anything else belongs in the stream. STREAM_OPEN can be replayed to a restarted cell, but
// data cannot, so a service must not act until it has read from the stream.
//
// A cell has at most 256 streams, accepts 64 per peer and 200 per second, and uses 64 MiB of buffers. A stream has at
// most 4096 datagrams in flight, 290 KB unsent and 4096 unread. A cell relays at most 256 streams, 8 per source, at 32
// MiB/s each and over at most 8 hops. Nothing is allocated per datagram.
package stream
