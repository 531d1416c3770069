package provision

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/clusterfile"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload/syntax"
)

// statement is a top-level statement of a policy or credentials file.
type statement struct {
	words []string // the name and the arguments
	text  string   // the whole statement on one line, in a canonical form
	// template is the statement as the cluster file has it, if it refers to a secret there.
	template string
}

func newStatement(s syntax.Statement) statement {
	result := statement{words: []string{s.Name}, text: clusterfile.Canonical(s)}
	for _, argument := range s.Arguments {
		result.words = append(result.words, argument.Text)
	}
	return result
}

// parseStatements parses the statements of a text. name is for error messages.
func parseStatements(name, text string) ([]statement, error) {
	tree, err := syntax.Parse(name, []byte(text))
	var all []statement
	for _, s := range tree {
		all = append(all, newStatement(s))
	}
	return all, err
}

func (s statement) startsWith(words ...string) bool {
	return len(s.words) >= len(words) && slices.Equal(s.words[:len(words)], words)
}

// matches reports whether s is the statement that an operator has named, in full or by its first words.
func (s statement) matches(pattern statement) bool {
	if strings.HasSuffix(pattern.text, "}") {
		return s.text == pattern.text
	}
	return s.startsWith(pattern.words...)
}

// isReplacedBy reports whether --replace removes s for an added statement. One operator's line never replaces another's.
func (s statement) isReplacedBy(added statement) bool {
	if added.startsWith("operator") && len(added.words) > 1 {
		return s.startsWith(added.words[:2]...)
	}
	return s.startsWith(added.words[0])
}

// file is a configuration file of one host, with the changes that have not been written yet.
type file struct {
	machine    *machine
	name       string // in the configuration directory, or an absolute path
	directory  string // replaces the configuration directory, unless it is empty
	old        string // as it was read; empty if the file is missing
	text       string
	changes    []string // for display: "+ STATEMENT" or "- STATEMENT"
	addsSecret bool     // text has one that the host may not have
	isWritten  bool     // by writeFiles
}

const credentialsName = "registries.credentials"

func fileNameOf(policy string) string {
	if policy == clusterfile.Registries {
		return credentialsName
	}
	return policy + ".policy"
}

// policy reverses fileNameOf.
func (f *file) policy() string {
	policy, _, _ := strings.Cut(f.name, ".")
	return policy
}

func (f *file) path() string {
	if strings.HasPrefix(f.name, "/") {
		return f.name
	}
	return cmp.Or(f.directory, paths.SystemConfigDirectory) + "/" + f.name
}

// open reads a file from the host's configuration directory.
func (m *machine) open(ctx context.Context, name string) (*file, error) {
	f := &file{machine: m, name: name, directory: m.configDirectory}
	text, err := m.run(ctx, nil, `if [ -e "$1" ]; then cat "$1"; fi`, f.path())
	if err != nil {
		return nil, m.failure("read "+f.path(), err)
	}

	f.old = text
	f.text = text
	if _, err := parseStatements(f.path(), text); err != nil {
		return nil, m.failure("correct the file on the host", err)
	}

	return f, nil
}

// statements returns the file's statements. Every edit keeps the text valid.
func (f *file) statements() []statement {
	all, _ := parseStatements(f.name, f.text)
	return all
}

