package firewall

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"colloid.net/internal/workload"
)

// Script prints a host's rules for Parse. It needs root, and changes nothing. Legacy tables are read only if they are loaded,
// because listing them would load them.
const Script = `
PATH=$PATH:/usr/sbin:/sbin
has() { command -v "$1" >/dev/null; }
echo "## uplink $(sed -n 's/^\([^\t]*\)\t00000000\t.*/\1/p' /proc/net/route | head -n 1)"

for ip in ip ip6; do
	if has ${ip}tables && ${ip}tables --version | grep -q nf_tables; then
		echo "## iptables ${ip}tables"
		${ip}tables -S || has nft || test $ip = ip6 # a table that nft has written may be unreadable here
	fi
	if grep -qsx filter /proc/net/${ip}_tables_names; then
		program=${ip}tables-legacy
		has $program || program=${ip}tables
		echo "## legacy $program"
		$program -w -S
	fi
done

if has nft; then
	echo "## nft"
	nft --stateless --terse list ruleset
elif has firewall-cmd; then
	echo "firewalld's rules cannot be read without the program nft; install the package nftables" >&2
	exit 1
fi
`

// Parse reads the output of Script. A rule that it does not understand applies to no packet.
func Parse(text string) *Rules {
	r := &Rules{}
	for _, section := range strings.Split("\n"+text, "\n## ")[1:] {
		heading, body, _ := strings.Cut(section, "\n")
		switch kind, name, _ := strings.Cut(heading, " "); kind {
		case "uplink":
			r.uplink = name
		case "iptables", "legacy":
			r.parseIPTables(name, kind == "legacy", body)
		case "nft":
			r.parseNFT(body)
		}
	}
	return r
}

func (r *Rules) parseIPTables(program string, isLegacy bool, text string) {
	families := workload.IPv4
	if strings.HasPrefix(program, "ip6") {
		families = workload.IPv6
	}

	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}

		switch words[0] {
		case "-P", "-N":
			c := &chain{table: program, name: words[1], isIPTables: true, isLegacy: isLegacy, families: families}
			if words[0] == "-P" {
				c.hook, c.drops = strings.ToLower(c.name), slices.Contains(words[2:], "DROP")
			}
			r.chains = append(r.chains, c)
		case "-A":
			if c := r.find(program, words[1]); c != nil {
				c.rules = append(c.rules, iptablesSyntax.parse(strings.TrimSpace(line)))
			}
		}
	}
}

var (
	nftFamilies = map[string]workload.Families{"ip": workload.IPv4, "ip6": workload.IPv6, "inet": workload.BothFamilies}
	nftHook     = regexp.MustCompile(`^type filter hook (\w+) `)
)

func (r *Rules) parseNFT(text string) {
	var family, table string
	var current *chain
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		switch words := strings.Fields(line); {
		case len(words) >= 4 && words[0] == "table":
			family, table = words[1], words[2]
		case len(words) >= 3 && words[0] == "chain":
			current = &chain{table: family + " " + table, name: words[1], families: nftFamilies[family]}

			// nft also shows the chains of iptables, but not all of their conditions.
			isListed := table == "filter" && r.hasIPTablesChain(family+"tables", current.name)
			if current.families != 0 && !isListed && !strings.HasPrefix(table, "colloid") {
				r.chains = append(r.chains, current)
			}
		case line == "}":
			current = nil
		case current == nil || line == "":
		case nftHook.MatchString(line):
			current.hook, current.drops = nftHook.FindStringSubmatch(line)[1], strings.Contains(line, "policy drop")
		default:
			current.rules = append(current.rules, nftSyntax.parse(line))
		}
	}
}

func (r *Rules) hasIPTablesChain(program, name string) bool {
	c := r.find(program, name)
	return c != nil && !c.isLegacy
}

// syntax describes how one program prints a rule.
type syntax struct {
	comment  *regexp.Regexp // quoted text, which could look like any other part
	ending   *regexp.Regexp // its groups are the verdict and the target
	verdicts map[string]verdict
	phrases  []phrase
}

// phrase is a part of a rule. condition gets the pattern's groups, and is nil if the phrase holds for every packet.
type phrase struct {
	pattern   *regexp.Regexp
	condition func(groups []string) func(packet) bool
}

// nftValue matches one value or a list.
const nftValue = `(\{[^}]*\}|\S+)`

