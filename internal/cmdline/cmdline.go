// Package cmdline builds the commands that messages tell an operator to run.
//
// Operators paste these commands into a shell, and their arguments can come from a cloned repository or from another host.
package cmdline

import (
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Format is like fmt.Sprintf, but quotes each argument so that a POSIX shell takes it literally and as one word. A []string
// becomes one word for each element. The format must be a constant, so that tests can check it against the CLI's
// definitions, and must not put quotes around its verbs.
//
//	Format("colloid volumes import %s %s", "db", "my data") // colloid volumes import db 'my data'
func Format(format string, arguments ...any) string {
	quoted := make([]any, len(arguments))
	for i, value := range arguments {
		quoted[i] = argument{value}
	}
	return fmt.Sprintf(format, quoted...)
}

// WithFlags puts flags in front of each of Colloid's commands that a message has in backquotes. flagsFor gets the words after the
// program's name. A command that begins with a flag stays as it is.
func WithFlags(message string, flagsFor func(command []string) []string) string {
	const program = "colloid"

	parts := strings.Split(message, "`")
	for i := 1; i < len(parts)-1; i++ {
		words := strings.Fields(parts[i])
		isCommand := strings.HasPrefix(parts[i], program) && len(words) >= 2 && words[0] == program
		if !isCommand || words[1][0] == '-' {
			continue
		}

		if flags := flagsFor(words[1:]); len(flags) > 0 {
			parts[i] = Format("colloid %s", flags) + parts[i][len(program):]
		}
	}
	return strings.Join(parts, "`")
}

// argument quotes a value after its verb has formatted it, so that a precision cannot cut a quote off.
type argument struct{ value any }

func (a argument) Format(state fmt.State, verb rune) {
	words, isList := a.value.([]string)
	if !isList {
		words = []string{fmt.Sprintf(fmt.FormatString(state, verb), a.value)}
	}

	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = quote(word)
	}
	_, _ = io.WriteString(state, strings.Join(quoted, " ")) // it writes to memory
}

func quote(word string) string {
	switch {
	case strings.ContainsFunc(word, needsEscape):
		return escape(word)
	case word == "" || word[0] == '=' || strings.ContainsFunc(word, needsQuotes): // zsh expands =name
		return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return word
}

func needsQuotes(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_./:=@,+", r)
}

// needsEscape reports whether quotes are not enough for a character. A terminal acts on control characters, a backquote
// ends the command in a message, and fish lets a backslash escape the closing quote.
func needsEscape(r rune) bool {
	return !unicode.IsPrint(r) || r == utf8.RuneError || r == '`' || r == '\\'
}

// escape returns a word in the dollar-single-quotes of POSIX.1-2024. They contain no quote, so an older shell misreads the
// word but runs nothing.
func escape(word string) string {
	var escaped strings.Builder
	for _, b := range []byte(word) {
		if b >= utf8.RuneSelf || b == '\'' || needsEscape(rune(b)) {
			fmt.Fprintf(&escaped, `\%03o`, b)
		} else {
			escaped.WriteByte(b)
		}
	}
	return "$'" + escaped.String() + "'"
}
