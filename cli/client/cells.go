package client

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/exit"
	"colloid.net/cli/verify"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

var fullCellID = regexp.MustCompile(`^[0-9a-f]{16}$`)

// ResolveCell returns the ID of the cell that a name means, for a command that signs something about it. No single host
// decides that, and the command never waits for agreement. A full ID need not be that of a member.
func (s *Session) ResolveCell(name string) (string, error) {
	if id := strings.ToLower(name); fullCellID.MatchString(id) {
		return id, nil
	}
	if id := s.recordedCell(name); id != "" {
		return id, nil
	}

	id, err := AgreeNow(s, "the ID of "+name, func(host *Session) (string, error) {
		status, err := host.Status()
		if err != nil {
			return "", err
		}

		cell, err := FindCell(status.Cells, name)
		if err == nil && !fullCellID.MatchString(cell.ID) {
			return "", exit.Errorf(exit.Failed, "invalid cell ID %.40q from the daemon", cell.ID)
		}
		return cell.ID, err
	})
	if errors.Is(err, verify.ErrDisagreement) {
		return "", exit.Errorf(exit.Failed, "%w about which cell is %.80q\n  Name it by its full ID.", verify.ErrDisagreement, name)
	}
	return id, err
}

// recordedCell returns the ID that a context with a root key has for the host with a name, or "". That outranks the host
// names in a status, which each cell chooses for itself.
func (s *Session) recordedCell(name string) (id string) {
	if s.mode == nil || s.mode.target == nil || s.mode.target.Root.IsZero() {
		return ""
	}

	for destination, recorded := range s.mode.target.IDs {
		if destination.Host != name && destination.String() != name {
			continue
		}
		if id != "" && id != recorded { // hosts behind one address
			return ""
		}
		id = recorded
	}
	return id
}

// CheckCell looks a cell up in the status, and passes it to check. It does not wait for the hosts to agree.
func (s *Session) CheckCell(id string, check func(api.CellInfo) error) error {
	return s.CheckNow("cell "+id, func(host *Session) error {
		status, err := host.Status()
		if err != nil {
			return err
		}

		cell, err := FindCell(status.Cells, id)
		if err != nil {
			return err
		}
		return check(cell)
	})
}

// SetLabels changes the labels of a cell, with a signature if the cluster requires one. An empty value removes a label.
func (s *Session) SetLabels(cell string, changes map[string]string) error {
	request, err := json.Marshal(api.LabelRequest{Cell: cell, Labels: changes})
	if err != nil {
		return err
	}
	return s.Request("cell "+cell, api.CodeLabel, request, func() error { return s.signLabels(cell, changes) })
}

func (s *Session) signLabels(cell string, changes map[string]string) error {
	subject := "cell." + cell + ".labels"
	g, err := NewSigner(s, subject)
	if err != nil {
		return err
	}

	fields := map[string]string{}
	for _, head := range g.Heads[subject] {
		for field := range strings.FieldsSeq(string(head.Value)) {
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

// Forget removes a dead cell from the cluster, with a signature if that needs one.
func (s *Session) Forget(cell string) error {
	request, err := hex.DecodeString(cell)
	if err != nil {
		return exit.Errorf(exit.Failed, "invalid cell ID %.40q from the daemon", cell)
	}

	what := "forget " + cell
	incarnation, err := s.SignatureWanted("cell "+cell, api.CodeForget, request)
	if err != nil || incarnation == "" {
		return s.Explain(what, err)
	}
	if err := Declare(s, trust.PrefixForget+cell, incarnation); err != nil {
		return err
	}

	return s.Explain(what, s.Deliver(what, func(host *Session) error { return host.Call(api.CodeForget, request, nil) }))
}
