// Package policy parses gwd's host policy, /etc/colloid/gwd.policy.
package policy

import (
	"errors"
	"fmt"

	"colloid.net/ipc/vippool"
	"colloid.net/workload/syntax"
)

// Policy is the parsed file. With the zero value, the host is not a gateway.
type Policy struct {
	vippool.Scope
}

// Parse parses a policy file.
func Parse(name string, text []byte) (p Policy, err error) {
	statements, err := syntax.Parse(name, text)
	if err != nil {
		return p, err
	}
	var problems syntax.Errors
	for _, s := range statements {
		if err := p.set(s); err != nil {
			problems.Add(syntax.Errorf(s.Position, "%s: %v", s.Name, err))
		}
	}
	if err := p.Validate(); err != nil && problems.Err() == nil {
		return p, fmt.Errorf("%s: %w", name, err)
	}
	return p, problems.Err()
}

func (p *Policy) set(s syntax.Statement) (err error) {
	if len(s.Arguments) != 1 || s.Block {
		return errors.New("expected one value")
	}
	switch value := s.Arguments[0].Text; s.Name {
	case "interface":
		return p.AddInterface(value)
	case "pool":
		return p.AddPool(value)
	}
	return errors.New("unknown key, expected interface or pool")
}
