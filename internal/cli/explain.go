package cli

import (
	"fmt"

	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

func explainCommand(a *app) *cobra.Command {
	var format outputFormat
	command := &cobra.Command{
		Use:   "explain KEY",
		Short: "Explain the placement of a workload",
		Long: `Ranks the cells for a workload, best first, and shows why each was chosen or skipped. After
"colloid trust init" it also lists the admission checks in the order in which they run.`,
		Example:           "  colloid explain web",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: a.completeKeys,
		RunE: func(_ *cobra.Command, arguments []string) error {
			return a.with(func(s *session) error { return explainWorkload(a, s, arguments[0], format) })
		},
	}
	format.register(command)
	return command
}

func explainWorkload(a *app, s *session, name string, format outputFormat) error {
	key, err := s.fullKey(name)
	if err != nil {
		return err
	}
	var e api.Explanation
	if err := s.call(api.CodeExplain, []byte(key), &e); err != nil {
		return s.explain(key, err)
	}
	if format == formatJSON {
		return a.printJSON(&e)
	}
	status, err := s.status(false)
	if err != nil {
		return err
	}
	a.data("%s: %s%s", e.Key, printable(e.State), reason(withHostNames(status, e.Reason)))
	for _, note := range e.Notes {
		a.data("%s", printable(note))
	}
	for i, check := range e.Admission {
		result := "ok"
		if !check.Passed {
			result = "FAILED"
		}
		a.data("%d. %-12s %-6s %s", i+1, check.Name, result, printable(withHostNames(status, check.Detail)))
	}
	t := newTable(a.Output, "RANK", "CELL", "SCORE", "REASON", "INSTANCE").optional("SCORE")
	for i, c := range e.Ranking {
		t.row(fmt.Sprint(i+1), withHostNames(status, c.Cell), c.Score, c.Reason, orDash(c.Instance))
	}
	return t.flush()
}

// reason formats text as a suffix, or returns "" if it is empty.
func reason(text string) string {
	if text == "" {
		return ""
	}
	return ", " + printable(text)
}
