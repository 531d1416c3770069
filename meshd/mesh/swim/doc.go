// Package swim detects failed cells with SWIM (Das et al., 2002) and Lifeguard's local health awareness (Dadgar et al.,
// 2018). In addition, each cell is probed regularly by its ring predecessor.
//
// A scheduled probe is one PING. A full round is a PING plus PING_REQs through three helpers. After a lost PING:
//
//	+1 timeout    local suspicion starts; full rounds run back to back
//	+3 timeouts   SUSPECT is published; five ring predecessors probe too
//	start + 2 s   DEAD, if three more cells have reported the suspect
//	start + 5 s   DEAD otherwise
//
// A cell reports only targets that it failed to reach itself. If the reporter dies, the ring predecessors continue, and
// if they die, every other cell probes after a delay. A suspicion is cancelled only by a PONG with a valid nonce,
// direct or indirect, or by the target raising its incarnation. No cell writes ALIVE for another: a DEAD cell is sent
// its status and must refute it. A cell that gets no responses at all reports nothing.
//
// The [Detector] does no I/O and is not safe for concurrent use. It tracks at most 512 nonces, 64 indirect probes and
// 32 concurrent full rounds.
package swim
