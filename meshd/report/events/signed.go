package events

import (
	"strings"

	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

// Signed records that a statement has taken effect. signer is the name of its key.
func (l *Log) Signed(s *trust.Statement, signer string) {
	event := api.Event{Signer: signer}
	change := describeStatement(s, &event)
	event.Text = signer + " signed " + change
	l.record(event)
}

// cellStatements describes the subjects that consist of a prefix and a cell's ID.
var cellStatements = map[string]string{
	trust.PrefixAdmit:   "its admission",
	trust.PrefixRevoke:  "its revocation",
	trust.PrefixForget:  "its removal",
	trust.PrefixRestore: "its permission to restore volumes",
	trust.PrefixRead:    "its permission to read backups",
}

// describeStatement says what a statement changes, and enters the workload or the cell that it is about in an event.
func describeStatement(s *trust.Statement, event *api.Event) string {
	either := func(set, cleared string) string {
		if len(s.Value) == 0 {
			return cleared
		}
		return set
	}

	kind, rest, _ := strings.Cut(s.Subject, ".")
	prefix := kind + "."
	name, field, _ := strings.Cut(rest, ".")
	switch {
	case s.IsWorkload():
		event.Workload = schema.WorkloadName(s.Subject)
		return either("a change", "its deletion")
	case cellStatements[prefix] != "":
		event.Cell = rest
		return cellStatements[prefix]
	case prefix == schema.PrefixCell && field == "drain":
		event.Cell = name
		return either("a drain", "the end of its drain")
	case prefix == schema.PrefixCell:
		event.Cell = name
		return "its " + field
	case prefix == schema.PrefixVolume:
		return "the removal of the volume " + name
	case prefix == trust.PrefixTransfer:
		return either("a transfer to the volume ", "the end of the transfer to the volume ") + rest
	case prefix == trust.PrefixOperator:
		return "the key of the operator " + rest
	case s.Subject == trust.SubjectDeleted:
		return "a clean-up of old signatures, which changes no workload"
	case s.Subject == trust.SubjectFreeze:
		return either("a freeze", "the end of the freeze")
	}
	return "the statement " + s.Subject
}
