package daemon

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"time"

	"colloid.net/internal/control/ledger"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/idle"
	"colloid.net/internal/safepath"
	"colloid.net/internal/trust"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/report/observer"
)

const (
	// deliveryTimeout spans an election. Observations that wait longer are marked as buffered.
	deliveryTimeout = 4 * time.Second
	// deliveryInterval separates a cell's reports, so that a rollout's observations share them.
	deliveryInterval = 2 * time.Second
)

// outboxDriver saves the host's observations and delivers them to the control plane.
type outboxDriver struct {
	daemon *Daemon
	path   string
	seed   [32]byte
}

func (o *outboxDriver) open(d *Daemon, seed [32]byte) (saved observer.Outbox) {
	*o = outboxDriver{d, filepath.Join(d.options.Directory, "outbox.json"), seed}
	if text, err := os.ReadFile(o.path); err == nil && json.Unmarshal(text, &saved) != nil {
		d.log.Warn("discarding corrupt observations", "file", o.path)
		return observer.Outbox{}
	}
	return saved
}

// run samples once a second, also while a delivery is in flight, until the daemon stops.
func (o *outboxDriver) run(ctx context.Context) {
	var saved [2]uint64
	delivering := make(chan struct{}, 1)
	for d := o.daemon; ctx.Err() == nil; <-idle.Next(time.Second) {
		var outbox observer.Outbox
		var members []trust.Operator
		if !d.Inspect(func(c *cell.Cell) {
			if roster, _ := c.Authority().TrustStore(); d.assembly.Observer.Sample(roster) {
				outbox, members = d.assembly.Observer.Outbox.Clone(), roster.Members()
			}
		}) || len(members) == 0 {
			continue
		}

		if version := [2]uint64{outbox.Sequence, uint64(len(outbox.Waiting))}; version != saved {
			text, _ := json.Marshal(outbox) // has only strings and integers
			// A full disk has its own alarm, and must not stop the delivery.
			if safepath.WriteFile(o.path, text, 0o600) == nil {
				saved = version
			}
		}

		if len(outbox.Waiting) > 0 && len(delivering) == 0 {
			delivering <- struct{}{}
			go func() {
				o.deliver(ctx, members, outbox.Report())
				time.Sleep(deliveryInterval)
				<-delivering
			}()
		}
	}
}

func (o *outboxDriver) deliver(ctx context.Context, members []trust.Operator, report ledger.Report) {
	ctx, cancel := context.WithTimeout(ctx, deliveryTimeout)
	defer cancel()

	dial := controlDialer(o.daemon, o.seed)
	client := protocol.Client{Members: members,
		Dial: func(ctx context.Context, to trust.Operator) (net.Conn, error) { return dial(ctx, to.Key) }}
	report.Sign(ed25519.NewKeyFromSeed(o.seed[:]))
	var committed uint64
	err := client.Call(ctx, protocol.PathObserve, report, &committed)
	o.daemon.Inspect(func(*cell.Cell) { o.daemon.assembly.Observer.Outbox.Delivered(committed, err) })
}
