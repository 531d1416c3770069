// Package firewalls recognizes the host's firewall programs, and knows the commands that let Colloid's traffic through.
package firewalls

import (
	"fmt"
	"strings"
)

// Guide names the text that shows how to keep the limits of Docker's ports.
const Guide = `the section "Keep your firewall's limits" of the guide "Move a project from Docker"`

// Firewall is a program that filters the host's traffic.
type Firewall struct {
	Name string
	// Allow holds the shell commands that let container traffic through, also after a reboot. They open no published
	// port, because runnerd forwards only the connections that the input rules accept.
	Allow string
	// open is the format of the command that opens a port such as 80/tcp. It is empty if the program has no input rules.
	open string
	// openIPv4 is like open for IPv4 alone. Its arguments are a port or a range, and a protocol.
	openIPv4 string
	// closeIPv4 removes the rule of openIPv4.
	closeIPv4 string
	// rangeSign stands between the ends of a range of ports.
	rangeSign string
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

// The programs that manage a host's rules.
var (
	UFW = Firewall{
		Name: "ufw", sign: "ufw-user-forward", open: "ufw allow %s",
		openIPv4: "ufw allow from 0.0.0.0/0 to any port %s proto %s", rangeSign: ":",
		closeIPv4: "ufw delete allow from 0.0.0.0/0 to any port %s proto %s",
		Allow:     "ufw allow in on colloid+; ufw allow out on colloid+; ufw route allow in on colloid+; ufw route allow out on colloid+",
	}
	Firewalld = Firewall{
		Name: "firewalld", sign: "firewalld", open: "firewall-cmd --permanent --add-port=%s; firewall-cmd --reload",
		openIPv4: "firewall-cmd --permanent --add-rich-rule='rule family=ipv4 port port=%s protocol=%s accept'; firewall-cmd --reload", rangeSign: "-",
		closeIPv4: "firewall-cmd --permanent --remove-rich-rule='rule family=ipv4 port port=%s protocol=%s accept'; firewall-cmd --reload",
		Allow:     "firewall-cmd --permanent --zone=trusted --add-interface=colloid+; firewall-cmd --reload",
	}
)

// Docker stands for the policy that dockerd gives the chain FORWARD. It needs the operator only with iptables-legacy.
var Docker = Firewall{Name: "Docker", sign: "DOCKER-USER", Allow: iptables("DOCKER-USER") + "; " + dockerDropIn}

// Other stands for rules that no known program manages.
var Other = Firewall{
	Name: "iptables or nftables",
	Allow: iptables("FORWARD") +
		` # and save the rules; with nftables, accept "colloid*" in the input, forward and output chains`,
}

// ExemptContainers returns the commands that let container traffic pass a chain of nftables, such as "inet filter input".
func ExemptContainers(chain, hook string) (commands []string) {
	if hook != "output" {
		commands = append(commands, "nft insert rule "+chain+` iifname '"colloid*"' accept`)
	}
	if hook != "input" {
		commands = append(commands, "nft insert rule "+chain+` oifname '"colloid*"' accept`)
	}
	return commands
}

// OpenIPv4 returns the commands that open a range of ports to all IPv4 clients. f is UFW or Firewalld.
func (f Firewall) OpenIPv4(first, last uint16, protocol string) string {
	return fmt.Sprintf(f.openIPv4, f.Range(first, last), protocol)
}

// CloseIPv4 returns the commands that undo those of OpenIPv4.
func (f Firewall) CloseIPv4(first, last uint16, protocol string) string {
	return fmt.Sprintf(f.closeIPv4, f.Range(first, last), protocol)
}

// Range returns a port or a range as the program writes it.
func (f Firewall) Range(first, last uint16) string {
	if last == first {
		return fmt.Sprint(first)
	}
	return fmt.Sprint(first, f.rangeSign, last)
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
