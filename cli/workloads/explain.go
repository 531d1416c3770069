package workloads

import (
	"fmt"

	"colloid.net/cli/client"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// ExplainCommand returns `colloid explain`.
func ExplainCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	command := &cobra.Command{
		Use:   "explain KEY|PROJECT",
		Short: "Explain why a workload runs where it does, or why it cannot run",
		Long: `Ranks the hosts for a workload, best first, and shows why each was chosen or skipped. After
"colloid trust init" it also lists the admission checks in the order in which they run.`,
		Example:           "  colloid explain web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.CompleteKeys,
		Annotations:       client.Properties{Immediate: true}.Annotations(),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.With(func(s *client.Session) error {
				return s.Each(arguments[0], func(key string) error { return explainWorkload(a, s, key, format) })
			})
		},
	}

	format.Register(command, api.Explanation{})
	return command
}

func explainWorkload(a *client.App, s *client.Session, name string, format client.OutputFormat) error {
	key, err := s.FullKey(name)
	if err != nil {
		return err
	}

	var e api.Explanation
	if err := s.Call(api.CodeExplain, []byte(key), &e); err != nil {
		return s.Explain(key, err)
	}
	if format == client.FormatJSON {
		return a.PrintJSON(&e)
	}

	status, err := s.Status()
	if err != nil {
		return err
	}

	a.Data("%s: %s%s", client.NameOf(e.Key), output.Printable(string(e.State)), reason(client.WithHostNames(status, e.Reason)))
	for _, note := range e.Notes {
		a.Data("%s", output.Printable(note))
	}

	for i, check := range e.Admission {
		result := "ok"
		if !check.Passed {
			result = "FAILED"
		}
		a.Data("%d. %-12s %-6s %s", i+1, check.Name, result, output.Printable(client.WithHostNames(status, check.Detail)))
	}

	t := output.NewTable(a.Output, "RANK", "CELL", "SCORE", "REASON", "INSTANCE").Optional("SCORE")
	for i, c := range e.Ranking {
		t.Row(fmt.Sprint(i+1), client.WithHostNames(status, c.Cell), c.Score, c.Reason, output.OrDash(c.Instance))
	}

	if err := t.Flush(); err != nil || len(e.Runs) == 0 {
		return err
	}

	a.Data("")
	t = output.NewTable(a.Output, "RUN", "RESULT")
	for _, run := range e.Runs {
		t.Row(run.Started, run.Result)
	}

	return t.Flush()
}

// reason formats text as a suffix, or returns "" if it is empty.
func reason(text string) string {
	if text == "" {
		return ""
	}
	return ", " + output.Printable(text)
}
