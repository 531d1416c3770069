package security

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/client/paths"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/audit"
	"colloid.net/internal/canonjson"
	"colloid.net/internal/cmdline"
)

// journals maps the names of helpers to the paths of their audit journals.
type journals map[string]string

// AuditCommand returns `colloid cluster audit`.
func AuditCommand(a *client.App, hosts HostShells) *cobra.Command {
	var directory, save, against, reason, export, root string
	var count uint16
	var isForAll bool
	on := func(run func(journals) error) func(*cobra.Command, []string) error {
		return func(_ *cobra.Command, helpers []string) error {
			found, err := findJournals(cmp.Or(directory, paths.DefaultDirectory(a.Root, a.Variable)), helpers)
			if err != nil {
				return err
			}
			return run(found)
		}
	}

	command := &cobra.Command{
		Use: "audit", Short: "Read and verify the cluster's ledger and this host's journals",
		Long: `The optional control plane records who changed what in a ledger: see log, export and verify --ledger.

On every host, each helper records its decisions in a journal: see tail, verify and seal. These commands read the files
directly, so they need root and no running daemon.`,
		Example: "  colloid cluster audit log\n  colloid cluster audit verify",
	}

	var format client.OutputFormat
	tail := &cobra.Command{
		Use: "tail [HELPER...]", Short: "Print the latest journal entries", Example: "  colloid cluster audit tail runnerd -n 50",
		Annotations: client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE:        on(func(j journals) error { return tailJournals(a, j, int(count), format) }),
	}

	format.Register(tail, []journalRow{})
	tail.Flags().Uint16VarP(&count, "lines", "n", 20, "number of entries")
	verify := &cobra.Command{
		Use: "verify [HELPER...]", Short: "Verify the journals or an exported ledger, and name the first broken entry",
		Long: `Root on this host can rewrite a journal and sign it again. To detect that, keep the file from --save on another
machine and pass it to --against later. With --all-hosts, the command logs in to each host of the context, and one such file
covers them all.

With --ledger, it checks a file from "colloid cluster audit export" instead, and needs only the root's public key. --against then
takes an earlier export.`,
		Example: "  colloid cluster audit verify --against monday.json --save tuesday.json\n" +
			"  colloid cluster audit verify --all-hosts --save tuesday.json\n" +
			"  colloid cluster audit verify --ledger ledger.jsonl --root 5b1f...",
		Annotations: client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE: func(command *cobra.Command, helpers []string) error {
			if isForAll {
				return verifyHosts(command.Context(), a, hosts, helpers, against, save)
			}
			if !command.Flags().Changed("ledger") && root == "" {
				return on(func(j journals) error { return verifyJournals(a, j, against, save) })(command, helpers)
			}
			hasJournalOptions := len(helpers) > 0 || save+directory != ""
			if export == "" || root == "" || hasJournalOptions {
				return exit.Errorf(exit.Usage, "use --ledger FILE --root KEY, optionally with --against; `colloid trust show` prints the key")
			}
			return verifyLedger(a, export, root, against)
		},
	}

	verify.Flags().BoolVar(&isForAll, client.AllHostsFlag, false, "verify the journals of every host, over SSH")
	verify.Flags().StringVar(&export, "ledger", "", "verify this exported ledger")
	verify.Flags().StringVar(&root, "root", "", "public key of the root, for --ledger")
	verify.Flags().StringVar(&save, "save", "", "write the signed checkpoints to this file")
	verify.Flags().StringVar(&against, "against", "", "require the entries to continue the checkpoints in this file")

	seal := &cobra.Command{
		Use: "seal HELPER", Short: "Archive a corrupt journal so that the helper accepts new work",
		Example: "  colloid cluster audit seal runnerd --reason bad-sector", Args: cobra.ExactArgs(1),
		Annotations: client.Properties{Scope: client.ScopeHost}.Annotations(),
		RunE:        on(func(j journals) error { return sealJournals(a, j, reason) }),
	}

	seal.Flags().StringVar(&reason, "reason", "no reason given", "explanation to record in the new journal")
	for _, c := range []*cobra.Command{tail, verify, seal} {
		c.Flags().StringVar(&directory, "directory", "", "state directory of the cell")
	}

	for _, local := range []string{"directory", "ledger", "root"} {
		verify.MarkFlagsMutuallyExclusive(client.AllHostsFlag, local)
	}

	command.AddCommand(auditLogCommand(a), auditExportCommand(a), tail, verify, seal)
	return command
}

