package client

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"colloid.net/ipc/api"
)

// SetLabels changes the labels of a cell, with a signature if the cluster requires one. An empty value removes a label.
func (s *Session) SetLabels(cell string, changes map[string]string) error {
	request, err := json.Marshal(api.LabelRequest{Cell: cell, Labels: changes})
	if err != nil {
		return err
	}

	// The cell validates the change before it asks for a signature.
	err = s.Call(api.CodeLabel, request, nil)
	if !NeedsSignature(err) {
		return s.Explain("cell "+cell, err)
	}

	subject := "cell." + cell + ".labels"
	g, err := NewSigner(s, subject)
	if err != nil {
		return err
	}

	fields := map[string]string{}
	for _, head := range g.vouchedHeads(subject) {
		for _, field := range strings.Fields(string(head.Value)) {
			name, _, _ := strings.Cut(field, "=")
			fields[name] = field
		}
	}
	for name, value := range changes {
		fields[name] = name + "=" + value
	}

	value := strings.Join(slices.Sorted(maps.Values(fields)), " ")
	return g.Store(g.Draft(subject, []byte(value)))
}
