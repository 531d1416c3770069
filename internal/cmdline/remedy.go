package cmdline

import "strings"

var remedyJoiner = strings.NewReplacer(".\n  ", ". ", "\n  ", ". ")

// JoinRemedy puts the text of an error on one line, for a status or a log. In a reply to the CLI, the remedy follows the cause
// as sentences on indented lines.
func JoinRemedy(text string) string { return remedyJoiner.Replace(text) }

// remedyBreak precedes each line of a remedy.
const remedyBreak = "\n  "

// WithRemedy returns the text of an error that has a cause, and a remedy of any number of lines.
func WithRemedy(cause, remedy string) string {
	if remedy == "" {
		return cause
	}
	return cause + remedyBreak + strings.ReplaceAll(remedy, "\n", remedyBreak)
}

// SplitRemedy is the inverse of WithRemedy. It is the only decoder of that format, in which daemons and root send their errors.
func SplitRemedy(text string) (cause, remedy string) {
	cause, remedy, _ = strings.Cut(text, remedyBreak)
	return cause, strings.ReplaceAll(remedy, remedyBreak, "\n")
}
