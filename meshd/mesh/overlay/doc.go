// Package overlay tracks cluster members and validates their addresses.
//
// [Members] is the complete, sorted list of peers, derived from the store; probing, gossip and anti-entropy pick only
// from it. [Table] is a Kademlia routing table and [Lookup] an iterative FIND_NODE. [AmplificationLimiter] prevents the
// cell from being used for reflection attacks.
//
// All types have bounded size, do no I/O and are not safe for concurrent use. They are deterministic: time and
// randomness are passed in, and maps are never iterated.
package overlay
