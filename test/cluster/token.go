package cluster

import (
	"os"
	"path/filepath"

	"colloid.net/ipc/api"
)

func (c *Cluster) tokenPath() string { return filepath.Join(c.Directory, "join-token") }

// writeToken generates the join token that all cells share.
func (c *Cluster) writeToken() error {
	return os.WriteFile(c.tokenPath(), []byte(api.GenerateToken()+"\n"), 0o600)
}
