package client

import (
	"context"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/accept"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/output"
)

// acceptFlag is the value of --accept.
type acceptFlag struct {
	accepted *accept.Set
	known    []accept.Kind
}

func (f *acceptFlag) String() string {
	var texts []string
	for _, choice := range *f.accepted {
		texts = append(texts, choice.String())
	}
	return strings.Join(texts, ",")
}

// Type implements pflag.Value.
func (f *acceptFlag) Type() string { return "KIND=OBJECT" }

// Set implements pflag.Value.
func (f *acceptFlag) Set(text string) error {
	choices, err := accept.Parse(text, f.known)
	if err != nil {
		return err
	}

	for _, choice := range choices {
		if choice.Object != "" && choice.Kind.Rule().Object == accept.Path {
			path, err := filepath.Abs(choice.Object)
			if err != nil {
				return err
			}
			choice.Object = filetree.ResolveNew(path)
		}
		*f.accepted = append(*f.accepted, choice)
	}
	return nil
}

// RegisterAccept lets --accept lift some kinds of refusals of a command. A further call for the same command adds to those kinds.
func (a *App) RegisterAccept(command *cobra.Command, kinds ...accept.Kind) {
	flags := command.Flags()
	if flags.Lookup("accept") == nil {
		flags.Var(&acceptFlag{accepted: &a.Accepted}, "accept", "lift the refusal that has printed this `KIND=OBJECT`; may be repeated")
	}

	value := flags.Lookup("accept").Value.(*acceptFlag)
	value.known = slices.Compact(slices.Sorted(slices.Values(slices.Concat(value.known, kinds))))
}

// AcceptedKinds returns the kinds that a command's --accept takes.
func AcceptedKinds(command *cobra.Command) []accept.Kind {
	if flag := command.Flags().Lookup("accept"); flag != nil {
		return flag.Value.(*acceptFlag).known
	}
	return nil
}

// Unaccepted returns the refusals that stand, with the final ones first. If none is final, a terminal asks about each, until the
// first no. A yes counts like --accept, or agrees to the refusal's step, which the caller must then take with [App.TakeSteps].
// Pass all refusals at once, so that no question precedes another refusal.
func (a *App) Unaccepted(refusals []accept.Refusal) []accept.Refusal {
	left := a.Standing(refusals)
	mayAsk := a.IsInteractive() && !slices.ContainsFunc(left, accept.Refusal.IsFinal)
	for mayAsk && len(left) > 0 && a.askAboutFirst(left) {
		left = a.Standing(left)
	}

	for _, r := range left {
		if r.Kind != "" {
			a.NoteRefusal(r.Kind)
		}
	}
	return left
}

// Standing is like Unaccepted, but asks no question.
func (a *App) Standing(refusals []accept.Refusal) []accept.Refusal {
	var final, others []accept.Refusal
	for _, r := range a.Accepted.Standing(refusals) {
		if r.IsFinal() {
			final = append(final, r)
		} else if !a.HasAgreed(r.Step) {
			others = append(others, r)
		}
	}
	return append(final, others...)
}

// askAboutFirst asks one question about the first refusal, and about all others that the same answer would lift. It reports
// whether the operator has said yes.
func (a *App) askAboutFirst(refusals []accept.Refusal) bool {
	if a.hasDeclined {
		return false
	}

	first := refusals[0]
	var messages []string
	for _, r := range refusals {
		if first.Step != nil && r.Step == first.Step {
			messages = append(messages, output.Message(r.Cause))
		} else if first.Step == nil && r.Step == nil && r.Choice() == first.Choice() {
			messages = append(messages, output.Message(r.Message()))
		}
	}
	a.TalkGrouped(messages)

	if first.Step == nil {
		isYes := a.askOnce("Go on anyway, as with %s? [y/N]", first.Choice().Flag())
		if isYes {
			a.Accepted = append(a.Accepted, first.Choice())
		}
		return isYes
	}

	lines := strings.Split(first.Step.Question, "\n")
	for _, line := range lines[:len(lines)-1] {
		a.Talk("  %s", line)
	}
	isYes := a.askOnce("%s [y/N]", lines[len(lines)-1])
	if isYes {
		a.agreed = append(a.agreed, first.Step)
	}
	return isYes
}

// HasAgreed reports whether the operator has said yes to a step, which may be nil.
func (a *App) HasAgreed(step *accept.Step) bool { return slices.Contains(a.agreed, step) }

// TakeSteps takes the steps to which the operator has agreed, each once. Call it just before the command's first change.
func (a *App) TakeSteps(ctx context.Context) error {
	for ; a.stepsTaken < len(a.agreed); a.stepsTaken++ {
		take := a.agreed[a.stepsTaken].Take
		if take == nil {
			continue
		}
		if err := take(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Refuse returns an error with the refusals that stand, or nil if there are none; see Unaccepted.
func (a *App) Refuse(code int, refusals []accept.Refusal) error {
	return RefusalError(code, a.Unaccepted(refusals), "nothing was changed")
}

// RefusalError returns the error for the refusals that stand, or nil if there are none. outcome is its last line.
func RefusalError(code int, refusals []accept.Refusal, outcome string) error {
	if len(refusals) == 0 {
		return nil
	}

	var final, others []string
	for _, r := range refusals {
		if r.IsFinal() {
			final = append(final, output.Message(r.String()))
		} else {
			others = append(others, output.Message(r.String()))
		}
	}
	return &exit.Error{Code: code, Lines: append(output.Group(final...), output.Group(others...)...), Outcome: outcome}
}

// NoteRefusal records a refusal by a rule that earlier versions lack, even if no flag lifts it. A script may not expect it.
func (a *App) NoteRefusal(kind accept.Kind) {
	if !slices.Contains(a.refused, kind) {
		a.refused = append(a.refused, kind)
	}
}

// Refused returns the kinds of the refusals that [App.Unaccepted] has let stand, and those from [App.NoteRefusal].
func (a *App) Refused() []accept.Kind { return slices.Clone(a.refused) }
