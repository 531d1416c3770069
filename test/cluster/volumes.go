package cluster

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"colloid.net/internal/testenv"
)

// VolumePath returns a path below the directory in which the cell stores a volume group.
func (c *Cell) VolumePath(group, path string) string {
	return filepath.Join(c.Directory, "volumed", "groups", group, path)
}

// WaitVolume waits until one of the cells reports that it serves a volume group in one of the states, and returns it.
func WaitVolume(ctx context.Context, cells []*Cell, group string, states ...string) (owner *Cell, err error) {
	err = WaitFor(ctx, 2*time.Minute, fmt.Sprint("volume ", group, " to be ", states), func(ctx context.Context) (err error) {
		for _, owner = range cells {
			status, failure := owner.Status(ctx)
			err = failure
			if err != nil {
				continue
			}

			for _, v := range status.Volumes {
				if v.Name == group && v.Owner == status.Cell.ID && v.Serving && slices.Contains(states, string(v.State)) {
					return nil
				}
			}

			err = fmt.Errorf("%+v; %+v; %+v", status.Volumes, status.Alarms, status.Workloads)
		}

		return err
	})

	return owner, err
}

// Count sends a GET or POST request to the counter of examples/hello on the cell, and returns the counter's value.
func (c *Cell) Count(ctx context.Context, method string, port int) (count int, err error) {
	url := "http://" + net.JoinHostPort(c.Address.String(), strconv.Itoa(port)) + "/count"
	request, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return 0, err
	}

	response, err := c.cluster.HTTP(2 * time.Second).Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()

	_, err = fmt.Fscan(response.Body, &count)
	return count, err
}

// SyncPolicy is the policy of mountd that allows synchronous volumes.
const SyncPolicy = "sync_volumes true\n"

// AllowSyncVolumes adds the helpers and the policy for synchronous volumes, if this host and user can mount them.
func (o *Options) AllowSyncVolumes() {
	if !testenv.Has(testenv.BlockDevices) {
		return
	}

	o.Helpers = append(o.Helpers, "blockd", "mountd")
	if o.HelperPolicies == nil {
		o.HelperPolicies = map[string]string{}
	}

	o.HelperPolicies["mountd"] = SyncPolicy
}

// WaitSyncCells waits until each of the cells knows that all of them allow synchronous volumes.
func WaitSyncCells(ctx context.Context, cells []*Cell) error {
	return WaitFor(ctx, time.Minute, "the cells to allow synchronous volumes", func(ctx context.Context) error {
		for _, cell := range cells {
			status, err := cell.Status(ctx)
			if err != nil {
				return err
			}
			if len(status.SyncCells) < len(cells) {
				return fmt.Errorf("%s knows of %v", cell.Name, status.SyncCells)
			}
		}

		return nil
	})
}
