package policy

import (
	"bytes"
	"crypto/ed25519"
	"encoding/hex"
	"path"
	"slices"
	"strings"

	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/grant"
)

// OperatorsMax bounds the operators of a host.
const OperatorsMax = 64

// Operator is a trusted signer of exec grants.
type Operator struct {
	Name string
	Key  ed25519.PublicKey
	// Workloads confines the operator to some patterns, like those of Policy.Exec. Without any, only those apply.
	Workloads []string
}

// Covers reports whether the operator's own patterns allow a workload.
func (o *Operator) Covers(key string) bool {
	return len(o.Workloads) == 0 || matchesWorkload(o.Workloads, key)
}

// AllowsExec reports whether operators may use exec and cp on a workload. The default is false.
func (p *Policy) AllowsExec(key string) bool { return matchesWorkload(p.Exec, key) }

func matchesWorkload(patterns []string, key string) bool {
	_, name, _ := strings.Cut(key, ".")
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		full, _ := path.Match(pattern, key)
		short, _ := path.Match(pattern, name)
		return full || short
	})
}

// Operator finds the operator with a key, nil if there is none.
func (p *Policy) Operator(id [grant.KeyIDSize]byte) *Operator {
	for i := range p.Operators {
		if grant.KeyID(p.Operators[i].Key) == id {
			return &p.Operators[i]
		}
	}
	return nil
}

// exec parses an exec statement, which may be repeated.
func (p *parser) exec(s *syntax.Statement) {
	if s.Block || len(s.Arguments) == 0 {
		p.errorf(s.Position, "exec needs names of workloads, as in exec web db-*, and no block")
		return
	}

	p.policy.Exec = p.appendWorkloads(p.policy.Exec, s, 0)
}

// appendWorkloads adds the patterns among the arguments of a statement, from some index on.
func (p *parser) appendWorkloads(patterns []string, s *syntax.Statement, first int) []string {
	for _, word := range s.Arguments[first:] {
		_, err := path.Match(word.Text, "")
		validPattern := err == nil && word.Text != "" && len(word.Text) <= grant.NameMax
		if !validPattern || len(patterns) >= patternsMax {
			p.errorf(word.Position, "%s is %s, expected a workload as in web or spread.web, in which * stands for any "+
				"characters, at most %d", s.Name, syntax.Quote(word.Text), patternsMax)
			continue
		}
		patterns = append(patterns, word.Text)
	}
	return patterns
}

func (p *parser) operator(s *syntax.Statement) {
	if s.Block || len(s.Arguments) < 2 {
		p.errorf(s.Position, "operator needs a name and a key, as `colloid trust operator show` prints them")
		return
	}

	name, text := s.Arguments[0].Text, s.Arguments[1].Text
	key, err := hex.DecodeString(text)
	switch {
	case err != nil || len(key) != ed25519.PublicKeySize || bytes.Equal(key, make([]byte, len(key))):
		p.errorf(s.Arguments[1].Position, "key is %s, expected the %d hexadecimal digits that `colloid trust operator show` prints",
			syntax.Quote(text), 2*ed25519.PublicKeySize)
	case name == "" || len(name) > 64:
		p.errorf(s.Arguments[0].Position, "operator is %s, expected a name of at most 64 bytes", syntax.Quote(name))
	case p.policy.Operator(grant.KeyID(key)) != nil:
		p.errorf(s.Position, "the key of operator %s is given twice, expected once", syntax.Quote(name))
	case len(p.policy.Operators) >= OperatorsMax:
		p.errorf(s.Position, "more than %d operators", OperatorsMax)
	default:
		p.policy.Operators = append(p.policy.Operators, Operator{Name: name, Key: key, Workloads: p.appendWorkloads(nil, s, 2)})
	}
}
