package workload

import (
	"slices"
	"strings"

	"colloid.net/workload/syntax"
)

// DefaultNetwork is the network of every workload that names none.
const DefaultNetwork = "default"

// Limits of the network and alias keys.
const (
	NetworksMax = 16
	AliasesMax  = 32
)

// Alias is an additional DNS name of a workload.
type Alias struct {
	Name    string
	Network string // where the name resolves; empty means all networks of the workload
}

// JoinedNetworks returns the workload's networks: Networks, or DefaultNetwork if that is empty.
func (s *Spec) JoinedNetworks() []string {
	if len(s.Networks) == 0 {
		return []string{DefaultNetwork}
	}
	return s.Networks
}

// ValidAlias reports whether name can be an alias: at most 127 bytes of dot-separated labels. Labels may contain
// underscores because Compose service names often do.
func ValidAlias(name string) bool {
	for label := range strings.SplitSeq(name, ".") {
		if !ValidName(strings.ReplaceAll(label, "_", "-")) {
			return false
		}
	}
	return len(name) <= 127
}

func readNetworks(r *blockReader, s *syntax.Statement) { r.spec.Networks = texts(s.Arguments) }

func readAlias(r *blockReader, s *syntax.Statement) {
	r.place(s)
	alias := Alias{Name: s.Arguments[0].Text}
	r.options(s.Arguments[1:], "network=NAME", func(name string, value syntax.Word) bool {
		alias.Network = value.Text
		return name == "network" && value.Text != ""
	})
	r.spec.Aliases = append(r.spec.Aliases, alias)
}

func (a Alias) words() []string {
	if a.Network == "" {
		return []string{a.Name}
	}
	return []string{a.Name, "network=" + a.Network}
}

func (s *Spec) checkNetworks(l *problems) {
	l.need(len(s.Networks) == 0 || s.Runtime == RuntimeOCI, "network",
		"processes and modules use the host's network and cannot be isolated; remove network or use image")
	l.need(len(s.Networks) <= NetworksMax, "network", "%d networks, expected at most %d", len(s.Networks), NetworksMax)
	l.need(len(s.Aliases) <= AliasesMax, "alias", "%d aliases, expected at most %d", len(s.Aliases), AliasesMax)
	if len(s.Networks) > NetworksMax || len(s.Aliases) > AliasesMax {
		return
	}
	for i, name := range s.Networks {
		l.need(ValidName(name), "network", "invalid name %q, expected 1 to %d of a-z, 0-9 and -", name, NameLengthMax)
		l.need(!slices.Contains(s.Networks[:i], name), "network", "%q is given twice; remove one", name)
	}
	for i, alias := range s.Aliases {
		switch {
		case !ValidAlias(alias.Name):
			l.add("alias", i, "invalid name %q, expected a host name of a-z, 0-9, -, _ and dots", alias.Name)
		case alias.Network != "" && !slices.Contains(s.JoinedNetworks(), alias.Network):
			l.add("alias", i, "the workload is not in network %q, expected one of: %s", alias.Network,
				strings.Join(s.JoinedNetworks(), ", "))
		case slices.Contains(s.Aliases[:i], alias):
			l.add("alias", i, "%q is given twice; remove one", alias.Name)
		}
	}
}
