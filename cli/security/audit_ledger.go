package security

import (
	"context"
	"fmt"
	"os"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/control/ledger"
	"colloid.net/internal/control/protocol"
	"github.com/spf13/cobra"
)

// exportTimeout limits the download of the whole ledger.
const exportTimeout = 2 * time.Minute

func readLedger(s *client.Session, timeout time.Duration, path string, in, out any) error {
	client, err := s.ControlClient()
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	if err := client.Call(ctx, path, in, out); err != nil {
		return exit.Errorf(exit.Failed, "read the ledger: %s\n  Check the members with `colloid cluster control status`.", output.Printable(err.Error()))
	}

	return nil
}

func auditLogCommand(a *client.App) *cobra.Command {
	var format client.OutputFormat
	var query ledger.Query
	command := &cobra.Command{
		Use: "log", Short: "Show who changed what, from the control plane's ledger", Args: cobra.NoArgs,
		Example: "  colloid cluster audit log\n  colloid cluster audit log --observations -n 200",
		RunE: online(a, func(s *client.Session, _ []string) error {
			var entries []ledger.Entry
			if err := readLedger(s, protocol.CallTimeout, protocol.PathEntries, query, &entries); err != nil {
				return err
			} else if format == client.FormatJSON {
				return a.PrintJSON(entries)
			}
			return printLedger(s, entries, query.Observations)
		}),
	}

	format.Register(command, []ledger.Entry{})
	command.Flags().Uint16VarP(&query.Limit, "lines", "n", 50, "number of entries; 0 shows all")
	command.Flags().BoolVar(&query.Observations, "observations", false, "show the hosts' observations instead of changes")
	return command
}

func printLedger(s *client.Session, entries []ledger.Entry, observations bool) error {
	status, err := s.Status()
	if err != nil {
		return err
	}

	t := output.NewTable(s.App.Output, "ENTRY", "TIME", "INDEX", "OPERATOR", "ACTION", "SUBJECT", "DETAIL")
	if observations {
		t = output.NewTable(s.App.Output, "ENTRY", "OBSERVED", "INDEX", "HOST", "KIND", "SUBJECT", "DETAIL")
	}

	for _, e := range entries {
		if observations {
			e.Time, e.Actor = e.Observed, client.CellName(status, e.Actor)
		}
		if e.Buffered {
			e.Detail += " (buffered)"
		}
		t.Row(fmt.Sprint(e.Number), time.UnixMilli(e.Time).Format(time.DateTime), fmt.Sprint(e.Index), output.OrDash(e.Actor),
			e.Action, output.OrDash(client.WithHostNames(status, e.Subject)), output.OrDash(e.Detail))
	}

	return t.Flush()
}

func auditExportCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use: "export FILE", Short: "Save the control plane's ledger with a signed checkpoint", Args: cobra.ExactArgs(1),
		Long:        `The file has one JSON object per line, and contains no specs or secrets. Check it with "colloid cluster audit verify".`,
		Example:     "  colloid cluster audit export ledger.jsonl",
		Annotations: client.Properties{Streams: true}.Annotations(),
		RunE: online(a, func(s *client.Session, arguments []string) error {
			// The small query fails quickly if there is no quorum.
			if err := readLedger(s, protocol.CallTimeout, protocol.PathEntries, ledger.Query{Limit: 1}, nil); err != nil {
				return err
			}

			var export []byte
			if err := readLedger(s, exportTimeout, protocol.PathExport, nil, &export); err != nil {
				return err
			} else if arguments[0] == "-" {
				_, err = a.Output.Write(export)
				return err
			}

			checkpoint, err := ledger.ParseCheckpoint(export)
			if err == nil {
				err = os.WriteFile(arguments[0], export, 0o644)
			}
			if err != nil {
				return exit.Errorf(exit.Failed, "write %s: %w", arguments[0], err)
			}

			a.Data("%s: saved %s", arguments[0], describeCheckpoint(checkpoint))
			return nil
		}),
	}
}

func describeCheckpoint(c *ledger.Checkpoint) string {
	observed := c.Chains[ledger.Observations]
	text := fmt.Sprintf("%d changes and %d observations", c.Chains[ledger.Changes].Head.Number,
		observed.Head.Number-observed.Start.Number)
	if observed.Start.Number > 0 {
		text += fmt.Sprintf(" (%d older ones have expired)", observed.Start.Number)
	}
	return text
}

func verifyLedger(a *client.App, path, rootKey, against string) error {
	root, err := parsePublicKey(rootKey)
	if err != nil {
		return err
	}

	var earlier *ledger.Checkpoint
	if against != "" {
		text, err := os.ReadFile(against)
		if err == nil {
			earlier, err = ledger.ParseCheckpoint(text)
		}
		if err != nil {
			return exit.Errorf(exit.Usage, "read %s: %w", against, err)
		}
	}

	export, err := os.ReadFile(path)
	if err != nil {
		return exit.Errorf(exit.Usage, "read the ledger: %w", err)
	}

	c, err := ledger.Verify(export, root, earlier)
	if err != nil {
		return exit.Errorf(exit.Failed, "%s failed verification: %w", path, err)
	}

	a.Data("%s: intact, %s", path, describeCheckpoint(c))
	a.Data("signed at %s by %s of cluster %v, epoch %d", time.UnixMilli(c.Time).UTC().Format(time.RFC3339), c.Member,
		c.Cluster, c.Epoch)
	return nil
}
