package daemon

import (
	"context"
	"crypto/ed25519"
	"errors"
	"net"
	"path/filepath"
	"time"

	"colloid.net/internal/idle"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/policyfile/applied"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/internal/trust/trustfile"
	"colloid.net/meshd/cell"
	"colloid.net/meshd/cell/authority"
)

// trustFiles connects the authority to the host's pin and to the saved trust store.
type trustFiles struct {
	daemon *Daemon
	files  *trustfile.Files
	saved  uint64 // version of the trust store
}

func (t *trustFiles) open(d *Daemon) authority.Config {
	files, trustStore := trustfile.Open(policyfile.Options{Path: d.options.TrustPolicy, Directory: d.options.Directory})
	t.daemon, t.files = d, files
	root, _ := files.Pin() // watch reports the error
	trustStore.Pin(root)
	return authority.Config{TrustStore: trustStore, Limits: files.Limits(),
		Accepted: func(s *trust.Statement) { d.runner.SendStatement(s) }}
}

// watch applies changes of the pin and saves the trust store until the daemon stops. The store is durable first, so a
// crash loses nothing that cannot be verified again.
func (t *trustFiles) watch() {
	for d := t.daemon; ; <-idle.Next(time.Second) {
		root, err := t.files.Pin()
		cluster, revision := applied.Revision(filepath.Dir(d.options.TrustPolicy))

		var changed *trust.Store
		var version uint64
		if !d.Inspect(func(c *cell.Cell) {
			c.Do(d.reactor.Now(), func() {
				c.Authority().SetPin(root, err)
				c.Authority().SetLimits(t.files.Limits())
				c.Authority().SetFileRevision(cluster, revision)
			})
			if trustStore, v := c.Authority().TrustStore(); v != t.saved {
				changed, version = trustStore.Clone(), v
			}
		}) {
			return
		}

		if changed != nil && t.files.Save(changed) == nil {
			t.saved = version
		}
	}
}

// controlDialer returns a function that connects to a controld and authenticates with the cell's identity.
func controlDialer(d *Daemon, seed [32]byte) func(context.Context, [32]byte) (net.Conn, error) {
	identity := ed25519.NewKeyFromSeed(seed[:])
	return func(ctx context.Context, key [32]byte) (net.Conn, error) {
		to := trust.Operator{Key: key}
		if !d.Inspect(func(c *cell.Cell) { to.Address = c.Authority().ControlAddress(key) }) || to.Address == "" {
			return nil, errors.New("this cell knows no controld with that key")
		}
		return keytls.Dial(ctx, identity, to)
	}
}