// journalRow is one entry of a helper's audit journal.
type journalRow struct {
	Helper string `json:"helper"`
	Number uint64 `json:"number"`
	Text   string `json:"text"`
}

func tailJournals(a *client.App, all journals, count int, format client.OutputFormat) error {
	rows := []journalRow{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		entries, err := audit.Tail(all[name], count)
		if err != nil {
			return exit.Errorf(exit.Failed, "read the journal of %s: %w", name, err)
		}
		if _, err := verifyJournal(all[name], nil); err != nil {
			a.Talk("warning: the journal of %s is corrupt: %v", name, err)
		}

		for _, e := range entries {
			rows = append(rows, journalRow{name, e.Number, e.Text})
		}
	}

	stamp := func(r journalRow) string { return r.Text[:min(len(r.Text), len(audit.TimeLayout))] }
	slices.SortStableFunc(rows, func(a, b journalRow) int { return cmp.Compare(stamp(a), stamp(b)) })
	rows = rows[max(0, len(rows)-count):]
	if format == client.FormatJSON {
		return a.PrintJSON(rows)
	}

	for _, r := range rows {
		a.Data("%-7s %6d %s", r.Helper, r.Number, output.Printable(r.Text))
	}

	return nil
}

// verifyJournal tries twice, because the helper may rotate the journal while it is being read.
func verifyJournal(path string, saved *audit.Checkpoint) (audit.Report, error) {
	if r, err := audit.Verify(path, saved); err == nil {
		return r, nil
	}
	return audit.Verify(path, saved)
}

func verifyJournals(a *client.App, all journals, against, save string) (result error) {
	checkpoints := checkpoints{}
	if against != "" {
		if err := readDocument(against, &checkpoints); err != nil {
			return err
		}
	}

	for _, name := range slices.Sorted(maps.Keys(all)) {
		switch r, err := verifyJournal(all[name], checkpoints[name]); {
		case errors.Is(err, os.ErrPermission):
			return exit.Errorf(exit.Failed, "read the journal of %s: permission denied\n  Run as root.", name)
		case err != nil:
			a.Data("%s: CORRUPT: %v", name, err)
			result = exit.Errorf(exit.Failed, "%s failed verification: investigate, then run `%s`",
				all[name], cmdline.Format("colloid cluster audit seal %s", name))
		case r.Head.Entry == 0:
			a.Data("%s: empty", name)
		default:
			a.Data("%s: intact up to entry %d, signed up to entry %d", name, r.Head.Entry, r.Checkpoint.Head.Entry)
			checkpoints[name] = &r.Checkpoint
			if r.Torn > 0 {
				a.Data("%s: ignored %d bytes of an interrupted write", name, r.Torn)
			}
		}
	}

	if result != nil || save == "" {
		return result
	}

	return writeDocument(save, checkpoints)
}

func sealJournals(a *client.App, all journals, reason string) error {
	for name, path := range all {
		done, err := audit.RequestSeal(path, fmt.Sprintf("by uid %d: %s", os.Getuid(), reason))
		if err != nil {
			return exit.Errorf(exit.Failed, "seal the journal of %s: %w", name, err)
		}

		isSealed := client.Within(15*time.Second, func() (bool, error) { return done(), nil })
		if client.Poll(context.Background(), 50*time.Millisecond, isSealed) != nil {
			return exit.Errorf(exit.Failed, "%s has not responded; it will seal the journal when it next runs", name)
		}

		a.Data("%s: sealed; the old journal is kept as %s.sealed-*", name, path)
		a.Result.Add(client.KindFile, path, "sealed")
	}

	return nil
}

func readDocument(path string, v any) error {
	text, err := os.ReadFile(path)
	if err == nil {
		err = canonjson.Unmarshal(text, v)
	}
	if err != nil {
		return exit.Errorf(exit.Usage, "read %s: %w", path, err)
	}
	return nil
}

func writeDocument(path string, v any) error {
	text, err := canonjson.Marshal(v)
	if err == nil {
		err = os.WriteFile(path, append(text, '\n'), 0o644)
	}
	if err != nil {
		return exit.Errorf(exit.Failed, "write %s: %w", path, err)
	}
	return nil
}
