package compose

import (
	"fmt"
	"path/filepath"
	"slices"

	"go.yaml.in/yaml/v4"
)

// alteration is the value of a key that YAML reads as a number or a date, and that has another text afterwards: 1.10 becomes
// 1.1, and 022 becomes 18.
type alteration struct {
	place     string // file and line
	key, read string
}

// noteAlteration records the value of a key if YAML alters it.
func (p *Project) noteAlteration(file, key string, node *yaml.Node) {
	if node.Kind == yaml.AliasNode {
		node = node.Alias
	}

	var value any
	isNumberOrDate := node.Kind == yaml.ScalarNode && slices.Contains([]string{"!!int", "!!float", "!!timestamp"}, node.ShortTag())
	if !isNumberOrDate || node.Decode(&value) != nil {
		return
	}

	if read := fmt.Sprint(value); read != node.Value {
		p.altered = append(p.altered, alteration{fmt.Sprintf("%s:%d", filepath.Base(file), node.Line), key, read})
	}
}

// AlteredScalar is a variable or a build argument that would not get the text in the file. Neither reading is safe to choose: the
// file may mean its text, or a database that has run under Docker may have the altered text for its password.
type AlteredScalar struct {
	Workload string
	Variable string // NAME=value as altered, or "" for a build argument
	Problem  string
}

// AlteredScalars returns those of the enabled services.
func (p *Project) AlteredScalars() (all []AlteredScalar) {
	for _, name := range sorted(p.model.Services) {
		s := p.model.Services[name]
		for _, a := range p.altered {
			if orZero(s.Environment[a.key]) == a.read {
				all = append(all, AlteredScalar{p.WorkloadName(name), a.key + "=" + a.read, a.problem()})
			}
			if s.Build != nil && orZero(s.Build.Args[a.key]) == a.read {
				all = append(all, AlteredScalar{p.WorkloadName(name), "", a.problem()})
			}
		}
	}
	return all
}

func (a alteration) problem() string {
	return fmt.Sprintf("%s: %s: without quotes, YAML alters this value, as it turns 1.10 into 1.1 and 022 into 18\n"+
		"  Put the value in quotes. If a service already depends on the altered value, which `colloid config` shows, write that one.", a.place, a.key)
}
