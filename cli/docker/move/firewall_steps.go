package move

import (
	"context"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/asroot"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/firewall"
)

// exemptionStep lets the traffic of containers pass a firewall. A failed move keeps those rules, because they open no port.
func (set *Set) exemptionStep(obstacle firewall.Obstacle) *accept.Step {
	take := func(ctx context.Context) error {
		return set.changeFirewall(ctx, obstacle.Commands, func(rules *firewall.Rules) bool { return !slices.Contains(rules.Obstacles(), obstacle) })
	}
	return &accept.Step{Take: take, Question: "These commands allow that traffic, and open no port:\n  " + obstacle.Commands + "\nRun them?"}
}

// openingStep keeps some ports open to all IPv4 clients.
func (set *Set) openingStep(rules *firewall.Rules, ports []publicPort) *accept.Step {
	var names []string
	var openings []firewall.Opening
	for _, port := range ports {
		names = with(names, port.HostString())
		for _, opening := range rules.Openings(port.Port) {
			openings = with(openings, opening)
		}
	}

	take := func(ctx context.Context) error {
		first := set.first().journal
		set.opened, first.Opened = openings, union(first.Opened, openings)
		if err := set.save(); err != nil {
			return err
		}

		return set.changeFirewall(ctx, script(openings, firewall.Opening.Open), func(rules *firewall.Rules) bool {
			return !slices.ContainsFunc(ports, func(port publicPort) bool { return !isOpen(rules, port) })
		})
	}
	return &accept.Step{Take: take, Question: "Docker's ports bypass the input rules, but Colloid's ports obey them.\n" +
		"Open " + enumerate(names) + " to all IPv4 clients, as under Docker?"}
}

func script(openings []firewall.Opening, commandOf func(firewall.Opening) string) string {
	var commands []string
	for _, opening := range openings {
		commands = append(commands, commandOf(opening))
	}
	return strings.Join(commands, "; ")
}

// changeFirewall runs some commands, and judges them by the rules that they leave. Some fail harmlessly on a host without IPv6.
func (set *Set) changeFirewall(ctx context.Context, commands string, hasWorked func(*firewall.Rules) bool) error {
	failure := runFirewallCommands(ctx, set.app, commands)
	rules, err := set.readFirewall(ctx)
	switch {
	case err != nil || hasWorked(rules):
		return err
	case failure != nil:
		return exit.Wrap("change the host's firewall", failure)
	}
	return exit.Errorf(exit.Failed, "another rule of the host's firewall overrides those of `%s`\n  %s", commands, seeGuide)
}

func runFirewallCommands(ctx context.Context, a *client.App, commands string) error {
	_, err := a.AsRoot().Output(ctx, "env", "PATH="+asroot.SystemPath, "sh", "-c", commands)
	return err
}

// closePorts removes the rules that a move has added for its ports. Docker's ports do not need them, and they would outlast those ports.
func closePorts(ctx context.Context, a *client.App, opened []firewall.Opening) {
	if len(opened) == 0 {
		return
	}

	commands := script(opened, firewall.Opening.Close)
	if err := runFirewallCommands(context.WithoutCancel(ctx), a, commands); err != nil {
		a.Talk("warning: cannot remove the firewall's rules that the move has added: %v\n  Run `%s` as root.", err, commands)
	}
}
