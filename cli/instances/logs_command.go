package instances

import (
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/logs"
	"colloid.net/internal/timetext"
)

// LogsCommand returns `colloid logs`.
func LogsCommand(a *client.App) *cobra.Command {
	var f logs.Follower
	var index indexFlag
	var since, until, tail string
	command := &cobra.Command{
		Use:               "logs [SERVICE|PROJECT... | WORKLOAD/INDEX | WORKLOAD@CELL]",
		ValidArgsFunction: a.CompleteFirst(client.WorkloadAndReplicaNames),
		Short:             "Print the logs of services",
		Long: `Prints the standard output and standard error of all replicas, prefixing each line with the replica's name.
Without arguments, the command selects the Compose project in the working directory.
WORKLOAD/INDEX selects one replica, as numbered by "colloid ps"; WORKLOAD@CELL selects those on one host.
Each instance keeps up to 260 MiB of output. With --since or --until, and no INDEX, the output also includes the
instances that were replaced or removed. Each host keeps logs for a week, unless it runs low on disk space.
Logs are not replicated, so they are lost with their host.

--follow streams new output and tracks replicas as they move, restart or are replaced. Exits with status 1 if
the log of any replica or host is unavailable, and names it.`,
		Example:     "  colloid logs web --since 10m\n  colloid logs web/0 --follow --tail 20",
		Args:        cobra.ArbitraryArgs,
		Annotations: client.Properties{Streams: true, KeepsDefinitions: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			for i, name := range arguments {
				reference, err := a.Unalias(name, client.ProjectFirst)
				if err != nil {
					return err
				}
				arguments[i] = reference
			}

			err := parseLogArguments(&f, arguments, index, tail)
			if err != nil {
				return err
			}

			if since != "" {
				f.Since, err = ParseSince(since, time.Now())
				if err != nil {
					return err
				}
			}

			if until != "" {
				f.Until, err = parseTime("--until", until, time.Now())
				if err != nil {
					return err
				}
			}

			// Docker removes a container's log with the container.
			hasRange := since != "" || until != ""
			selectsInstance := f.Previous || f.Reference.Index >= 0
			f.History = hasRange && !selectsInstance && a.Dialect == client.DialectColloid

			if f.Previous && (f.Follow || f.Reference.Index >= 0) {
				return exit.Errorf(exit.Usage, "--previous takes WORKLOAD or WORKLOAD@CELL and cannot be combined with --follow")
			}

			return logs.Show(command.Context(), a, &f)
		},
	}

	flags := command.Flags()
	flags.BoolVar(&f.Previous, "previous", false, "show the last removed instance on each host, such as a failed update")
	flags.BoolVarP(&f.Follow, "follow", "f", false, "stream new output")
	flags.StringVar(&since, "since", "", "show lines since a duration ago (10m) or a time (2026-01-02T15:04:05Z)")
	flags.StringVarP(&tail, "tail", "n", "all", "`NUMBER` of recent lines to show per replica")
	f.RegisterStyle(flags, "t")
	index.register(flags)
	flags.StringVar(&until, "until", "", "show lines until a duration ago or a time")
	command.MarkFlagsMutuallyExclusive("until", "follow")
	command.MarkFlagsMutuallyExclusive("until", "tail")
	return a.InProject(command)
}

func parseLogArguments(f *logs.Follower, names []string, index indexFlag, tail string) (err error) {
	f.Tail = -1
	if tail != "all" {
		f.Tail, err = strconv.Atoi(tail)
	}
	if err != nil || f.Tail < -1 {
		return exit.Errorf(exit.Usage, "--tail is %.40s, expected a number of lines or all", tail)
	}

	if len(names) == 1 {
		f.Reference, err = client.ParseReference(index.of(names[0]))
		return err
	}
	if index > 0 || strings.ContainsAny(strings.Join(names, ""), "/@") {
		return exit.Errorf(exit.Usage, "name either one replica, or only services and projects")
	}

	f.Names = names
	f.Reference.Index = -1
	return nil
}

// ParseSince converts a timestamp, or a duration before now, to Unix milliseconds.
func ParseSince(text string, now time.Time) (int64, error) { return parseTime("--since", text, now) }

func parseTime(flag, text string, now time.Time) (int64, error) {
	at, err := timetext.ParseTime(text, now)
	if err != nil {
		return 0, exit.Errorf(exit.Usage, "%s is %.60q, %v", flag, text, err)
	}
	return max(1, at.UnixMilli()), nil // 0 would mean that the flag is not set
}