var iptablesSyntax = syntax{
	comment: regexp.MustCompile(` -m comment --comment ("(\\.|[^"\\])*"|\S+)`),
	ending:  regexp.MustCompile(` (-j|-g) (\S+).*`),
	verdicts: map[string]verdict{
		"ACCEPT": accept, "RETURN": leave, "DROP": drop, "REJECT": drop, "LOG": next, "NFLOG": next, "-j": jump, "-g": jumpForGood,
	},
	phrases: []phrase{
		{regexp.MustCompile(`^-A \S+| -m (tcp|udp|multiport|conntrack|state|addrtype)\b| --dst-type LOCAL\b`), nil},
		{regexp.MustCompile(`( !)? -([io]) (\S+)`), func(g []string) func(packet) bool { return onInterface(g[2], g[1] != "", g[3]) }},
		{regexp.MustCompile(` -p (tcp|udp)\b`), func(g []string) func(packet) bool { return hasProtocol(g[1]) }},
		{regexp.MustCompile(` --dports? (\S+)`), func(g []string) func(packet) bool { return toPorts(g[1]) }},
		{regexp.MustCompile(` --(?:ct)?state (\S+)`), func(g []string) func(packet) bool { return inState(g[1]) }},
	},
}

var nftSyntax = syntax{
	comment:  regexp.MustCompile(` (comment|prefix) "[^"]*"`),
	ending:   regexp.MustCompile(`(?:^| )(accept|return|drop|reject|jump|goto)(?: with .*| (\S+))?$`),
	verdicts: map[string]verdict{"accept": accept, "return": leave, "drop": drop, "reject": drop, "jump": jump, "goto": jumpForGood},
	phrases: []phrase{
		{regexp.MustCompile(`\bcounter\b( packets \d+ bytes \d+)?|\blog\b( (level|flags|group) \S+)*`), nil},
		{regexp.MustCompile(`\b([io])if(?:name)? (!= )?` + nftValue), func(g []string) func(packet) bool { return onInterface(g[1], g[2] != "", g[3]) }},
		{regexp.MustCompile(`\b(tcp|udp) dport ` + nftValue), func(g []string) func(packet) bool {
			return func(p packet) bool { return hasProtocol(g[1])(p) && toPorts(g[2])(p) }
		}},
		{regexp.MustCompile(`\bct state ` + nftValue), func(g []string) func(packet) bool { return inState(g[1]) }},
		{regexp.MustCompile(`\bmeta nfproto ipv([46])`), func(g []string) func(packet) bool {
			return func(p packet) bool { return (p.family == workload.IPv4) == (g[1] == "4") }
		}},
	},
}

func (s syntax) parse(text string) rule {
	r := rule{text: text}
	rest := s.comment.ReplaceAllString(text, "")
	if ending := s.ending.FindStringSubmatch(rest); ending != nil {
		rest = strings.TrimSuffix(rest, ending[0])

		// iptables writes a verdict like a jump.
		var isVerdict bool
		r.verdict, isVerdict = s.verdicts[ending[2]]
		if !isVerdict {
			r.verdict, r.target = s.verdicts[ending[1]], ending[2]
		}
	}

	for _, p := range s.phrases {
		for _, groups := range p.pattern.FindAllStringSubmatch(rest, -1) {
			if p.condition != nil {
				r.conditions = append(r.conditions, p.condition(groups))
			}
		}
		rest = p.pattern.ReplaceAllString(rest, "")
	}

	if strings.TrimSpace(rest) != "" {
		r.conditions = append(r.conditions, func(packet) bool { return false })
	}
	return r
}

// elementsOf splits a list of either program.
func elementsOf(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return strings.ContainsRune(`{}", `, r) })
}

// onInterface returns a condition on the interface of a direction, which is i or o.
func onInterface(direction string, isNegated bool, list string) func(packet) bool {
	return func(p packet) bool {
		name := p.in
		if direction == "o" {
			name = p.out
		}

		return isNegated != slices.ContainsFunc(elementsOf(list), func(pattern string) bool {
			prefix := strings.TrimRight(pattern, "+*")
			return name == pattern || (prefix != pattern && strings.HasPrefix(name, prefix))
		})
	}
}

func hasProtocol(name string) func(packet) bool {
	return func(p packet) bool { return protocolOf(p.port) == name }
}

func toPorts(list string) func(packet) bool {
	return func(p packet) bool {
		return slices.ContainsFunc(elementsOf(list), func(element string) bool {
			first, last, isRange := strings.Cut(strings.ReplaceAll(element, ":", "-"), "-")
			if !isRange {
				last = first
			}

			low, lowErr := strconv.Atoi(first)
			high, highErr := strconv.Atoi(last)
			areNumbers := lowErr == nil && highErr == nil
			return areNumbers && low <= int(p.port.Host) && int(p.port.Host) <= high
		})
	}
}

func inState(list string) func(packet) bool {
	return func(p packet) bool { return slices.Contains(elementsOf(strings.ToLower(list)), p.state) }
}
