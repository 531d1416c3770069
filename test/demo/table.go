package demo

import (
	"fmt"
	"io"
	"text/tabwriter"
)

// measurement is what the visitor has seen in one step.
type measurement struct {
	step string
	tally
	confirmed int // orders, in this step and all before it
	lost      int // confirmed orders that the site lacked at the end of the step
}

// printTable prints a row for each step, followed by the first error of each step that had any.
func printTable(w io.Writer, steps []measurement) error {
	table := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintln(table, margin+"STEP\tFAILED PAGES\tFAILED ORDERS\tLONGEST WAIT\tLOST ORDERS")
	for _, m := range steps {
		fmt.Fprintf(table, "%s%s\t%s\t%s\t%.1f s\t%s\n", margin, m.step, share(m.pages.failed, m.pages.sent),
			share(m.orders.failed, m.orders.sent), m.longestWait.Seconds(), share(m.lost, m.confirmed))
	}

	for _, m := range steps {
		if m.firstFailure != nil {
			fmt.Fprintf(table, "%s%s, first failure: %v\n", margin, m.step, m.firstFailure)
		}
	}

	return table.Flush()
}

func share(part, total int) string {
	if total == 0 {
		return "-"
	}
	return fmt.Sprintf("%d of %d", part, total)
}
