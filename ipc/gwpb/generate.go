// Package gwpb holds the messages between meshd and gwd, and the records that gateways publish.
package gwpb

import "time"

//go:generate protoc -I. --go_out=. --go_opt=paths=source_relative gw.proto

// LeaseTime is how long gwd defends a VIP after the last Lease.
const LeaseTime = 700 * time.Millisecond

// IsIdle reports whether gwd has nothing to do until its policy changes. A BGP session needs a pool.
func (r *Report) IsIdle() bool { return len(r.Pools) == 0 && len(r.Vips) == 0 && r.PolicyError == "" }
