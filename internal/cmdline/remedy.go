package cmdline

import "strings"

var remedyJoiner = strings.NewReplacer(".\n  ", ". ", "\n  ", ". ")

// JoinRemedy puts the text of an error on one line, for a status or a log. In a reply to the CLI, the remedy follows the cause
// as sentences on indented lines.
func JoinRemedy(text string) string { return remedyJoiner.Replace(text) }
