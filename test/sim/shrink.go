package sim

import (
	"context"
	"errors"
	"slices"
)

// Violation is a broken rule, which ends the run.
type Violation struct {
	Rule string
	Err  error
}

// Error implements error.
func (v *Violation) Error() string { return v.Rule + ": " + v.Err.Error() }

// Unwrap implements errors.Unwrap.
func (v *Violation) Unwrap() error { return v.Err }

// RuleOf returns the name of the rule that err violates, or "" for other errors.
func RuleOf(err error) string {
	if violation, ok := errors.AsType[*Violation](err); ok {
		return violation.Rule
	}
	return ""
}

// RuleInterrupted is the result of RuleOf for a cancelled run.
const RuleInterrupted = "interrupted"

// RunUntil is like Run, but fails with RuleInterrupted soon after ctx is done.
func (s Scenario) RunUntil(ctx context.Context, trace func(line string)) Result {
	checkers := s.Checkers
	if checkers == nil {
		checkers = Checkers() // checkers are stateful, so each run needs new ones
	}

	s.Checkers = append(slices.Clone(checkers), &Checker{
		Name: RuleInterrupted,
		Step: func(*World, *Node) error { return ctx.Err() },
	})

	return s.Run(trace)
}

// Shrink removes faults from a failing scenario while it still breaks the same rule. It stops after runsMax runs or
// when ctx is done, and returns the smallest scenario found and the number of runs.
func Shrink(ctx context.Context, s Scenario, runsMax int) (shrunk Scenario, runs int) {
	rule := RuleOf(s.RunUntil(ctx, nil).Failure)
	goOn := func() bool { return runs < runsMax && ctx.Err() == nil }
	fails := func(faults []Fault) bool {
		runs++
		try := s
		try.Faults = faults
		result := try.RunUntil(ctx, nil)
		return ctx.Err() == nil && result.Failure != nil && RuleOf(result.Failure) == rule
	}

	for size := max(1, len(s.Faults)/2); goOn(); size /= 2 {
		dropped := true
		for dropped && goOn() {
			dropped = false
			for at := 0; at < len(s.Faults) && goOn(); {
				end := min(at+size, len(s.Faults))
				without := append(append([]Fault(nil), s.Faults[:at]...), s.Faults[end:]...)
				if fails(without) {
					s.Faults, dropped = without, true
				} else {
					at = end
				}
			}

			dropped = dropped && size == 1
		}

		if size == 1 {
			break
		}
	}

	return s, runs
}
