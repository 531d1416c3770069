package client

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"

	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
)

// ClusterFilePath returns the absolute path of the context's cluster file, which may not exist: the recorded one, or
// else the usual one in the working directory.
func (c *Context) ClusterFilePath() string {
	_, err := os.Stat(c.File)
	if err == nil {
		return c.File
	}

	name := c.Name + ".cluster"
	if c.Name == "default" {
		name = clusterfile.DefaultName
	}

	absolute, _ := filepath.Abs(name)
	return cmp.Or(absolute, name)
}

// Follow makes the context name the cluster, the root key and the members of a cluster file. It leaves out the cells
// that it knows to be revoked. A host that it already lists keeps its place and its user.
func (c *Context) Follow(f *clusterfile.File, path string) {
	if c.Cluster != f.Cluster {
		c.Cells, c.Revoked = nil, nil
	}
	c.Cluster, c.Root, c.File = f.Cluster, f.Root, path

	candidates := slices.Clone(c.Cells)
	for _, h := range f.Hosts {
		candidates = append(candidates, h.Destination)
	}

	c.Cells, c.IDs = nil, map[ssh.Destination]string{}
	listed := map[string]bool{}
	for _, destination := range candidates {
		h := f.Host(destination)
		if h == nil || h.Cell == "" || listed[h.Cell] || slices.Contains(c.Revoked, h.Cell) {
			continue
		}

		listed[h.Cell] = true
		destination.User = cmp.Or(c.User, destination.User)
		c.Cells = append(c.Cells, destination)
		c.IDs[destination] = h.Cell
	}
}

// ClusterFile returns the cluster file of the selected context and its path, or nil if it has no valid one.
func (a *App) ClusterFile() (*clusterfile.File, string) {
	target, _ := a.Target()
	if target == nil || target.Name == "" {
		return nil, ""
	}

	path := target.ClusterFilePath()
	f, err := clusterfile.Read(path)
	if err != nil || f.Cluster != target.Cluster {
		return nil, ""
	}
	return f, path
}

// PrivatePath returns the path of a file in the operator's configuration directory.
func (a *App) PrivatePath(elements ...string) (string, error) {
	directory := a.configDirectory()
	if directory == "" {
		return "", exit.Errorf(exit.Usage, "cannot locate your configuration: set HOME or XDG_CONFIG_HOME")
	}
	return filepath.Join(directory, filepath.Join(elements...)), nil
}
