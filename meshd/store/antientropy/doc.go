// Package antientropy synchronizes the stores of two cells, repairing any loss in gossip.
//
// # Sessions
//
// The initiator compares Merkle trees, using digests frozen at AE_BEGIN. State flows in both directions.
//
//	initiator                                responder
//	AE_BEGIN root, count, vector         ->
//	                                     <-  AE_BEGIN root, count, vector
//	(done if the roots are equal and the vectors complete)
//	AE_MERKLE_REQ 7, 5, then 4 levels    ->
//	                                     <-  AE_MERKLE_RESP per range
//	AE_MERKLE_REQ 0 levels (send leaves) ->
//	                                     <-  ack (0x06)
//	AE_STATE for differing leaves       <->  AE_STATE, each acknowledged
//	AE_END when all is acknowledged      ->
//	                                     <-  AE_END when all is acknowledged
//
// Responses echo the request's nonce. A range that is empty on one side is transferred without comparison, so an empty
// store needs one request.
//
// # Stability vector
//
// A record with a superseded entry is answered by a record without entries, and is acknowledged only once that answer
// is. When all of a cell's frames are acknowledged, the peer therefore has its differences and it has the peer's
// corrections. A cell advances its stability vector when that holds and it has the peer's AE_END. An aborted session
// changes no vector. If the last AE_END is lost only the responder advances, which is safe.
//
// # Limits
//
// A cell runs one outgoing and two incoming sessions, and up to eight more outgoing ones for an operator's command, but at
// most one per peer. Up to 128 further BEGINs wait for up to 2 s.
// In a simultaneous open, the higher ID yields. A session has at most 64 unacknowledged frames and 64 answers. It
// sends 100 messages per second, or 2000 if one side is booting or has less than half of the other's keys, and
// after its first 64 messages, which show that the difference is large.
//
// A frame is sent up to 24 times and AE_BEGIN up to 8. A session times out after 20 s of silence or 10 minutes in total.
package antientropy
