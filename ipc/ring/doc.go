// Package ring carries records between meshd and a helper through shared memory.
//
// A Link consists of a sealed memfd with one single-producer, single-consumer ring per direction, and one eventfd per
// direction. The helper creates them and passes them over a Unix socket (Create); meshd validates and maps them
// (Accept). The helper may later pass tagged descriptors over the same socket, but never accepts any. EOF on the socket
// means that the peer has exited.
//
// The peer can write anything to the shared memory at any time. Each side therefore keeps its own position privately,
// range-checks the peer's, and copies each slot once before parsing it. Memory faults become errors. Any violation
// breaks the link permanently.
//
// The layout is little-endian. Direction d is 0 for helper to meshd and 1 for meshd to helper:
//
//	d*regionSize +    0  u32 tail: slots published, free running (producer)
//	d*regionSize +  128  u32 head: slots consumed, free running (consumer)
//	d*regionSize +  256  u32 waiting: 1 = the consumer is idle and needs an eventfd wakeup
//	d*regionSize + 4096  SlotCount slots of SlotSize bytes:
//	                     u16 chunk length, u16 flags (1 = continued in the next slot)
//
// A long record fills consecutive slots and is published atomically. One goroutine may send while another receives, and
// any may call Close.
package ring
