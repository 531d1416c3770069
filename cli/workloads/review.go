package workloads

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// describePlan returns the output of `colloid apply --dry-run -o json`.
func describePlan(steps []Step) api.Plan {
	p := api.Plan{Digest: planDigest(steps), Steps: []api.PlanStep{}}
	for _, st := range steps {
		p.Steps = append(p.Steps, api.PlanStep{
			Key:     st.Key,
			Result:  string(st.ApplyResult),
			Current: st.held.Digest,
			Changes: st.Changes,
		})
	}

	return p
}

// planDigest identifies both the values that the steps replace and those that they write.
func planDigest(steps []Step) string {
	hash := sha256.New()
	for _, st := range steps {
		fmt.Fprintf(hash, "%s %s %s %x\n", st.Key, st.ApplyResult, st.held.Digest, st.Encoded)
	}
	return hex.EncodeToString(hash.Sum(nil)[:16])
}

// CheckSeen implements --seen. A change after this check fails the compare-and-swap of writeStep.
func CheckSeen(steps []Step, seen string) error {
	if seen == "" || seen == planDigest(steps) {
		return nil
	}
	return exit.Errorf(exit.Conflict, "a workload, an image or the file has changed since the dry run; nothing was written\n"+
		"  Review the changes again.")
}

// droppedSecrets returns a line of a diff for each of the sealed secrets and files of old that d no longer has.
func droppedSecrets(old *workload.Spec, sealed []string, d Desired) (changes []string) {
	if d.Base == old.EnvironmentDigest { // env_digest keeps them
		return nil
	}

	suffix := ""
	if d.Base != [32]byte{} { // its content is unknown here
		suffix = " (unless the new env_digest has it)"
	}

	var kept []string
	if environment, err := workload.DecodeEnvironment(d.Environment); err == nil {
		kept = environment.Names()
	}

	withoutDetails := func(name string) string {
		name, _, _ = strings.Cut(name, " mode=")
		return name
	}

	for _, name := range sealed {
		name = withoutDetails(name)
		if !slices.ContainsFunc(kept, func(other string) bool { return withoutDetails(other) == name }) {
			changes = append(changes, "- "+name+suffix)
		}
	}

	return changes
}

// PrintPlanJSON is like printPlan for -o json.
func PrintPlanJSON(a *client.App, steps []Step, force bool) error {
	if err := a.PrintJSON(describePlan(steps)); err != nil {
		return err
	}

	for _, st := range steps {
		if st.ApplyResult == conflicted && !force {
			adviseConflict(a, st.held)
			return exit.Silent(exit.Conflict)
		}
	}

	return nil
}
