package provision

import (
	"cmp"
	"errors"
	"os/exec"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
)

// resolveLocalhost replaces localhost among some destinations with this machine's address, which the other hosts and operators
// can use too. Only the context records that this host needs no SSH.
func resolveLocalhost(a *client.App, target *client.Context, destinations []ssh.Destination) error {
	at := slices.IndexFunc(destinations, ssh.Destination.IsLocalhost)
	if at < 0 {
		return nil
	}

	machine := client.MachineID()
	if machine == "" {
		return exit.Errorf(exit.Usage, "this machine cannot be a host, because it does not run Linux with systemd\n"+
			"  Name a server, as in `colloid init root@host1`.")
	}

	if target.Local.Machine != machine { // otherwise the command is being repeated
		address, err := ownAddress()
		if err != nil {
			return exit.Errorf(exit.Failed, "find this machine's address: %w", err)
		}
		target.Local = client.LocalHost{Host: address, Machine: machine}
	}

	destinations[at] = ssh.Destination{User: "root", Host: target.Local.Host}
	if !a.Root {
		destinations[at].User = a.Variable("USER")
	}

	a.Select(target)
	return nil
}

// ownAddress returns the source address of this machine's default route, or else any address at which a neighbour may reach it.
func ownAddress() (string, error) {
	const script = `PATH=$PATH:/usr/sbin:/sbin
{ ip route get 192.0.2.1 || ip route get 2001:db8::1; } | sed -n 's/.* src //p' | grep . || hostname -I`

	text, err := exec.Command("sh", "-c", script).Output()
	if words := strings.Fields(string(text)); len(words) > 0 {
		return words[0], nil
	}
	return "", cmp.Or(err, errors.New("no interface has one"))
}

// warnOfLocalKeys names the risks of keeping the operator's keys on a host.
func (c *change) warnOfLocalKeys() {
	directory, err := c.app.PrivatePath()
	if err != nil || !slices.ContainsFunc(c.target.Cells, c.target.IsLocal) {
		return
	}

	if len(c.file.Hosts) == 1 {
		c.app.Talk("warning: your keys are only on this host, and Colloid's backups do not include them\n"+
			"  Keep a copy of %s and of %s on another machine.", directory, c.path)
		return
	}

	c.app.Talk("warning: your keys are on this host, so an intruder here would control all hosts, and losing this host loses the keys\n"+
		"  To move them, copy %s to ~/.config/colloid on your own machine, and %s to any directory there.\n"+
		"  Check that `colloid status` works in that directory, and then delete %[1]s here.", directory, c.path)
}

// noteMovedProjects says which parts of a moved project get no copy on the other hosts.
func (c *change) noteMovedProjects() {
	list, _ := movedlist.Read(c.app.Variable) // `colloid moved` reports a failure
	if len(list) == 0 || len(c.file.Hosts) == 1 || !slices.ContainsFunc(c.target.Cells, c.target.IsLocal) {
		return
	}

	c.app.Talk("note: your cron jobs and the docker command for moved projects stay on this host, and stop if it fails\n" +
		"  To run a job from any host, see docs/guides/from-docker.md#what-stays-on-the-first-host.")

	var registers *client.Registers
	err := c.app.With(func(s *client.Session) (err error) {
		registers, err = s.ReadAll()
		return err
	})
	if err != nil {
		c.app.Talk("warning: cannot tell whether those jobs need the keys in ~/.config/colloid: %v", err)
		return
	}

	deployed := hostsetup.DeployedIn(c.app, registers)
	for _, p := range list {
		if deployed.LacksKey(p.Name) {
			c.app.Talk("warning: the jobs for %s still need the keys in ~/.config/colloid\n"+
				"  Before you delete those keys here, run `colloid moved update`.", p.Name)
		}
		if deployed.NeedsAdmin(p.Name) {
			c.app.Talk("warning: without an admin's key on this host, jobs can run commands in %s, but cannot stop, start or update it\n"+
				"  Only an admin may deploy a project that uses the host's network, a device or a similar privilege.", p.Name)
		}
	}
}

// hasLocalDocker reports whether this machine is a host whose Docker may have a project to move.
func (c *change) hasLocalDocker() bool {
	return slices.ContainsFunc(c.file.Hosts, func(entry *clusterfile.Host) bool { return c.hasDocker(entry) && c.target.IsLocal(entry.Destination) })
}

func (c *change) hasDocker(entry *clusterfile.Host) bool {
	h := c.hosts[entry]
	return h != nil && h.facts["docker_data"] != ""
}

// warnOfRemoteDocker names the other machines whose Docker may have a project to move. Only a command on such a host can find that project.
func (c *change) warnOfRemoteDocker() {
	for _, entry := range c.file.Hosts {
		if c.hasDocker(entry) && !c.target.IsLocal(entry.Destination) {
			c.app.Talk("warning: %s has Docker's data, and a deploy from this machine starts without that data\n"+
				"  To keep a project's data, follow the guide \"Move a project from Docker\" (docs/guides/from-docker.md).", entry.Destination)
		}
	}
}

// nextStep returns the last line of init.
func (c *change) nextStep() string {
	if c.hasLocalDocker() {
		return "Next, run `colloid up` in a project's directory. If Docker runs that project, the command moves it with its data."
	}
	return "Next, deploy a project with `colloid up -d`."
}
