// Package gossip spreads a changed register to every cell within about a second.
//
// Each cell forwards a change to its successor on the ring of cell IDs and to two random members. The ring guarantees
// coverage and the random edges provide speed. Preferring nearby or fast peers would ruin coverage, because every cell
// would pick the same ones.
//
// An unacknowledged ring edge is retried after 250, 500 and 1000 ms with the register's current value. The second retry
// also goes to the next successor, for up to twelve cells, so that undetected failures do not break the ring. Random
// edges are not retried, which keeps a write below five datagrams per cell.
//
// The caller merges received frames and acknowledges every valid one. It calls Spread only when a register changed, so
// forwarding terminates.
//
// At most 4096 frames are pending. Beyond that, the one with the most attempts is dropped and left to anti-entropy.
package gossip
