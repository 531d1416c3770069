package client

import (
	"errors"
	"strconv"

	"github.com/spf13/cobra"

	"colloid.net/internal/workload"
)

// RegisterGrace adds Docker's -t, which sets [App.Grace].
func (a *App) RegisterGrace(command *cobra.Command) {
	const usage = "give the containers `SECONDS` to stop, at most 3600, in place of their stop_grace_period"
	command.Flags().FuncP("grace", "t", usage, func(text string) error {
		seconds, err := strconv.Atoi(text)
		if err != nil {
			return errors.New("expected a number of seconds")
		}

		a.Grace = workload.GraceOf(seconds)
		return nil
	})
}
