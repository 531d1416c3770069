package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// ConfigDirectory returns the directory that stands in for /etc/colloid on a cell.
func (c *Cluster) ConfigDirectory(cell int) string {
	return filepath.Join(c.Directory, fmt.Sprintf("etc.%d", cell+1))
}

// writePolicies writes each host's policy. By default it allows the installed workloads on unprivileged ports.
func (c *Cluster) writePolicies() error {
	var text strings.Builder
	for _, name := range c.options.Programs {
		fmt.Fprintf(&text, "process %s {\n    sha256 any\n    port 1024-65535\n    args any\n    env any\n}\n",
			c.Program(name))
	}

	if len(c.options.Modules) > 0 {
		text.WriteString("wasm {\n")
		for _, name := range c.options.Modules {
			fmt.Fprintf(&text, "    module %s\n", c.Program(name))
		}
		text.WriteString("}\n")
	}

	var problems []error
	for cell := range c.options.Cells {
		policy, err := text.String()+c.options.PolicyLines, error(nil)
		switch {
		case c.options.Policy != nil:
			policy, err = c.options.Policy(c, cell)
		case slices.Contains(c.options.Denied, cell):
			policy = "process /bin/true {\n    sha256 any\n}\n" // allow only an unrelated binary
		}

		problems = append(problems, err, c.WritePolicy(cell, policy))
		for name, text := range c.options.HelperPolicies {
			problems = append(problems, c.WriteHelperPolicy(cell, name, text))
		}
	}

	return errors.Join(problems...)
}

// AllowExec lets the cluster's operator run commands in all workloads. It creates the operator's key if there is none.
func (c *Cluster) AllowExec(ctx context.Context) error {
	cell := c.Running()[0]
	operator, err := cell.Command(ctx, "trust", "operator", "show")
	if err != nil {
		operator, err = cell.Command(ctx, "trust", "operator", "keygen")
	}
	if err != nil {
		return err
	}

	for i := range c.Cells {
		policy, err := os.ReadFile(filepath.Join(c.ConfigDirectory(i), "runnerd.policy"))
		if err != nil {
			return err
		}
		if err := c.WritePolicy(i, string(policy)+"\nexec *\n"+operator+"\n"); err != nil {
			return err
		}
	}
	return nil
}

// WritePolicy atomically replaces a cell's policy.
func (c *Cluster) WritePolicy(cell int, text string) error {
	return c.WriteHelperPolicy(cell, "runnerd", text)
}

// WriteHelperPolicy atomically replaces the policy of one helper on a cell.
func (c *Cluster) WriteHelperPolicy(cell int, helper, text string) error {
	if err := os.MkdirAll(c.ConfigDirectory(cell), 0o755); err != nil {
		return err
	}
	path := filepath.Join(c.ConfigDirectory(cell), helper+".policy")
	if err := os.WriteFile(path+".new", []byte(text), 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
