package firewall

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/internal/workload"
)

const docker = `## uplink eth0
## iptables iptables
-P INPUT ACCEPT
-P FORWARD DROP
-N DOCKER-USER
-A FORWARD -j DOCKER-USER
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
`

const ufw = `## uplink eth0
## iptables iptables
-P INPUT DROP
-P FORWARD DROP
-N DOCKER-USER
-N ufw-not-local
-N ufw-user-input
-N ufw-user-forward
-A FORWARD -j DOCKER-USER
-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -j ufw-user-forward
-A INPUT -i lo -j ACCEPT
-A INPUT -j ufw-not-local
-A INPUT -j ufw-user-input
-A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN
-A ufw-not-local -j DROP
`

const ufwExemption = "-A ufw-user-input -i colloid+ -j ACCEPT\n-A ufw-user-forward -i colloid+ -j ACCEPT\n"

func firewalld(allowed string) string {
	return `## nft
table inet firewalld { # progname firewalld
	chain filter_INPUT {
		type filter hook input priority filter + 10; policy accept;
		iifname "colloid*" accept
		jump filter_INPUT_ZONES
		reject with icmpx admin-prohibited
	}

	chain filter_INPUT_ZONES {
		goto filter_IN_public
		accept
	}

	chain filter_IN_public {
		` + allowed + `
	}
}`
}

func ownChain(hook, policy, rules string) string {
	return fmt.Sprintf("## nft\ntable inet filter {\n\tchain %s {\n\t\ttype filter hook %[1]s priority filter; policy %s;\n%s\n\t}\n}\n", hook, policy, rules)
}

// describe returns all that the rules say about TCP port 8080.
func describe(r *Rules) string {
	port := workload.Port{Host: 8080}
	var facts []string
	note := func(holds bool, fact string) {
		if holds {
			facts = append(facts, fact)
		}
	}

	note(len(r.DockerUserLimits()) > 0, "docker-user")
	note(len(r.ForwardLimits()) > 0, "forward")
	note(r.DropsInput(), "drops")
	note(r.Lists(port, workload.IPv4), "IPv4")
	note(r.Lists(port, workload.IPv6), "IPv6")
	note(len(r.Openings(port)) > 0, "advice")
	for _, obstacle := range r.Obstacles() {
		facts = append(facts, "blocked by "+obstacle.Name)
	}
	return strings.Join(facts, ", ")
}

var examples = [][2]string{
	{"", ""},
	{docker + "-A DOCKER-USER -j RETURN", ""},
	{docker + `-A DOCKER-USER -m comment --comment "no -j DROP" -j LOG --log-prefix "x"`, ""},
	{strings.Replace(docker, "iptables iptables", "legacy iptables", 1), "blocked by Docker's policy for the chain FORWARD"},
	{docker + "-A DOCKER-USER ! -s 203.0.113.0/24 -i eth0 -j DROP", "docker-user"},
	{docker + "-N mine\n-A DOCKER-USER -g mine", "docker-user"},
	{docker + "## iptables ip6tables\n-N DOCKER-USER\n-A DOCKER-USER -j REJECT --reject-with icmp6-port-unreachable", "docker-user"},
	{docker + "-A DOCKER-USER -s 203.0.113.0/24 -j RETURN\n-A DOCKER-USER -i eth0 -j DROP", "docker-user, blocked by the chain DOCKER-USER"},
	{docker + "-A DOCKER-USER -i colloid+ -j ACCEPT\n-A DOCKER-USER -o colloid+ -j ACCEPT\n-A DOCKER-USER -j DROP", "docker-user"},
	{docker + "-A FORWARD -s 198.51.100.0/24 -j DROP", "forward"},
	{docker + "-A INPUT -i eth0 -j DROP", "drops"},
	{docker + "-A INPUT ! -i lo -j REJECT", "drops, blocked by iptables"},

	{ufw, "drops, advice, blocked by ufw"},
	{strings.Replace(ufw, "INPUT DROP", "INPUT ACCEPT", 1) + ufwExemption, "advice"},
	{ufw + ufwExemption + "-A ufw-user-input -p tcp -m tcp --dport 8080 -j ACCEPT", "drops, IPv4, advice"},
	{ufw + ufwExemption + `-A ufw-user-input -p tcp -m multiport --dports 80,8000:8100 -m comment --comment "\'dapp_Web\'" -j ACCEPT`, "drops, IPv4, advice"},
	{ufw + ufwExemption + "-A ufw-user-input -p udp -m udp --dport 8080 -j ACCEPT", "drops, advice"},
	{ufw + ufwExemption + "-A ufw-user-input -s 203.0.113.0/24 -p tcp -m tcp --dport 8080 -j ACCEPT", "drops, advice"},
	{ufw + ufwExemption + "-A ufw-user-input -p tcp --dport 8080 -j DROP\n-A ufw-user-input -p tcp --dport 8080 -j ACCEPT", "drops, advice"},
	{ufw + ufwExemption + "-A DOCKER-USER -j ufw-user-forward", "docker-user, drops"},

	{firewalld(""), "drops, advice"},
	{firewalld("tcp dport 8080 ct state { new, untracked } accept"), "drops, IPv4, IPv6, advice"},
	{firewalld("meta nfproto ipv4 tcp dport 8080 accept"), "drops, IPv4, advice"},
	{firewalld("ip saddr 203.0.113.0/24 tcp dport 8080 accept"), "drops, advice"},

	{ownChain("input", "drop", "tcp dport 8080 accept"), "drops, blocked by the chain inet filter input"},
	{ownChain("input", "accept", `iifname { "lo", "colloid*" } accept`+"\n"+`counter log prefix "late " drop comment "accept"`), "drops"},
	{ownChain("forward", "accept", "ct state invalid drop"), ""},
	{ownChain("forward", "accept", "ip saddr != 203.0.113.0/24 tcp dport 80 drop"), "forward"},
	{ownChain("forward", "drop", `iifname "colloid*" accept`), "forward, blocked by the chain inet filter forward"},
	{ownChain("output", "drop", ""), "blocked by the chain inet filter output"},
}

func TestRulesAreJudged(t *testing.T) {
	for _, example := range examples {
		if got := describe(Parse(example[0])); got != example[1] {
			t.Errorf("got %q, want %q for\n%s", got, example[1], example[0])
		}
	}
}

// No port counts as listed unless the input drops the others.
func FuzzParse(f *testing.F) {
	for _, example := range examples {
		f.Add(example[0])
	}

	f.Fuzz(func(t *testing.T, text string) {
		if facts := describe(Parse(text)); strings.HasPrefix(facts, "IPv4") {
			t.Errorf("got %s", facts)
		}
		Parse(text).Translate(workload.Port{Host: 8080, Container: 80}, nil)
	})
}
