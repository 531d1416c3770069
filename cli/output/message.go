package output

import (
	"slices"
	"strings"
)

// A message states what happened on its first line. Its details, such as the remedy, are sentences on indented lines:
//
//	volume db-0 is unavailable
//	  Bring the volume's hosts back.
const (
	indent = "  "
	// Detail separates the lines of a message.
	Detail = "\n" + indent
)

// IsDetail reports whether a line continues the message before it.
func IsDetail(line string) bool { return strings.HasPrefix(line, indent) }

// Message is like Printable, but keeps the details of a message on their own lines. Untrusted text in a message therefore
// cannot pass for the beginning of another message.
func Message(text string) string {
	lines := strings.Split(text, Detail)
	for i, line := range lines {
		lines[i] = Printable(line)
	}
	return strings.Join(lines, Detail)
}

// joinDetails puts a message on one line, for a table or for the middle of another message.
func joinDetails(text string) string {
	return strings.ReplaceAll(strings.ReplaceAll(text, "."+Detail, ". "), Detail, ". ")
}

// Group returns the lines of some messages, and says each thing once: messages with the same details are listed together,
// above one copy of those details. Messages without details come first. An argument may have any number of lines.
func Group(texts ...string) (lines []string) {
	var messages []string
	for line := range strings.SplitSeq(strings.Join(texts, "\n"), "\n") {
		if IsDetail(line) && len(messages) > 0 {
			messages[len(messages)-1] += "\n" + line
		} else if line != "" {
			messages = append(messages, line)
		}
	}

	var order []string
	firstLines := map[string][]string{} // by details
	for _, message := range messages {
		first, details, hasDetails := strings.Cut(message, "\n")
		if hasDetails && firstLines[details] == nil {
			order = append(order, details)
		}
		if !slices.Contains(firstLines[details], first) {
			firstLines[details] = append(firstLines[details], first)
		}
	}

	lines = firstLines[""]
	for _, details := range order {
		lines = append(lines, firstLines[details]...)
		lines = append(lines, strings.Split(details, "\n")...)
	}
	return lines
}
