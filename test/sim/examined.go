package sim

import "slices"

// examined counts a non-trivial check by a rule, so that vacuous rules can be detected; see Unexamined.
func (w *World) examined(rule string) { w.examinations[rule]++ }

// Prefixes of the other entries of Result.Examined: the reasons for the cells' steps, and the exemptions from rules.
const (
	stepPrefix      = "step: "
	exemptionPrefix = "exemption: "
)

// exempt notes that the run uses an exemption from a rule if it applies, and reports whether it does.
func (w *World) exempt(applies bool, name string) bool {
	if applies {
		w.examinations[exemptionPrefix+name] = 1
	}
	return applies
}

// worldRules are checked by the world and the scenario runner instead of a Checker.
var worldRules = []string{"BOOT-2", "CONV-2", "EXEC-1", "NO-HOSTAGE", "REBALANCE", "RES-2", "SAFE-3", "SAFE-4", "VOLUME", "storage"}

// Rules returns the sorted names of all rules that count their checks. It excludes "panic".
func Rules() []string {
	names := slices.Clone(worldRules)
	for _, c := range Checkers() {
		names = append(names, c.Name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Unexamined lists the rules that were never exercised, given the sum of Result.Examined over several runs.
func Unexamined(sum map[string]int) (vacuous []string) {
	for _, rule := range Rules() {
		if sum[rule] == 0 {
			vacuous = append(vacuous, rule)
		}
	}
	return vacuous
}
