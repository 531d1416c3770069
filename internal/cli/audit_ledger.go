package cli

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/controld/ledger"
	"colloid.net/controld/protocol"
)

// exportTimeout limits the download of the whole ledger.
const exportTimeout = 2 * time.Minute

func readLedger(s *session, timeout time.Duration, path string, in, out any) error {
	client, err := s.controlClient()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := client.Call(ctx, path, in, out); err != nil {
		return fail(ExitError, "read the ledger: %s: see `colloid control status`", printable(err.Error()))
	}
	return nil
}

func auditLogCommand(a *app) *cobra.Command {
	var format outputFormat
	var query ledger.Query
	command := &cobra.Command{
		Use: "log", Short: "Show who changed what, from the control plane's ledger", Args: cobra.NoArgs,
		Example: "  colloid audit log\n  colloid audit log --observations -n 200",
		RunE: online(a, func(s *session, _ []string) error {
			var entries []ledger.Entry
			if err := readLedger(s, protocol.CallTimeout, protocol.PathEntries, query, &entries); err != nil {
				return err
			} else if format == formatJSON {
				return a.printJSON(entries)
			}
			return printLedger(s, entries, query.Observations)
		}),
	}
	format.register(command)
	command.Flags().Uint16VarP(&query.Limit, "lines", "n", 50, "number of entries; 0 shows all")
	command.Flags().BoolVar(&query.Observations, "observations", false, "show the hosts' observations instead of changes")
	return command
}

func printLedger(s *session, entries []ledger.Entry, observations bool) error {
	status, err := s.status(false)
	if err != nil {
		return err
	}
	t := newTable(s.app.Output, "ENTRY", "TIME", "INDEX", "OPERATOR", "ACTION", "SUBJECT", "DETAIL")
	if observations {
		t = newTable(s.app.Output, "ENTRY", "OBSERVED", "INDEX", "HOST", "KIND", "SUBJECT", "DETAIL")
	}
	for _, e := range entries {
		if observations {
			e.Time, e.Actor = e.Observed, cellName(status, e.Actor)
		}
		if e.Buffered {
			e.Detail += " (buffered)"
		}
		t.row(fmt.Sprint(e.Number), time.UnixMilli(e.Time).Format(time.DateTime), fmt.Sprint(e.Index), orDash(e.Actor),
			e.Action, orDash(withHostNames(status, e.Subject)), orDash(e.Detail))
	}
	return t.flush()
}

func auditExportCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "export FILE", Short: "Save the control plane's ledger with a signed checkpoint", Args: cobra.ExactArgs(1),
		Long:    `The file has one JSON object per line, and contains no specs or secrets. Check it with "colloid audit verify".`,
		Example: "  colloid audit export ledger.jsonl",
		RunE: online(a, func(s *session, arguments []string) error {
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
				return fail(ExitError, "write %s: %w", arguments[0], err)
			}
			a.data("%s: saved %s", arguments[0], describeCheckpoint(checkpoint))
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

func verifyLedger(a *app, path, rootKey, against string) error {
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
			return fail(ExitUsage, "read %s: %w", against, err)
		}
	}
	export, err := os.ReadFile(path)
	if err != nil {
		return fail(ExitUsage, "read the ledger: %w", err)
	}
	c, err := ledger.Verify(export, root, earlier)
	if err != nil {
		return fail(ExitError, "%s failed verification: %w", path, err)
	}
	a.data("%s: intact, %s", path, describeCheckpoint(c))
	a.data("signed at %s by %s of cluster %v, epoch %d", time.UnixMilli(c.Time).UTC().Format(time.RFC3339), c.Member,
		c.Cluster, c.Epoch)
	return nil
}
