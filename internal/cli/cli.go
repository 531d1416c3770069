package cli

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"colloid.net/internal/version"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Environment holds the process resources that the CLI uses.
type Environment struct {
	Input    io.Reader
	Output   io.Writer
	Errors   io.Writer
	Variable func(string) string // os.Getenv
	Root     bool                // effective user is root
	// Abandon exits the process while Main is still running, like os.Exit. If nil, Main always waits for the command.
	Abandon func(status int)
}

// Main runs one command and returns its exit status.
func Main(ctx context.Context, arguments []string, environment Environment) int {
	out := newOutput(environment.Output)
	out.columns, _ = strconv.Atoi(environment.Variable("COLUMNS"))
	environment.Output = out
	a := &app{Environment: environment, out: out}
	root := rootCommand(a)
	root.SetArgs(arguments)
	root.SetIn(environment.Input)
	root.SetOut(environment.Output)
	refuseUnknownTopics(root) // must follow the output setup
	root.SetErr(environment.Errors)
	return a.execute(ctx, root.ExecuteContext)
}

// app holds the I/O streams, global flags and daemon connection settings of one CLI run. Commands are plain
// functions that take it as an argument.
type app struct {
	Environment
	out    *output // the same writer as Output
	socket string  // --socket
	run    runFlags
	// digests caches the hashes of binaries by path.
	digests map[string][sha256.Size]byte
	// handlesInterrupt is set by commands that must be allowed to finish after an interrupt; see execute.
	handlesInterrupt atomic.Bool
	// watches is set by commands that run until interrupted, for which an interrupt is not a failure.
	watches atomic.Bool
}

func rootCommand(a *app) *cobra.Command {
	root := &cobra.Command{
		Use:   "colloid",
		Short: "Run workloads on a cluster with no control plane",
		Long: `Without a command, colloid runs this machine's cell (a cluster node) in the foreground, as a cluster of one.
Other machines join it with "colloid connect HOST".`,
		Example:       "  colloid --label zone=a\n  colloid apply -f web.colloid\n  colloid status",
		Args:          cobra.NoArgs,
		SilenceErrors: true,
		SilenceUsage:  true,
		PersistentPreRunE: func(command *cobra.Command, _ []string) error {
			return refuseEmptyFlags(command.Flags())
		},
		Version: version.String(),
		RunE:    func(command *cobra.Command, _ []string) error { return runAppliance(command, a, nil) },
	}
	root.SetVersionTemplate("colloid {{.Version}}\n")
	root.SetFlagErrorFunc(flagError)
	root.PersistentFlags().StringVar(&a.socket, "socket", "", "path of the local daemon's API socket")
	a.run.register(root.Flags())
	addCommands(root, a)
	addUsageToArgErrors(root)
	splitHelp(root)
	return root
}

func addCommands(root *cobra.Command, a *app) {
	root.AddCommand(
		applyCommand(a),
		diffCommand(a),
		convertCommand(a),
		psCommand(a),
		scaleCommand(a),
		restartCommand(a),
		eventsCommand(a),
		runJobCommand(a),
		deleteCommand(a),
		exportCommand(a),
		getCommand(a),
		statusCommand(a),
		cellsCommand(a),
		netcheckCommand(a),
		vipsCommand(a),
		ingressCommand(a),
		doctorCommand(a),
		policyCommand(a),
		serviceCommand(a),
		explainCommand(a),
		resolveCommand(a),
		connectCommand(a),
		leaveCommand(a),
		forgetCommand(a),
		lockCommand(a),
		unlockCommand(a),
		tokenCommand(a),
		keyCommand(a),
		logsCommand(a),
		topCommand(a),
		consoleCommand(a),
		metricsCommand(a),
		execCommand(a),
		copyCommand(a),
		operatorCommand(a),
		auditCommand(a),
		trustCommand(a),
		controlCommand(a),
		freezeCommand(a),
		unfreezeCommand(a),
		rolloutCommand(a),
		drainCommand(a),
		rebalanceCommand(a),
		uncordonCommand(a),
		acceptLossCommand(a),
		imageCommand(a),
		volumesCommand(a),
		volumeCommand(a),
		wasmCommand(a),
		versionCommand(a),
		&cobra.Command{Use: "exit-codes", Short: "Exit statuses of colloid commands", Long: exitCodesHelp},
	)
}

// addUsageToArgErrors adds the usage line to argument count errors. Cobra omits it, and reports an extra argument as an
// unknown subcommand even for commands that have none.
func addUsageToArgErrors(command *cobra.Command) {
	for _, sub := range command.Commands() {
		addUsageToArgErrors(sub)
	}
	if command.HasSubCommands() && command.Use == command.Name() {
		command.Args = noSubcommand
		if !command.Runnable() { // otherwise cobra skips the check
			command.RunE = func(command *cobra.Command, _ []string) error { return command.Help() }
		}
	}
	count := command.Args
	if count == nil || command.HasSubCommands() {
		return
	}
	command.Args = func(command *cobra.Command, arguments []string) error {
		if count(command, arguments) == nil {
			return refuseEmptyArguments(command, arguments)
		}
		return fail(ExitUsage, "%s: got %s; usage: %s; see %s --help", command.CommandPath(),
			counted(len(arguments), "argument"), command.UseLine(), command.CommandPath())
	}
}

