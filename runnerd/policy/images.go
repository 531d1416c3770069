package policy

import (
	"fmt"
	"slices"
	"strings"

	"colloid.net/internal/policyfile/keyword"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// Limits on image statements.
const (
	RegistriesMax = 64
	patternsMax   = 256
)

// Registry overrides the defaults for one registry or module server. By default, servers must use HTTPS, a public
// address and a system-trusted certificate.
type Registry struct {
	Host    string // HOST or HOST:PORT
	HTTP    bool   // use plain HTTP
	Private bool   // allow non-public addresses
	CA      string // file with the certificates to trust instead of the system's
}

// Sharing selects the images that this host serves to other cells.
type Sharing int

// Values of Sharing.
const (
	SharePublic Sharing = iota // images pulled without credentials
	ShareAll
	ShareNone
)

var sharings = map[string]Sharing{"public": SharePublic, "all": ShareAll, "none": ShareNone}

// sharing reads share_images.
func (p *parser) sharing(s *syntax.Statement) {
	word := p.word(s, "public, all or none")
	if word == nil {
		return
	}

	value, known := sharings[word.Text]
	if !known {
		p.errorf(word.Position, "share_images is %s, expected public, all or none", syntax.Quote(word.Text))
	}

	p.policy.ImagesShared = value
}

// CheckImage checks a fully qualified repository, such as docker.io/library/nginx. A pattern is a name, or a prefix
// followed by "*". Deny patterns take precedence, and an empty allow list allows everything else.
func (p *Policy) CheckImage(repository string) error {
	matches := func(pattern string) bool {
		prefix, open := strings.CutSuffix(pattern, "*")
		if open {
			return strings.HasPrefix(repository, prefix)
		}
		return repository == pattern
	}
	if i := slices.IndexFunc(p.ImagesDenied, matches); i >= 0 {
		return fmt.Errorf("the host's policy denies image %s (image_deny %s)", syntax.Quote(repository), p.ImagesDenied[i])
	}

	if len(p.ImagesAllowed) > 0 && !slices.ContainsFunc(p.ImagesAllowed, matches) {
		return fmt.Errorf("the host's policy does not list image %s: %s", syntax.Quote(repository),
			Advice("image_allow %s", syntax.Quote(repository)))
	}

	return nil
}

// images parses image_allow and image_deny, which may be repeated.
func (p *parser) images(s *syntax.Statement, list *[]string) {
	if s.Block || len(s.Arguments) == 0 {
		p.errorf(s.Position, "%s needs patterns as in docker.io/library/* and no block", s.Name)
		return
	}

	for _, word := range s.Arguments {
		if !validImagePattern(word.Text) || len(*list) >= patternsMax {
			p.errorf(word.Position, "%s is %s, expected a complete repository as in docker.io/library/nginx, or a "+
				"prefix followed by *, at most %d", s.Name, syntax.Quote(word.Text), patternsMax)
			continue
		}
		*list = append(*list, word.Text)
	}
}

// validImagePattern reports whether pattern is "*", or a repository with its registry that may end in "*".
func validImagePattern(pattern string) bool {
	if pattern == "*" {
		return true
	}
	if star := strings.IndexByte(pattern, '*'); star >= 0 && star != len(pattern)-1 {
		return false
	}

	host, rest, _ := strings.Cut(pattern, "/")
	namesRegistry := strings.ContainsAny(host, ".:") || host == "localhost"
	return namesRegistry && rest != "" && !strings.ContainsAny(pattern, "@ ")
}

func (p *parser) registry(s *syntax.Statement) {
	if len(s.Arguments) != 1 || !s.Block {
		p.errorf(s.Position, "registry needs a host and a block, as in registry images.example:5000 { private true }")
		return
	}

	host := strings.ToLower(s.Arguments[0].Text)
	known := slices.ContainsFunc(p.policy.Registries, func(r Registry) bool { return r.Host == host })
	switch {
	case !workload.ValidRegistryHost(host): // the rule would silently never match
		p.errorf(s.Arguments[0].Position, "registry is %s, expected HOST, HOST:PORT or [IPV6]:PORT", syntax.Quote(host))
	case known:
		p.errorf(s.Position, "registry %s is given twice, expected once", syntax.Quote(host))
	case len(p.policy.Registries) >= RegistriesMax:
		p.errorf(s.Position, "more than %d registries", RegistriesMax)
	}

	registry := Registry{Host: host}
	t := new(keyword.Table)
	t.Bool("http", &registry.HTTP)
	t.Bool("private", &registry.Private)
	p.declare(t, "ca", func(s *syntax.Statement) { registry.CA = p.path(s, "the path of a PEM file") })
	p.block(t, s)

	p.policy.Registries = append(p.policy.Registries, registry)
}
