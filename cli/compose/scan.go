package compose

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"

	"go.yaml.in/yaml/v4"
)

// Limits of the YAML in one Compose file.
const (
	documentsMax = 100
	nestingMax   = 100
	// valuesMax counts an alias as all that it stands for.
	valuesMax = 100_000
	// entriesMax bounds a list or a mapping, whose entries the libraries compare in pairs.
	entriesMax  = 10_000
	servicesMax = 1000
	// rangePortsMax bounds the ranges under ports, which compose-go turns into one entry for each port.
	rangePortsMax = 20_000
)

var portRange = regexp.MustCompile(`(\d{1,5})-(\d{1,5})(/\w+)?$`)

// scanner walks the YAML of one Compose file before compose-go does.
type scanner struct {
	project       *Project
	file          string
	values, ports int
	anchors       map[*yaml.Node]int // their numbers of values
}

// readText reads a Compose file, applies the limits to it, and records its altered scalars.
func (p *Project) readText(r io.Reader, file string) ([]byte, error) {
	text, err := readAtMost(r, file, composeSizeMax)
	if err != nil {
		return nil, err
	}

	s := scanner{project: p, file: file, anchors: map[*yaml.Node]int{}}
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	for range documentsMax + 1 {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return text, nil
		} else if err != nil {
			return nil, explainSyntaxError(file, text, err)
		}

		if err := s.scan(&document, "", 0); err != nil {
			return nil, err
		}
	}

	return nil, fmt.Errorf("%s has more than %d YAML documents", file, documentsMax)
}

// scan visits a node. key is that of the nearest mapping around it.
func (s *scanner) scan(node *yaml.Node, key string, depth int) error {
	before := s.values
	s.values += max(1, s.anchors[node.Alias])
	if match := portRange.FindStringSubmatch(node.Value); key == "ports" && match != nil {
		first, _ := strconv.Atoi(match[1]) // the pattern admits only digits
		last, _ := strconv.Atoi(match[2])
		s.ports += max(0, last-first+1)
	}
	if excess := s.excess(node, key, depth); excess != "" {
		return fmt.Errorf("line %d of %s has %s", node.Line, s.file, excess)
	}

	for i, child := range node.Content {
		childKey := key
		if node.Kind == yaml.MappingNode {
			childKey = ""
		}
		if node.Kind == yaml.MappingNode && i%2 == 1 {
			childKey = node.Content[i-1].Value
			s.project.noteAlteration(s.file, childKey, child)
		}

		if err := s.scan(child, childKey, depth+1); err != nil {
			return err
		}
	}

	if node.Anchor != "" {
		s.anchors[node] = s.values - before
	}
	return nil
}

// excess describes the limit that a node exceeds, or returns "".
func (s *scanner) excess(node *yaml.Node, key string, depth int) string {
	entries := len(node.Content)
	if node.Kind == yaml.MappingNode {
		entries /= 2
	}

	switch {
	case depth > nestingMax:
		return fmt.Sprintf("more than %d levels of nesting", nestingMax)
	case entries > entriesMax:
		return fmt.Sprintf("more than %d entries", entriesMax)
	case key == "services" && entries > servicesMax:
		return fmt.Sprintf("more than %d services", servicesMax)
	case s.values > valuesMax:
		return fmt.Sprintf("brought the file to more than %d values, with its aliases expanded", valuesMax)
	case s.ports > rangePortsMax:
		return fmt.Sprintf("brought the ranges to more than %d ports\n  For that many ports, use `network_mode: host` without `ports`.", rangePortsMax)
	}
	return ""
}
