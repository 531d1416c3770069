// Package nat implements NAT traversal. It classifies the cell's reachability, maintains home relays, punches holes,
// and routes each datagram directly or through a relay.
//
// Reachability ([wire.Reach]) is PUBLIC if dial-backs show that unsolicited traffic arrives, PUNCHED for an
// endpoint-independent mapping, and RELAYED for an endpoint-dependent one (RFC 4787). A cell that is not PUBLIC keeps
// mappings open to two PUBLIC cells, its home relays, and lists them in its contact.
//
// A [Path] tracks a peer that is behind NAT or not directly reachable. Other peers need no state.
//
//	relayed   -> direct    traffic triggers hole punching, and a PONG confirms the address
//	direct    -> doubtful  no response for 1 s; datagrams take both routes
//	doubtful  -> direct    a datagram arrives directly
//	doubtful  -> relayed   no response for 5 s, or no traffic for 25 s
//
// To punch, a cell asks a coordinator, preferably the peer's home relay, to send each side the other's observed
// address. Both then send PUNCH_SYN at 0, 50, 100, 200 and 400 ms. Retries reuse the rendezvous number. An
// endpoint-dependent mapping cannot be punched from behind a port-dependent filter, so such pairs stay relayed. An
// address is used only after it echoes a nonce, which the caller verifies.
//
// A [Traversal] does no I/O and is not safe for concurrent use. It keeps at most 128 direct paths alive, and runs at
// most 32 attempts at a time.
package nat