// add appends a statement unless the file has it.
func (f *file) add(s statement) {
	if slices.ContainsFunc(f.statements(), func(other statement) bool { return other.text == s.text }) {
		return
	}
	if f.text != "" && !strings.HasSuffix(f.text, "\n") {
		f.text += "\n"
	}

	// A final backslash would continue the last statement on the new line.
	if strings.HasSuffix(strings.TrimRight(f.text, "\r\n"), `\`) {
		f.text += "\n"
	}

	f.text += s.text + "\n"
	f.record("+", s)

	_, hasSecret := clusterfile.Redact(f.policy(), s.text)
	f.addsSecret = f.addsSecret || hasSecret || s.template != ""
}

// remove deletes the lines of the selected statements, and keeps all others and their comments.
func (f *file) remove(selected func(statement) bool) error {
	tree, err := syntax.Parse(f.path(), []byte(f.text))
	if err != nil {
		return err
	}

	lines := strings.SplitAfter(f.text, "\n")
	for _, parsed := range tree {
		s := newStatement(parsed)
		if !selected(s) {
			continue
		}

		own := linesOf(s, lines[parsed.Line-1:])
		if own == nil {
			return fmt.Errorf("%s:%d: the statement shares a line with another\n  Edit the file on the host.", f.path(), parsed.Line)
		}

		clear(own)
		f.record("-", s)
	}

	f.text = strings.Join(lines, "")
	return nil
}

// linesOf returns the first lines, if they hold the statement and nothing else, or nil.
func linesOf(s statement, lines []string) []string {
	for count := 1; count <= min(len(lines), statementLinesMax); count++ {
		found, err := parseStatements("", strings.Join(lines[:count], ""))
		if err != nil { // a block is still open
			continue
		}
		if len(found) == 1 && found[0].text == s.text {
			return lines[:count]
		}
		break
	}

	return nil
}

// statementLinesMax bounds the search for the end of a block, which takes quadratic time.
const statementLinesMax = 500

func (f *file) record(sign string, s statement) {
	f.changes = append(f.changes, sign+" "+f.withoutSecrets(s))
}

// withoutSecrets returns the text of a statement as it may be shown.
func (f *file) withoutSecrets(s statement) string {
	// A reference may stand for any word, and the output of a check of a proposed change is often public.
	if shown, _ := clusterfile.Redact(f.policy(), s.template); strings.Contains(shown, "${") {
		return shown
	}

	shown, _ := clusterfile.Redact(f.policy(), s.text)
	return shown
}

// hideSecrets removes the file's secrets from a message of the host.
func (f *file) hideSecrets(message string) string {
	const lengthMin = 4 // a shorter value would match unrelated words
	for _, s := range f.statements() {
		_, secrets := clusterfile.Conceal(f.policy(), s.text)
		for _, value := range secrets {
			if len(value) >= lengthMin {
				message = strings.ReplaceAll(message, value, "...")
			}
		}
	}
	return message
}

// differences returns the lines that describe the pending changes, if there are any.
func (f *file) differences() []string {
	if len(f.changes) == 0 {
		return nil
	}

	lines := []string{f.path() + ":"}
	for _, change := range f.changes {
		lines = append(lines, "  "+change)
	}
	return lines
}

// writeScript replaces the file $1 with standard input, if the old content has the digest $2 and the new content the
// digest $3. A new file gets the mode $4, and an existing one keeps its mode and owner. With $5 set to "check", the
// script only validates the new content. Helpers and systemd never see a partial file.
//
// If $6 names a helper's group, only root and that helper can read the file. Without the package there is no such group, and the helper
// runs as the owner of its directory $7. In a cell that root has not started, that is the user.
//
// Without -d, the sync of uutils flushes every file system. A directory is synced in full either way.
const writeScript = `
new=$(mktemp "$1.XXXXXX")
trap 'rm -f "$new"' EXIT
digest() { if [ -e "$1" ]; then cat "$1"; fi | sha256sum | cut -c -64; }
cat >"$new"
[ "$(digest "$new")" = "$3" ] || { echo "the transfer was interrupted" >&2; exit 1; }
if [ -e "$1" ]; then chown --reference="$1" "$new"; chmod --reference="$1" "$new"; else chmod "$4" "$new"; fi
if [ -n "$6" ] && [ "$(id -u)" != 0 ]; then
	chmod 600 "$new"
elif [ -n "$6" ]; then
	chgrp "$6" "$new" 2>/dev/null || chgrp "$(stat -c %g "$7")" "$new"
	chmod 640 "$new"
fi
case $1 in *.policy) colloid cluster policy check "$new" >/dev/null ;; *.credentials) chmod o= "$new" ;; esac
[ "$(digest "$1")" = "$2" ] || { echo "the file was changed meanwhile: repeat the command" >&2; exit 1; }
[ "$5" != check ] || exit 0
sync -d "$new"
mv "$new" "$1"
sync -d "${1%/*}"
`

// check validates the new content with the helper's own parser.
func (f *file) check(ctx context.Context) error {
	if f.name == loginsPath { // it has no parser, and its directory may not exist yet
		return nil
	}
	return f.send(ctx, "check")
}

// write validates the new content and replaces the file.
func (f *file) write(ctx context.Context) error { return f.send(ctx, "write") }

func (f *file) send(ctx context.Context, action string) error {
	if f.text == f.old {
		return nil
	}

	digest := func(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }
	mode, group := "644", ""
	if f.name == credentialsName || f.name == recordPath {
		mode = "600"
	} else if clusterfile.MayHoldSecrets(f.policy()) {
		group = "colloid-" + f.policy()
	}

	state := path.Join(cmp.Or(f.machine.stateDirectory, paths.SystemDirectory), f.policy())
	_, err := f.machine.run(ctx, strings.NewReader(f.text), writeScript, f.path(), digest(f.old), digest(f.text), mode, action, group, state)
	if err != nil {
		return f.sendError(action, cmp.Or(ctx.Err(), errors.New(f.withoutTemporaryName(f.hideSecrets(err.Error())))))
	}

	return nil
}

// sendError puts the cause on a line of its own, so that a cause that all hosts share is printed once.
func (f *file) sendError(action string, cause error) error {
	return exit.Errorf(exit.Failed, "%s: the %s of %s has failed\n  %w", f.machine.destination, action, f.path(), cause)
}

// withoutTemporaryName replaces the name of writeScript's temporary file in a message with the file's own name.
func (f *file) withoutTemporaryName(message string) string {
	temporary := regexp.MustCompile(regexp.QuoteMeta(f.path()) + `\.\w{6}\b`)
	return temporary.ReplaceAllLiteralString(message, f.path())
}

// replacementHints says how to change the value of each keyword that the file had once, and would now repeat. Only the
// helper knows which keywords may repeat.
func (f *file) replacementHints() (hints []string) {
	count := func(statements []statement) map[string]int {
		counts := map[string]int{}
		for _, s := range statements {
			counts[s.words[0]]++
		}
		return counts
	}

	helper, isPolicy := strings.CutSuffix(f.name, ".policy")
	if !isPolicy {
		return nil
	}

	original := (&file{name: f.name, text: f.old}).statements()
	before, after := count(original), count(f.statements())
	for _, s := range original {
		keyword := s.words[0]
		if before[keyword] == 1 && after[keyword] > 1 {
			hints = append(hints, fmt.Sprintf("  If you mean to replace %q, use --replace, or first run `%s`.",
				f.withoutSecrets(s), cmdline.Format("colloid cluster policy rm %s %s", helper, keyword)))
		}
	}

	return hints
}

// editAll changes one file on every selected host, without a cluster file. It writes only if all hosts accept the new
// content and, unless the change revokes access, are reachable.
func editAll(ctx context.Context, a *client.App, c consent, name string, edit func(*file) error) error {
	files, unreachable, err := openAll(ctx, a, name)
	if err != nil {
		return err
	}
	if len(unreachable) > 0 && !c.revokes {
		return unchanged(unreachable...)
	}

	if slices.ContainsFunc(files, func(f *file) bool { return f.machine.facts["has_record"] != "" }) {
		target, _ := a.Target()
		if target.Name != "" {
			return errNoFile(target)
		}
		a.Talk("warning: with --ssh, the change stays out of the cluster file, and `colloid cluster apply` undoes it")
	}

	for _, f := range files {
		if err := edit(f); err != nil {
			return unchanged(f.machine.failure("edit", err).Error())
		}
	}

	if _, err := writeEdited(ctx, a, c, files); err != nil || c.dryRun {
		return err
	}
	return missed(unreachable)
}

// writeEdited shows the changes of some files, and writes them once all hosts and the operator have accepted them.
func writeEdited(ctx context.Context, a *client.App, c consent, files []*file) (isWritten bool, err error) {
	var changed []*file
	for _, f := range files {
		showDifference(a, difference{f.machine.destination.String(), f.differences()})
		if err := f.check(ctx); err != nil {
			return false, unchanged(append([]string{err.Error()}, f.replacementHints()...)...)
		}
		if len(f.changes) > 0 {
			changed = append(changed, f)
		}
	}

	if len(changed) == 0 {
		return false, nil
	}
	if proceed, err := c.confirm(a, endedProtections(changed)); !proceed {
		return false, err
	}

	for _, f := range changed {
		if err := f.write(ctx); err != nil {
			return false, exit.Errorf(exit.Failed, "%w\n  Repeat the command to change the remaining hosts.", err)
		}
		f.machine.say("wrote %s", f.path())
	}
	return true, nil
}

// missed returns the failure of a command that has left out the unreachable hosts, if there are any.
func missed(unreachable []string) error {
	if len(unreachable) == 0 {
		return nil
	}
	return &exit.Error{Code: exit.Failed, Lines: append(unreachable, "  Repeat the command when these hosts are back.")}
}

// openAll reads one file from every selected host that is reachable, and returns a message for each of the others.
func openAll(ctx context.Context, a *client.App, name string) (files []*file, unreachable []string, err error) {
	target, err := selectedCluster(a)
	if err != nil {
		return nil, nil, err
	}

	machines, unreachable := inspectEach(ctx, a, target.Cells)
	if ctx.Err() != nil {
		return nil, nil, ctx.Err()
	}

	warnOfUnlisted(a, target)
	for _, m := range machines {
		f, err := m.open(ctx, name)
		if err != nil {
			return nil, nil, err
		}
		files = append(files, f)
	}

	return files, unreachable, nil
}
