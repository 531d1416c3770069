package notify

import (
	"regexp"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/report/health"
)

var (
	cellID  = regexp.MustCompile(`\b[0-9a-f]{16}\b`)
	validID = regexp.MustCompile(`^[0-9a-f]{16}$`)
)

// record is an alarm that a webhook has been told about.
type record struct {
	code       api.AlarmCode
	severity   api.Severity
	host       string // empty for an alarm about the cluster
	text, hint string

	isConsequence bool // the notification about its cause stands for it; not stored
}

// Limits in bytes that leave most of a value to the text.
const (
	codeMax = 40
	hostMax = 64
	hintMax = 160
)

// encode returns one line for each field, shortened to fit in a value.
func (r record) encode() []byte {
	head := health.OneLine(string(r.code), codeMax) + "\n" + string(r.severity) + "\n" +
		health.OneLine(r.host, hostMax) + "\n" + health.OneLine(r.hint, hintMax) + "\n"
	return []byte(head + health.OneLine(r.text, wire.ValueMax-len(head)))
}

// parseRecord is the inverse of encode. It returns false for any other value.
func parseRecord(value []byte) (record, bool) {
	fields := strings.Split(string(value), "\n")
	if len(fields) != 5 {
		return record{}, false
	}
	r := record{code: api.AlarmCode(fields[0]), severity: api.Severity(fields[1]), host: fields[2], hint: fields[3], text: fields[4]}
	return r, isSeverity(r.severity)
}

func isSeverity(s api.Severity) bool { return s == api.Warning || s == api.Critical }
