package workloads

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/timetext"
	"colloid.net/ipc/api"
	"colloid.net/ipc/invoke"
)

// WasmCommand returns `colloid wasm`.
func WasmCommand(a *client.App) *cobra.Command {
	command := &cobra.Command{
		Use:     "wasm",
		Short:   "Work with WebAssembly workloads",
		Example: "  colloid wasm invoke hello world",
		Args:    cobra.NoArgs,
		RunE:    func(command *cobra.Command, _ []string) error { return command.Help() },
	}

	command.AddCommand(wasmInvokeCommand(a))
	return command
}

// wasmCall holds the flags of wasm invoke.
type wasmCall struct {
	function string
	timeout  time.Duration
	clock    uint64
	format   string
	standard bool
}

// Output formats of wasm invoke.
const (
	wasmRaw  = "raw"
	wasmHex  = "hex"
	wasmJSON = "json"
)

func wasmInvokeCommand(a *client.App) *cobra.Command {
	var c wasmCall
	command := &cobra.Command{
		Use:   "invoke NAME [ARGUMENT ...]",
		Short: "Call a module's function and print the result",
		Long: `Calls a function and prints its output, preferring an instance on this host. The default function,
colloid_invoke, receives the arguments as bytes. For a function with numeric parameters, they are parsed as
numbers. The function is stopped after --timeout.`,
		Example: "  colloid wasm invoke hello world\n  colloid wasm invoke --function add calc 2 3",
		Args:    cobra.MinimumNArgs(1),
		ValidArgsFunction: func(command *cobra.Command, arguments []string, prefix string) (
			[]cobra.Completion, cobra.ShellCompDirective,
		) {
			if len(arguments) > 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return a.CompleteKeys(command, arguments, prefix)
		},
		Annotations: client.Properties{TakesWords: true}.Annotations(),
		RunE: func(_ *cobra.Command, arguments []string) error {
			return wasmInvoke(a, arguments[0], arguments[1:], &c)
		},
	}

	flags := command.Flags()
	flags.StringVar(&c.function, "function", "", "exported function to call")
	flags.Var(timetext.Flag(&c.timeout, invoke.DeadlineDefaultMilliseconds*time.Millisecond), "timeout",
		"how long the function may run, or 0 for no limit but the host's, which is one minute")
	flags.Uint64Var(&c.clock, "clock", 0, "logical clock value for a deterministic module (0 uses the next value)")
	flags.StringVarP(&c.format, "output", "o", wasmRaw, "output format: raw, hex or json")
	client.DeclareJSON(command, wasmOutcome{})
	flags.BoolVar(&c.standard, "stdin", false, "pass standard input as the last argument")
	flags.SetInterspersed(false) // everything after NAME is passed to the function

	client.CompleteFlag(command, "output", wasmRaw, wasmHex, wasmJSON)
	for _, name := range []string{"function", "timeout", "clock"} {
		client.CompleteFlag(command, name)
	}

	return command
}

// wasmOutcome is the JSON document of -o json.
type wasmOutcome struct {
	Status       int32   `json:"status"`
	Output       string  `json:"output"`          // as text, if it is valid UTF-8
	OutputHex    string  `json:"output_hex"`      // always set
	Milliseconds float64 `json:"milliseconds"`    // time spent in the module
	Clock        uint64  `json:"clock,omitempty"` // logical clock of a deterministic module
	Snapshot     string  `json:"kv_snapshot,omitempty"`
}

func wasmInvoke(a *client.App, name string, arguments []string, c *wasmCall) error {
	call, err := wasmInvocation(a, arguments, c)
	if err != nil {
		return err
	}
	if len(name) > client.KeyLengthMax || output.Printable(name) != name {
		return exit.Errorf(exit.Usage, "invalid workload name %.80q", name)
	}

	return a.With(func(s *client.Session) error {
		s.Client.Timeout = 2*api.DefaultTimeout + 12*c.timeout // the daemon times out first
		reply, err := s.Do(api.CodeWasmInvoke, invoke.AppendCall(nil, name, call))
		var refused *api.ReplyError
		if errors.As(err, &refused) && refused.Errno == api.ErrorDeadline {
			return exit.Errorf(exit.Failed, "%s: increase --timeout", output.Printable(refused.Error()))
		}
		if err != nil {
			return s.Explain(name, err)
		}

		result, err := invoke.ParseOutcome(reply)
		if err != nil {
			return exit.Errorf(exit.Failed, "cannot decode the daemon's reply (%w)\n"+
				"  Check that colloid and meshd are the same version.", err)
		}
		if err := printOutcome(a, result, c.format); err != nil {
			return err
		}
		if result.Status != 0 {
			return exit.Errorf(exit.Failed, "%s: the function returned status %d", name, result.Status)
		}

		return nil
	})
}

func wasmInvocation(a *client.App, arguments []string, c *wasmCall) (*invoke.Invocation, error) {
	if c.format != wasmRaw && c.format != wasmHex && c.format != wasmJSON {
		return nil, exit.Errorf(exit.Usage, "%.80q is not an output format, use raw, hex or json", c.format)
	}

	const most = invoke.DeadlineMaxMilliseconds * time.Millisecond
	if c.timeout == 0 {
		c.timeout = most
	}
	if c.timeout < time.Millisecond || c.timeout > most {
		return nil, exit.Errorf(exit.Usage, "--timeout is %v, expected 1ms to %v", c.timeout, most)
	}

	call := &invoke.Invocation{
		Function: c.function, Clock: c.clock, Milliseconds: uint32(c.timeout.Milliseconds()),
	}
	for _, argument := range arguments {
		call.Arguments = append(call.Arguments, []byte(argument))
	}

	if c.standard {
		input, err := io.ReadAll(io.LimitReader(a.Input, invoke.ArgumentSum+1))
		if err != nil {
			return nil, exit.Errorf(exit.Usage, "read standard input: %w", err)
		}
		call.Arguments = append(call.Arguments, input)
	}

	if err := call.Check(); err != nil {
		return nil, exit.Errorf(exit.Usage, "%w", err)
	}

	return call, nil
}

// printOutcome prints the result in the given format. Raw output is not sanitized, because it may be binary data.
func printOutcome(a *client.App, result *invoke.Result, format string) error {
	switch format {
	case wasmHex:
		a.Data("%s", hex.EncodeToString(result.Output))
		return nil
	case wasmJSON:
		outcome := wasmOutcome{
			Status: result.Status, OutputHex: hex.EncodeToString(result.Output), Clock: result.Clock,
			Milliseconds: float64(result.Nanos) / 1e6,
		}
		if utf8.Valid(result.Output) {
			outcome.Output = string(result.Output)
		}
		if result.Snapshot != [32]byte{} {
			outcome.Snapshot = fmt.Sprintf("%x", result.Snapshot)
		}

		return a.PrintJSON(outcome)
	}

	if _, err := a.Output.Write(result.Output); err != nil {
		return err
	}
	if n := len(result.Output); n > 0 && result.Output[n-1] != '\n' && utf8.Valid(result.Output) {
		a.Data("")
	}

	return nil
}
