package console

import (
	"fmt"
	"regexp"
	"strings"
)

// mask stands for the value of an environment variable. Masking keeps values off the screen until the operator asks for
// them. It is not access control: every session may reveal them.
const mask = maskCharacter + "•••••••"

const maskCharacter = "•"

// A value is one word as syntax.Quote writes it. A summary may be cut off before the closing quote.
const valuePattern = `(?:"(?:\\.|[^"\\\n])*"?|\S+)`

var (
	// variableStatement matches a variable in a definition or a diff, up to the end of its value.
	variableStatement = regexp.MustCompile(`(?m)^([ \t#+-]*env \S+ )` + valuePattern)
	// variableInSummary matches a variable in the result of workload.Summaries.
	variableInSummary = regexp.MustCompile(`(, env \S+ )` + valuePattern)
	// strayMask matches a whole mask anywhere, and any part of one in a variable.
	strayMask = regexp.MustCompile(mask + `|\benv\s.*` + maskCharacter)
)

// maskDefinition masks the variables in the result of workload.Format or workload.Diff.
func maskDefinition(text string) string {
	return variableStatement.ReplaceAllString(text, "${1}"+mask)
}

// maskMessage masks the variables in a message of the CLI, which may quote or summarize definitions.
func maskMessage(text string) string {
	return variableInSummary.ReplaceAllString(maskDefinition(text), "${1}"+mask)
}

// unmask replaces each masked line of an edited definition with that line of the stored one, which is empty for a new
// file. It fails if a mask, or part of one, would remain. Line numbers do not change.
func unmask(edited, stored string) (string, error) {
	originals := map[string]string{} // by the words of the masked line
	words := func(line string) string { return strings.Join(strings.Fields(line), " ") }
	for line := range strings.SplitSeq(stored, "\n") {
		if variableStatement.MatchString(line) {
			originals[words(maskDefinition(line))] = line
		}
	}

	lines := strings.Split(edited, "\n")
	for i, line := range lines {
		if original, ok := originals[words(line)]; ok {
			lines[i] = original
			continue
		}

		isStored := strings.Contains(stored, "\n"+line+"\n") // a revealed value may contain anything
		if !isStored && strayMask.MatchString(line) {
			return "", fmt.Errorf("line %d has a masked value that does not belong to a stored variable: type the value "+
				`in full, and write a real %s as \u{2022} in quotes`, i+1, maskCharacter)
		}
	}

	return strings.Join(lines, "\n"), nil
}
