// Package instances implements the commands that attach to running instances: logs, exec, cp and top.
package instances
