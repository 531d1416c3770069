package syntax

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// Quote returns text as a single word that Parse reads back unchanged, quoted only if necessary. Invalid UTF-8 becomes
// U+FFFD.
func Quote(text string) string {
	if bareSafe(text) {
		return text
	}

	var b strings.Builder
	b.WriteByte('"')
	for i, r := range text {
		switch {
		case r == '"' || r == '\\':
			b.WriteByte('\\')
			b.WriteRune(r)
		case r == '$' && strings.HasPrefix(text[i:], "${"):
			b.WriteString(`\$`)
		case r == '\n':
			b.WriteString(`\n`)
		case r == '\r':
			b.WriteString(`\r`)
		case r == '\t':
			b.WriteString(`\t`)
		case !printable(r):
			fmt.Fprintf(&b, `\u{%x}`, r)
		default:
			b.WriteRune(r)
		}
	}

	b.WriteByte('"')
	return b.String()
}

func bareSafe(text string) bool {
	if text == "" || !utf8.ValidString(text) {
		return false
	}

	startsComment := text[0] == '#'
	if startsComment || strings.ContainsAny(text, " \t\n;{}") {
		return false
	}

	for _, r := range text {
		if bareProblem(r) != "" {
			return false
		}
	}

	return true
}
