// Package firewalls recognizes the host's firewall programs, and knows the commands that let Colloid's traffic through.
package firewalls

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
)

// Firewall is a program that filters the host's traffic.
type Firewall struct {
	Name string
	// Allow holds the shell commands that let container traffic through, also after a reboot. They open no published
	// port, because runnerd forwards only the connections that the input rules accept.
	Allow string
	// open is the format of the command that opens a port such as 80/tcp. It is empty if the program has no input rules.
	open string
	// sign is the name of one of its chains or tables.
	sign string
}

// iptables returns the commands that allow container traffic in a forwarding chain, until the next boot.
func iptables(chain string) string {
	return "for t in iptables ip6tables; do $t -I " + chain + " -i colloid+ -j ACCEPT; $t -I " + chain +
		" -o colloid+ -j ACCEPT; $t -I INPUT -i colloid+ -j ACCEPT; $t -I OUTPUT -o colloid+ -j ACCEPT; done"
}

// dockerDropIn makes Docker add the rules again whenever it starts.
const dockerDropIn = `d=/etc/systemd/system/docker.service.d; mkdir -p $d; ` +
	`printf '[Service]\nExecStartPost=-%s -I DOCKER-USER %s colloid+ -j ACCEPT\n' ` +
	`iptables -i iptables -o ip6tables -i ip6tables -o >$d/colloid.conf; systemctl daemon-reload`

var known = []Firewall{
	{Name: "Docker", sign: "DOCKER-USER", Allow: iptables("DOCKER-USER") + "; " + dockerDropIn},
	{
		Name: "ufw", sign: "ufw-user-forward", open: "ufw allow %s",
		Allow: "ufw allow in on colloid+; ufw allow out on colloid+; ufw route allow in on colloid+; ufw route allow out on colloid+",
	},
	{
		Name: "firewalld", sign: "firewalld", open: "firewall-cmd --permanent --add-port=%s; firewall-cmd --reload",
		Allow: "firewall-cmd --permanent --zone=trusted --add-interface=colloid+; firewall-cmd --reload",
	},
}

// Other stands for rules that no known program manages.
var Other = Firewall{
	Name: "iptables or nftables",
	Allow: iptables("FORWARD") +
		` # and save the rules; with nftables, accept "colloid*" in the input, forward and output chains`,
}

// Loaded returns the known programs whose rules are loaded.
func Loaded() []Firewall {
	chains, _ := new(nftables.Conn).ListChains()
	return slices.DeleteFunc(slices.Clone(known), func(f Firewall) bool {
		return !slices.ContainsFunc(chains, func(c *nftables.Chain) bool { return c.Name == f.sign || c.Table.Name == f.sign })
	})
}

// OpenPort returns the commands with which these firewalls open a port such as 80/tcp, or "" if none of them can.
func OpenPort(firewalls []Firewall, port string) string {
	var commands []string
	for _, f := range firewalls {
		if f.open != "" {
			commands = append(commands, fmt.Sprintf(f.open, port))
		}
	}
	return strings.Join(commands, "; ")
}
