package daemon

import (
	"encoding/json"
	"sync/atomic"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/daemon/apiserver"
)

// helloCacheGrace is how late the reactor may be before HELLO bypasses the cache. A reply must show that the cell
// works, not just the control socket.
const helloCacheGrace = time.Second

// helloCache holds the HELLO reply, which rarely changes, so that HELLO need not wake the reactor.
type helloCache struct {
	phase   cell.Phase // phase and joining are for the reactor goroutine only
	joining string
	member  bool

	reply atomic.Pointer[[]byte] // nil = none yet
	due   atomic.Int64           // clock.Instant of the reactor's next refresh
}

// greet refreshes the HELLO cache. It runs on the reactor goroutine, after changes to the cell and before command
// replies.
func (d *Daemon) greet() {
	g := &d.helloCache
	phase, joining := d.cell.Phase(), d.cell.Joining()
	unchanged := phase == g.phase && joining == g.joining && d.cell.Joined() == g.member
	if g.reply.Load() != nil && unchanged {
		return
	}

	raw, err := json.Marshal(d.cell.Hello())
	if err != nil {
		return // HELLO falls back to the cell, which reports the error
	}

	g.phase, g.joining, g.member = phase, joining, d.cell.Joined()
	g.reply.Store(&raw)
}

// answerHello returns the cached HELLO reply, or false if it is missing or stale.
func (d *Daemon) answerHello() (apiserver.Response, bool) {
	reply := d.helloCache.reply.Load()
	if reply == nil || d.reactor.Now() > clock.Instant(d.helloCache.due.Load()).Add(helloCacheGrace) {
		return apiserver.Response{}, false
	}
	return apiserver.Response{Status: api.OK, Payload: *reply}, true
}
