package client

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
)

// acceptFlag is the value of --accept.
type acceptFlag struct {
	accepted *accept.Set
	known    []accept.Name
}

func (f *acceptFlag) String() string { return accept.Join(*f.accepted) }

// Type implements pflag.Value.
func (f *acceptFlag) Type() string { return "NAME" }

// Set implements pflag.Value. It takes one name, or several with commas between them.
func (f *acceptFlag) Set(text string) error {
	for word := range strings.SplitSeq(text, ",") {
		if !slices.ContainsFunc(f.known, func(known accept.Name) bool { return known.Covers(accept.Name(word)) }) {
			return fmt.Errorf("this command has no refusal with the name %.40q, expected one of %s", word, accept.Join(f.known))
		}
		*f.accepted = append(*f.accepted, accept.Name(word))
	}
	return nil
}

// RegisterAccept lets --accept lift some refusals of a command. A further call for the same command adds to those names.
func (a *App) RegisterAccept(command *cobra.Command, names ...accept.Name) {
	flags := command.Flags()
	if flags.Lookup("accept") == nil {
		flags.Var(&acceptFlag{accepted: &a.Accepted}, "accept", "")
	}

	flag := flags.Lookup("accept")
	value := flag.Value.(*acceptFlag)
	value.known = slices.Compact(slices.Sorted(slices.Values(slices.Concat(value.known, names))))
	flag.Usage = "lift the refusal that has printed this `NAME`; may be repeated"
}

// Unaccepted returns the refusals that stand. If only one name keeps the command from going on, a terminal asks for that name,
// and a yes counts like the flag. Pass all refusals at once, so that no question precedes another refusal.
func (a *App) Unaccepted(refusals []accept.Refusal) []accept.Refusal {
	left := slices.DeleteFunc(slices.Clone(refusals), func(r accept.Refusal) bool { return a.Accepted.Has(r.Name) })
	for _, r := range left {
		if r.Name != "" {
			a.NoteRefusal(r.Name)
		}
	}
	if len(left) == 0 || !a.IsInteractive() {
		return left
	}

	name := left[0].Name
	if name == "" || slices.ContainsFunc(left, func(r accept.Refusal) bool { return r.Name != name }) {
		return left
	}

	var messages []string
	for _, r := range left {
		messages = append(messages, output.Message(r.Message))
	}
	a.TalkGrouped(messages)
	if !a.askOnce("Go on anyway, as with --accept %s? [y/N]", name) {
		return left
	}

	a.Accepted = append(a.Accepted, name)
	return nil
}

// Refuse returns an error with the refusals that stand, or nil if there are none; see Unaccepted.
func (a *App) Refuse(code int, refusals []accept.Refusal) error {
	var messages []string
	for _, refusal := range a.Unaccepted(refusals) {
		messages = append(messages, output.Message(refusal.String()))
	}
	if len(messages) == 0 {
		return nil
	}
	return &exit.Error{Code: code, Lines: append(output.Group(messages...), "nothing was changed")}
}

// NoteRefusal records a refusal by a rule that earlier versions lack, even if no flag lifts it. A script may not expect it.
func (a *App) NoteRefusal(name accept.Name) {
	if !a.refused.Has(name) {
		a.refused = append(a.refused, name)
	}
}

// Refused returns the names of the refusals that [App.Unaccepted] has let stand, and those from [App.NoteRefusal].
func (a *App) Refused() []accept.Name {
	return slices.DeleteFunc(slices.Clone(a.refused), a.Accepted.Has)
}
