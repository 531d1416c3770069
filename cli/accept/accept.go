// Package accept has the refusals of the CLI, and the ways in which an operator may knowingly lift one.
//
// A command that would lose data, leave it stale, open a port or run unexpected code refuses before any change. Neither --force
// nor --yes lifts such a refusal, because a script's flags may be older than the danger.
package accept

import (
	"context"
	"strings"

	"colloid.net/internal/cmdline"
)

// Refusal is a reason not to go on. Refusals can be compared.
type Refusal struct {
	// Kind lets --accept lift the refusal. If it is empty, no flag does.
	Kind Kind
	// Object tells the refusal from others of its kind. It is empty if the kind has no objects.
	Object string
	// Cause says what would go wrong.
	Cause string
	// Remedy has the sentences that say how to remove the cause, separated by newlines. It does not mention --accept.
	Remedy string
	// Step removes the cause, or is nil. Refusals that share a step get one question.
	Step *Step
}

// Step is a remedy that Colloid can carry out. Only a yes on a terminal takes it: --accept says that the operator has dealt with
// the cause in another way, and a script's --yes may be older than the step.
type Step struct {
	// Question follows the causes, in place of their remedies. Its last line asks, and any lines before that describe the step.
	Question string
	// Take makes the change, once the operator has agreed to all of the command.
	Take func(context.Context) error
}

// Because returns the refusal for an error. Nothing lifts it.
func Because(err error) Refusal {
	cause, remedy := cmdline.SplitRemedy(err.Error())
	return Refusal{Cause: cause, Remedy: remedy}
}

// Until returns the same refusal with a way to lift it.
func (r Refusal) Until(kind Kind, object string) Refusal {
	r.Kind, r.Object = kind, object
	return r
}

// Choice returns the value of --accept that lifts only this refusal.
func (r Refusal) Choice() Choice { return Choice{r.Kind, r.Object} }

// IsFinal reports whether neither a flag nor an answer lifts the refusal.
func (r Refusal) IsFinal() bool { return r.Kind == "" && r.Step == nil }

// Message returns the cause and the remedy.
func (r Refusal) Message() string { return cmdline.WithRemedy(r.Cause, r.Remedy) }

// String returns the message, followed by the flag that lifts the refusal.
func (r Refusal) String() string {
	if r.Kind == "" {
		return r.Message()
	}
	return cmdline.WithRemedy(r.Message(), r.Choice().Remedy())
}

// Join lists some kinds for a message.
func Join(kinds []Kind) string {
	texts := make([]string, len(kinds))
	for i, kind := range kinds {
		texts[i] = string(kind)
	}
	return strings.Join(texts, ", ")
}
