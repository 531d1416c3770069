package policy

import (
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
	"colloid.net/runnerd/sandbox"
)

// PathGrant lets the containers of some projects mount a path of the host, or anything below it.
type PathGrant struct {
	Prefix   string
	Projects []string
	ReadOnly bool
	Root     bool // the container's root acts as the host's root there
}

// Owners returns how file owners are mapped into containers.
func (g PathGrant) Owners() sandbox.Owners {
	if g.Root {
		return sandbox.OwnersHost
	}
	return sandbox.OwnersSquashed
}

func (p *parser) pathGrant(s *syntax.Statement) {
	const usage = "expected path /PREFIX project=NAME[,NAME...] [read_only] [root], as in path /srv/media project=tv"
	if s.Block || len(s.Arguments) == 0 {
		p.errorf(s.Position, usage)
		return
	}

	g := PathGrant{Prefix: s.Arguments[0].Text}
	for _, word := range s.Arguments[1:] {
		switch names, isProject := strings.CutPrefix(word.Text, "project="); {
		case isProject:
			g.Projects = append(g.Projects, strings.Split(names, ",")...)
		case word.Text == "read_only":
			g.ReadOnly = true
		case word.Text == "root":
			g.Root = true
		default:
			p.errorf(word.Position, usage)
			return
		}
	}

	if len(g.Projects) == 0 || slices.ContainsFunc(g.Projects, func(name string) bool { return !workload.ValidName(name) }) {
		p.errorf(s.Position, usage)
	}
	if !workload.ValidHostPath(g.Prefix) {
		p.errorf(s.Arguments[0].Position, "path %s cannot be given to containers, expected a clean absolute path that "+
			"neither contains nor lies inside a system directory", syntax.Quote(g.Prefix))
	}

	p.policy.Containers.Paths = append(p.policy.Containers.Paths, g)
}

func (p *parser) share(s *syntax.Statement) {
	word := p.word(s, "a mount point as in /mnt/nas")
	switch {
	case word == nil:
	case !workload.ValidShare(word.Text):
		p.errorf(word.Position, "invalid share %s, expected a clean absolute path outside the system directories", syntax.Quote(word.Text))
	case p.mayOffer(*word):
		p.policy.Containers.Shares = append(p.policy.Containers.Shares, word.Text)
	}
}

// PathGrant returns the statement that lets a project mount a path. Of several, the one with the longest prefix applies.
func (c *Containers) PathGrant(project, path string, readOnly bool) (best PathGrant, found bool) {
	for _, g := range c.Paths {
		applies := slices.Contains(g.Projects, project) && workload.IsWithin(path, g.Prefix)
		isEnough := readOnly || !g.ReadOnly
		if applies && isEnough && len(g.Prefix) >= len(best.Prefix) {
			best, found = g, true
		}
	}
	return best, found
}
