package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// HostFirewall is a firewall program of a host. Its value is the name of its Debian package.
type HostFirewall string

// Host firewalls. Both start with their default configuration, which refuses incoming and forwarded traffic.
const (
	UFW       HostFirewall = "ufw"
	Firewalld HostFirewall = "firewalld"
)

// hostMounts runs the script $2 with the firewall configuration and the /run that are below the directory $1.
const hostMounts = `
for path in etc/ufw etc/default etc/firewalld; do
	[ -d "/$path" ] || continue
	[ -d "$1/$path" ] || cp -a "/$path" "$1/etc/"
	mount --bind "$1/$path" "/$path"
done
mount --bind "$1/run" /run
exec sh -ec "$2"`

// privateBus lets firewalld and firewall-cmd talk without the machine's D-Bus.
const privateBus = `<busconfig><listen>unix:path=/run/bus</listen><policy context="default">
<allow user="root"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>`

// Shell runs a script as the cell's administrator, and returns its output. ufw and firewall-cmd affect only this cell.
func (c *Cell) Shell(ctx context.Context, script string) (string, error) {
	if !c.cluster.Namespaced() {
		return "", ErrNoLink // the script would change the machine itself
	}

	root := filepath.Join(c.cluster.Directory, c.Name+".host")
	for _, name := range []string{"etc", "run"} {
		if err := os.MkdirAll(filepath.Join(root, name), 0o755); err != nil {
			return "", err
		}
	}

	command := exec.CommandContext(ctx, "unshare", "--mount", "sh", "-ec", hostMounts, "sh", root, script)
	command.Env = append(os.Environ(), "DBUS_SYSTEM_BUS_ADDRESS=unix:path=/run/bus")
	var output []byte
	err := c.Do(func() (err error) {
		output, err = command.CombinedOutput()
		return err
	})
	if err != nil {
		return "", fmt.Errorf("run %q on %s: %w: %s", script, c.Name, err, output)
	}

	return string(output), nil
}

// StartFirewall enables a firewall on the cell, and opens ports of the form "8080/tcp" besides the mesh port. Kill ends
// firewalld, but leaves its rules.
func (c *Cell) StartFirewall(ctx context.Context, kind HostFirewall, ports ...string) error {
	ports = append(ports, fmt.Sprintf("%d/udp", Port))
	if kind == UFW {
		// The machine's own /etc/ufw/sysctl.conf could name settings that namespaces share.
		script := ": >/etc/ufw/sysctl.conf\n"
		for _, port := range ports {
			script += "ufw allow " + port + "\n"
		}
		_, err := c.Shell(ctx, script+"ufw --force enable")
		return err
	}

	_, err := c.Shell(ctx, "echo '"+privateBus+`' >/run/bus.conf
		dbus-daemon --config-file=/run/bus.conf --fork >/run/bus.log 2>&1
		firewalld --nofork --nopid --log-file /run/firewalld.log >/run/firewalld.out 2>&1 &`)
	if err != nil {
		return err
	}

	open := "firewall-cmd --permanent"
	for _, port := range ports {
		open += " --add-port=" + port
	}

	return WaitFor(ctx, 3*time.Minute, "firewalld on "+c.Name, func(ctx context.Context) error {
		_, err := c.Shell(ctx, open+"; firewall-cmd --reload")
		return err
	})
}
