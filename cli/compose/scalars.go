package compose

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"

	"go.yaml.in/yaml/v4"
)

// alteration is the value of a key that YAML reads as a number or a date, and that has another text afterwards: 1.10 becomes
// 1.1, and 022 becomes 18.
type alteration struct {
	place              string // file and line
	key, written, read string
}

// readText reads a Compose file, applies the limits to it, and records its altered scalars.
func (p *Project) readText(r io.Reader, file string) ([]byte, error) {
	text, err := readAtMost(r, file, composeSizeMax)
	if err != nil {
		return nil, err
	}

	for decoder := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return text, nil
		} else if err != nil {
			return nil, fmt.Errorf("failed to parse %s: %w", file, err)
		}

		if err := p.scanNode(file, &document); err != nil {
			return nil, err
		}
	}
}

func (p *Project) scanNode(file string, node *yaml.Node) error {
	isMapping := node.Kind == yaml.MappingNode
	if isMapping && len(node.Content)/2 > entriesMax {
		return fmt.Errorf("%s:%d: a mapping has more than %d keys", file, node.Line, entriesMax)
	}

	for i, child := range node.Content {
		if isMapping && i%2 == 1 {
			p.scanValue(file, node.Content[i-1].Value, child)
		}
		if err := p.scanNode(file, child); err != nil {
			return err
		}
	}
	return nil
}

func (p *Project) scanValue(file, key string, node *yaml.Node) {
	if node.Kind == yaml.AliasNode {
		node = node.Alias
	}

	var value any
	isNumberOrDate := node.Kind == yaml.ScalarNode && slices.Contains([]string{"!!int", "!!float", "!!timestamp"}, node.ShortTag())
	if !isNumberOrDate || node.Decode(&value) != nil {
		return
	}

	if read := fmt.Sprint(value); read != node.Value {
		p.altered = append(p.altered, alteration{fmt.Sprintf("%s:%d", filepath.Base(file), node.Line), key, node.Value, read})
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
	return fmt.Sprintf("%s: %s: without quotes, YAML turns %s into %s\n"+
		"  Write %[3]q, or %[4]q for the value that Docker Compose passes.", a.place, a.key, a.written, a.read)
}
