package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"colloid.net/ipc/api"
)

// ControlPolicy returns the controld.policy that runs controld on the cell. Its TCP port has the number of the mesh's
// UDP port.
func (c *Cell) ControlPolicy() string { return "listen " + c.Endpoint() + "\n" }

// StartControld configures controld on the cells and waits for its processes. Options.Helpers must include it.
func (c *Cluster) StartControld(ctx context.Context, cells ...*Cell) error {
	return c.setControld(ctx, cells, true)
}

// StopControld kills controld on the cells and keeps it down until StartControld.
func (c *Cluster) StopControld(ctx context.Context, cells ...*Cell) error {
	return c.setControld(ctx, cells, false)
}

func (c *Cluster) setControld(ctx context.Context, cells []*Cell, run bool) error {
	for _, cell := range cells {
		policy := "# stopped\n"
		if run {
			policy = cell.ControlPolicy()
		}
		if err := c.WriteHelperPolicy(cell.number, "controld", policy); err != nil {
			return err
		}
		if !run {
			_, _ = cell.KillProgram("controld") // it may have exited already
		}
	}

	return WaitFor(ctx, time.Minute, "controld to follow its policy", func(context.Context) error {
		for _, cell := range cells {
			if running := len(cell.Running("controld")) > 0; running != run {
				return fmt.Errorf("%s: running is %t", cell.Name, running)
			}
		}
		return nil
	})
}

// EnableControl makes the cells the members of a new control plane, after InitTrust if that has not run yet. It returns
// when every running cell has the first bundle.
func (c *Cluster) EnableControl(ctx context.Context, cells ...*Cell) error {
	if _, err := os.Stat(c.RootKey()); err != nil {
		if _, err := c.InitTrust(ctx); err != nil {
			return err
		}
	}

	if err := c.StartControld(ctx, cells...); err != nil {
		return err
	}

	arguments := []string{"cluster", "control", "init", "--root-key", c.RootKey(), "--force"} // busy cells may suspect each other
	for _, cell := range cells {
		status, err := cell.Status(ctx)
		if err != nil {
			return err
		}
		arguments = append(arguments, status.Cell.ID)
	}

	if _, err := cells[0].Command(ctx, arguments...); err != nil {
		return err
	}

	return c.WaitBundle(ctx)
}

// WaitBundle waits until all running cells have the complete state of the same epoch and index.
func (c *Cluster) WaitBundle(ctx context.Context) error {
	return WaitFor(ctx, time.Minute, "every cell to have the same bundle", func(ctx context.Context) error {
		seen := map[[2]uint64]bool{}
		for _, cell := range c.Running() {
			status, err := cell.Status(ctx)
			if err != nil {
				return err
			} else if b := status.Control; b == nil || !b.Trusted || !b.Complete {
				return fmt.Errorf("%s: %+v", cell.Name, b)
			}

			seen[[2]uint64{status.Control.Epoch, status.Control.Index}] = true
			if len(seen) > 1 {
				return fmt.Errorf("epochs and indexes differ: %v", seen)
			}
		}

		return nil
	})
}

// ControlStatus returns the output of `colloid cluster control status`. A missing quorum is not an error.
func (c *Cell) ControlStatus(ctx context.Context) (*api.ControlStatus, error) {
	result, err := c.Run(ctx, "cluster", "control", "status", "-o", "json")
	status := new(api.ControlStatus)
	if err == nil && json.Unmarshal([]byte(result.Output), status) != nil {
		err = fmt.Errorf("control status of %s: %s", c.Name, result.Errors)
	}
	return status, err
}

// ControlLeader waits until the first running cell reaches a leader, and returns the leader's cell.
func (c *Cluster) ControlLeader(ctx context.Context) (leader *Cell, err error) {
	err = WaitFor(ctx, time.Minute, "a leader of the control plane", func(ctx context.Context) error {
		status, err := c.Running()[0].ControlStatus(ctx)
		for _, member := range status.Members {
			address, _ := netip.ParseAddrPort(member.Address)
			for _, leader = range c.Cells {
				if member.Cell == status.Leader && leader.Address == address.Addr() {
					return nil
				}
			}
		}

		return errors.Join(err, fmt.Errorf("%+v", status))
	})

	return leader, err
}
