package restore

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
)

// dataFlags are the choices that `colloid restore` and `colloid rollback` share.
type dataFlags struct {
	restoreSecrets, keepSecrets bool
	noUndo                      bool
}

func (f *dataFlags) addTo(command *cobra.Command) {
	flags := command.Flags()
	flags.BoolVar(&f.restoreSecrets, "restore-secrets", false, "also bring back the old values of secrets")
	flags.BoolVar(&f.keepSecrets, "keep-secrets", false, "keep the current values of secrets, even with old data")
	flags.BoolVar(&f.noUndo, "no-undo", false, "discard the current data of synchronous volumes instead of saving it")
	command.MarkFlagsMutuallyExclusive("restore-secrets", "keep-secrets")
}

// planWithSecrets is like PlanRestore, but has the operator decide about secrets that have changed since the data was written.
// Neither answer is safe to assume: a database expects the password that is in its data, but an old key may have leaked.
func planWithSecrets(s *client.Session, q Restoration, yes, dryRun bool) (*Restore, error) {
	r, err := PlanRestore(s, q)
	if err != nil {
		return nil, err
	}
	if len(r.keptSecrets) == 0 || len(r.plan.Volumes) == 0 || q.keepSecrets {
		return r, nil
	}

	const remedy = "  Add --restore-secrets if the data needs the old values, such as a database's password. " +
		"Otherwise add --keep-secrets."
	problem := fmt.Sprintf("these secrets of %s have changed since that data was written: %s", q.Project,
		output.Printable(strings.Join(r.keptSecrets, ", ")))
	if dryRun {
		r.note("warning: %s", problem)
		r.note(remedy)
		return r, nil
	}

	answer := client.NoAnswer
	if !yes {
		s.App.Talk("warning: %s", problem)
		answer = s.App.Ask("A restored database expects its old password. Bring back the old values too? [y/n]")
	}

	switch answer {
	case client.Yes:
		q.restoreSecrets = true
		return PlanRestore(s, q)
	case client.No:
		return r, nil
	}
	return nil, exit.WithLine(exit.Errorf(exit.Failed, "nothing was changed, because %s", problem), remedy)
}
