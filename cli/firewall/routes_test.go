package firewall

import (
	"net/netip"
	"strings"
	"testing"

	"colloid.net/internal/workload"
)

const routed = ufw + ufwExemption + "-A ufw-user-forward -o colloid+ -j ACCEPT\n-A DOCKER-USER -j ufw-user-forward\n"

// privateOnly follows the jump on many servers. It admits the private networks, and drops the rest.
const privateOnly = `-N deny
-A deny -m limit --limit 3/min --limit-burst 10 -j LOG --log-prefix "[BLOCK] "
-A deny -j DROP
-A DOCKER-USER -m conntrack --ctstate RELATED,ESTABLISHED -j RETURN
-A DOCKER-USER -i docker0 -o docker0 -j ACCEPT
-A DOCKER-USER -s 10.0.0.0/8 -j RETURN
-A DOCKER-USER -p udp -m udp --sport 53 --dport 1024:65535 -j RETURN
-A DOCKER-USER -d 172.16.0.0/12 -p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN -j deny
-A DOCKER-USER -j RETURN
`

func TestRoutesBecomeInputRules(t *testing.T) {
	const route, input = "-A ufw-user-forward ", "-A ufw-user-input "
	const office = route + "-s 203.0.113.0/24 -p tcp -m tcp --dport 80 -j ACCEPT\n"

	for _, c := range [][2]string{
		{routed, "allow from 0.0.0.0/0"},
		{routed + office, "allow from 0.0.0.0/0"},
		{routed + route + "-s 198.51.100.7/32 -j DROP", "deny from 198.51.100.7/32; allow from 0.0.0.0/0"},
		{routed + privateOnly, "allow from 10.0.0.0/8"},
		{routed + privateOnly + office, "allow from 203.0.113.0/24; allow from 10.0.0.0/8"},
		{routed + privateOnly + route + "-p tcp -m tcp --dport 80 -j ACCEPT", "allow from 0.0.0.0/0"},
		{routed + privateOnly + route + "-p tcp -m tcp --dport 8080 -j ACCEPT", "allow from 10.0.0.0/8"},
		{routed + privateOnly + route + "-d 172.18.0.2/32 -p tcp -m tcp --dport 80 -j ACCEPT", "allow from 0.0.0.0/0"},
		{routed + privateOnly + route + "-d 172.18.0.3/32 -p tcp -m tcp --dport 80 -j ACCEPT", "allow from 10.0.0.0/8"},
		{routed + privateOnly + route + "-i wg0 -j ACCEPT", "allow in on wg0 from 0.0.0.0/0; allow from 10.0.0.0/8"},
		{strings.Replace(routed, "INPUT DROP", "INPUT ACCEPT", 1) + privateOnly, "allow from 10.0.0.0/8; deny from 0.0.0.0/0"},
		{routed + privateOnly + input + "-p tcp -m tcp --dport 8080 -j ACCEPT", "allow from 10.0.0.0/8"},
		{routed + privateOnly + input + "-s 10.0.0.0/8 -p tcp -m tcp --dport 8080 -j ACCEPT", "in place"},
		{routed + route + "-p tcp -m tcp --dport 80 -m recent --update --seconds 30 -j DROP", "unknown"},
		{routed + route + "! -s 203.0.113.0/24 -j DROP", "unknown"},
		{routed + route + "-j DOCKER-USER", "unknown"},
		{ufw + "-A DOCKER-USER -s 203.0.113.0/24 -j DROP", "unknown"},
	} {
		got := "unknown"
		translation := Parse(c[0]).Translate(workload.Port{Host: 8080, Container: 80}, []netip.Addr{netip.MustParseAddr("172.18.0.2")})
		if translation != nil && translation.IsInPlace {
			got = "in place"
		} else if translation != nil {
			got = strings.NewReplacer("ufw ", "", " to any port 8080 proto tcp", "").Replace(strings.Join(translation.Commands, "; "))
		}

		if got != c[1] {
			t.Errorf("got %q, want %q for\n%s", got, c[1], c[0])
		}
	}
}

func TestAnOperatorsRuleForAPortIsFound(t *testing.T) {
	for rules, want := range map[string]bool{
		ufw + "-A ufw-user-input -s 203.0.113.0/24 -p tcp -m tcp --dport 8080 -j ACCEPT": true,
		ufw + "-A ufw-user-input -p tcp -m multiport --dports 8000:8100 -j DROP":         true,
		firewalld("ip saddr 203.0.113.0/24 tcp dport { 22, 8080 } accept"):               true,
		ufw + "-A ufw-user-input -p udp -m udp --dport 8080 -j ACCEPT":                   false,
		ufw + "-A ufw-user-forward -p tcp -m tcp --dport 8080 -j ACCEPT":                 false,
		firewalld("tcp dport 22 accept"):                                                 false,
	} {
		if got := Parse(rules).HasRuleFor(workload.Port{Host: 8080}); got != want {
			t.Errorf("got %v for\n%s", got, rules)
		}
	}
}