// takesWords annotates a command that passes all arguments after the first to a workload. They may be empty.
const takesWords = "takes-words"

// refuseEmptyArguments rejects empty arguments. They usually come from an unset shell variable and would otherwise
// select the working directory or match everything.
func refuseEmptyArguments(command *cobra.Command, arguments []string) error {
	for i, argument := range arguments {
		if argument == "" && (i == 0 || command.Annotations[takesWords] == "") {
			return fail(ExitUsage, "%s: argument %d is empty; usage: %s", command.CommandPath(), i+1, command.UseLine())
		}
	}
	return nil
}

// refuseEmptyFlags rejects empty flag values. They usually come from an unset shell variable, and falling back to the
// default could select the wrong directory or daemon.
func refuseEmptyFlags(flags *pflag.FlagSet) (err error) {
	flags.Visit(func(f *pflag.Flag) {
		empty := f.Value.String() == ""
		if list, ok := f.Value.(pflag.SliceValue); ok {
			empty = slices.Contains(list.GetSlice(), "")
		}
		if empty && err == nil && f.Value.Type() != "FORMAT" {
			err = fail(ExitUsage, "--%s is empty: set a value or omit the flag", f.Name)
		}
	})
	return err
}

// refuseUnknownTopics adds cobra's help and completion commands and makes them fail on an unknown topic or shell. By
// default they print unrelated help and succeed.
func refuseUnknownTopics(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	for _, command := range root.Commands() {
		switch command.Name() {
		case "help":
			command.Args = func(_ *cobra.Command, topic []string) error {
				if found, rest, err := root.Find(topic); err != nil || found == root && len(rest) > 0 {
					return fmt.Errorf("unknown help topic %.80q", strings.Join(topic, " "))
				}
				return nil
			}
		case "completion":
			command.Args = cobra.NoArgs // supported shells are subcommands
			command.RunE = func(command *cobra.Command, _ []string) error { return command.Help() }
		}
	}
}

// talk prints a diagnostic line on standard error.
func (a *app) talk(format string, arguments ...any) {
	fmt.Fprintln(a.Errors, safeSprintf(format, arguments...))
}

// data prints a line of the result on standard output.
func (a *app) data(format string, arguments ...any) {
	fmt.Fprintln(a.Output, safeSprintf(format, arguments...))
}

// outputFormat is the value of -o.
type outputFormat string

const formatJSON outputFormat = "json"

func (f *outputFormat) String() string { return string(*f) }

// Type implements pflag.Value.
func (f *outputFormat) Type() string { return "FORMAT" }

// Set implements pflag.Value. It accepts "json" and "text".
func (f *outputFormat) Set(text string) error {
	switch text {
	case "json":
		*f = formatJSON
	case "text":
		*f = ""
	default:
		return fmt.Errorf("%q is not an output format, use json or text", text)
	}
	return nil
}

func (f *outputFormat) register(command *cobra.Command) {
	command.Flags().VarP(f, "output", "o", "output format: text or json")
	_ = command.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(
		[]cobra.Completion{"text", "json"}, cobra.ShellCompDirectiveNoFileComp))
}

// printJSON prints document as indented JSON.
func (a *app) printJSON(document any) error {
	encoder := json.NewEncoder(a.Output)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(document)
}

// readInput reads a file of at most inputSizeMax bytes. The name "-" selects standard input.
func (a *app) readInput(name string) ([]byte, error) {
	if name == "-" {
		return readBounded(a.Input, "standard input")
	}
	file, err := os.Open(name)
	if err != nil {
		return nil, fail(ExitUsage, "%w", err)
	}
	defer file.Close()
	if info, err := file.Stat(); err == nil && info.IsDir() {
		return nil, fail(ExitUsage, "%s is a directory, expected a file", printable(name))
	}
	return readBounded(file, name)
}

// inputSizeMax is the maximum size of a configuration file in bytes.
const inputSizeMax = 16 << 20

func readBounded(r io.Reader, name string) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(r, inputSizeMax+1))
	if broken := new(os.PathError); errors.As(err, &broken) { // avoid repeating the file name
		err = broken.Err
	}
	if err != nil {
		return nil, fail(ExitUsage, "read %s: %w", name, err)
	}
	if len(text) > inputSizeMax {
		return nil, fail(ExitUsage, "%s is larger than %d MiB; split it into several files", name, inputSizeMax>>20)
	}
	return text, nil
}
