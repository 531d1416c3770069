package controld

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"time"

	"colloid.net/internal/control/protocol"
	"colloid.net/internal/policyfile"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/ipc/api"
)

// Run runs a member beside the cell at socket until ctx is cancelled or the policy has no listen line.
func Run(ctx context.Context, socket, trustPolicy string, options policyfile.Options) error {
	file := policyfile.Open(options, ParsePolicy)
	for ctx.Err() == nil && file.Policy().Listen.IsValid() {
		policy := file.Policy()
		listener, err := net.Listen("tcp", policy.Listen.String())
		if err != nil {
			return err
		}

		m, err := newMember(config{
			directory: options.Directory, trustPolicy: trustPolicy, cell: localCell(socket), dial: keytls.Dial,
			address: cmp.Or(policy.Advertise, policy.Listen), log: slog.Default(),
		})
		if err != nil {
			listener.Close()
			return err
		}

		stopMirror := m.startMirror(ctx, policy.Mirror)
		m.run(ctx, listener, func() (bool, error) {
			file.Refresh()
			return file.Policy() == policy, file.Err()
		})

		stopMirror()
	}

	if err := file.Err(); err != nil {
		slog.Error("invalid policy", "error", err)
	}

	return nil
}

// cell is a member's access to the mesh.
type cell interface {
	// view returns the roster and the statements whose subjects have a prefix.
	view(prefix string) (*trust.View, error)
	offer(api.ControlOffer) error
	publish([]*trust.Statement) error
}

// localCell is the path of meshd's API socket.
type localCell string

func (c localCell) with(f func(*api.Client) error) error {
	client, err := api.Dial(string(c))
	if err != nil {
		return err
	}
	defer client.Close()
	client.Timeout = 3 * time.Second
	return f(client)
}

func (c localCell) view(prefix string) (*trust.View, error) {
	view := new(trust.View)
	return view, c.with(func(client *api.Client) error { return client.DoJSON(api.CodeTrust, []byte(prefix), view) })
}

func (c localCell) offer(offer api.ControlOffer) error {
	payload, _ := json.Marshal(offer) // has only strings
	return c.with(func(client *api.Client) error {
		_, err := client.Do(api.CodeControlOffer, payload)
		return err
	})
}

func (c localCell) publish(statements []*trust.Statement) error {
	return c.with(func(client *api.Client) error {
		for _, s := range statements {
			if err := protocol.Publish(client, s); err != nil {
				return err
			}
		}
		return nil
	})
}
