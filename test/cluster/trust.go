package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"
)

// RootKey returns the path of the root key that InitTrust creates.
func (c *Cluster) RootKey() string { return filepath.Join(c.Directory, "root.key") }

// InitTrust requires operator signatures and pins the root on every cell. It returns the root's public key.
func (c *Cluster) InitTrust(ctx context.Context) (root string, err error) {
	output, err := c.Cells[0].Command(ctx, "trust", "init", "--root-key", c.RootKey())
	if err != nil {
		return "", err
	}

	root = strings.TrimSpace(output[strings.LastIndexByte(output, ' ')+1:])
	for i, cell := range c.Cells {
		if _, err := cell.Command(ctx, "trust", "pin", root, "--config-dir", c.ConfigDirectory(i)); err != nil {
			return "", err
		}
	}

	return root, WaitFor(ctx, time.Minute, "every cell to pin the root", func(ctx context.Context) error {
		for _, cell := range c.Cells {
			if output, err := cell.Command(ctx, "trust", "show"); !strings.Contains(output, root+"\nPinned:  true") {
				return fmt.Errorf("%s: %s%v", cell.Name, output, err)
			}
		}
		return nil
	})
}
