package client

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli/accept"
	"colloid.net/cli/asroot"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/output"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// Environment holds the process resources that the CLI uses.
type Environment struct {
	Input    io.Reader
	Output   io.Writer
	Errors   io.Writer
	Variable func(string) string // os.Getenv
	Root     bool                // effective user is root
	Dialect  Dialect
	// Listed is set if docker has called the command. It returns the moved projects, with the containers that the command line names,
	// and those of some workloads, even if the host's list lacks them.
	Listed func(map[string]*workload.Spec) movedlist.List
	// AutomaticUntil is set if systemd has called docker by itself, as at a boot. The command waits no longer than this.
	AutomaticUntil time.Time
	// Abandon exits the process while Main is still running, like os.Exit. If nil, Main always waits for the command.
	Abandon func(status int)
	// Relay, if set, connects to the relay of a host in place of ssh.
	Relay func(ssh.Destination) (io.ReadWriteCloser, error)
	// Shell, if set, runs a command on a host in place of ssh, like [ssh.Login.Run].
	Shell func(host ssh.Destination, input io.Reader, words ...string) ([]byte, error)
}

// App holds the I/O streams, global flags and daemon connection settings of one CLI run. Commands are plain
// functions that take it as an argument.
type App struct {
	Environment
	Out     *output.Writer // the same writer as Output
	Socket  string         // --socket
	SSH     string         // --ssh
	Context string         // --context
	ANSI    string         // --ansi
	// Local is set for commands that act on this host, and so ignore the current context.
	Local bool
	// CatchesUp makes the first connection to a cell bring it up to date with its peers.
	CatchesUp bool
	// KeepsDefinitions is that of the command's Properties.
	KeepsDefinitions bool
	// AwaitsSync makes With wait for a cell that has just started.
	AwaitsSync bool
	// Timeout is the value of --timeout if the user has set it, and otherwise 0.
	Timeout time.Duration
	// Grace is the value of -t; see RegisterGrace.
	Grace workload.Grace
	Cell  CellFlags
	// Project selects the Compose project whose services the arguments may name.
	Project ProjectFlags
	// FlagsFor, if set, returns the flags that make an advised command act on the same files, project and cluster as this one.
	FlagsFor func(command []string) []string
	// Run runs another command on the same cluster. That command asks no questions, and prints only on standard error.
	Run func(ctx context.Context, arguments ...string) error
	// RunWithInput is like Run for a command that reads a secret from standard input.
	RunWithInput func(ctx context.Context, input io.Reader, arguments ...string) error
	// Digests caches the hashes of binaries by path.
	Digests map[string][sha256.Size]byte
	// HandlesInterrupt is set by commands that must be allowed to finish after an interrupt; see execute.
	HandlesInterrupt atomic.Bool
	// Watches is set by commands that run until interrupted, for which an interrupt is not a failure.
	Watches atomic.Bool
	// Result collects the command's changes; see WantResult.
	Result Result
	// Accepted has the refusals that the operator has lifted; see RegisterAccept.
	Accepted accept.Set

	refused    []accept.Kind  // see Refused
	agreed     []*accept.Step // see HasAgreed
	stepsTaken int            // how many of agreed TakeSteps has taken

	asRoot        atomic.Pointer[asroot.Runner]
	wantsResult   bool
	project       localProject
	remote        remote
	localMode     trustMode
	pushedBase    string // the last element of the PushedImages; "" until it is needed
	waiting       waiting
	consents      map[string][]string // see consentsName; nil until it is needed
	allowed       sync.Map            // see AllowedPaths
	hasDeclined   bool                // see askOnce
	said          sync.Map            // see TalkOnce
	showsProgress atomic.Bool         // the last line of the terminal is that of a Progress
}

// AsRoot returns the way to run programs as root on this machine.
func (a *App) AsRoot() *asroot.Runner {
	a.asRoot.CompareAndSwap(nil, &asroot.Runner{IsRoot: a.Root, MayAsk: a.IsInteractive()})
	return a.asRoot.Load()
}

// UsesANSI reports whether output to w may have colours, and may redraw lines.
func (a *App) UsesANSI(w io.Writer) bool {
	return a.ANSI == "always" || (a.ANSI != "never" && output.IsTerminal(w))
}

// Advise returns a message whose commands act on the same files, project and cluster as this run. All diagnostics, errors and
// alarms pass through it.
func (a *App) Advise(message string) string {
	if a.FlagsFor == nil {
		return message
	}
	return cmdline.WithFlags(message, a.FlagsFor)
}

// Talk prints a diagnostic line on standard error.
func (a *App) Talk(format string, arguments ...any) {
	a.clearProgress()
	fmt.Fprintln(a.Errors, a.Advise(output.SafeSprintf(format, arguments...)))
}

// TalkOnce is like Talk, but leaves out a line that it has printed before.
func (a *App) TalkOnce(format string, arguments ...any) {
	if _, isRepeated := a.said.LoadOrStore(fmt.Sprintf(format, arguments...), true); !isRepeated {
		a.Talk(format, arguments...)
	}
}

// TalkGrouped prints messages on standard error, and the details that several of them share only once.
func (a *App) TalkGrouped(messages []string) {
	for _, line := range output.Group(messages...) {
		a.Talk("%s", line)
	}
}

// Data prints a line of the result on standard output.
func (a *App) Data(format string, arguments ...any) {
	a.clearProgress()
	fmt.Fprintln(a.Output, output.SafeSprintf(format, arguments...))
}

// OutputFormat is the value of -o.
type OutputFormat string

// FormatJSON selects JSON output.
const FormatJSON OutputFormat = "json"

func (f *OutputFormat) String() string { return string(*f) }

// Type implements pflag.Value.
func (f *OutputFormat) Type() string { return "FORMAT" }

// Set implements pflag.Value. It accepts "json" and "text".
func (f *OutputFormat) Set(text string) error {
	switch text {
	case "json":
		*f = FormatJSON
	case "text":
		*f = ""
	default:
		return fmt.Errorf("%q is not an output format, use json or text", text)
	}

	return nil
}

// Register adds the -o flag to command. The other arguments are as for DeclareJSON.
func (f *OutputFormat) Register(command *cobra.Command, document any, alternatives ...any) {
	command.Flags().VarP(f, "output", "o", "output format: text or json")
	DeclareJSON(command, document, alternatives...)
	CompleteFlag(command, "output", "text", "json")
}

// declaredFormat is the value of an -o flag, with the documents that it selects.
type declaredFormat struct {
	pflag.Value
	documents []any
}

// DeclareJSON names the JSON documents of a command with an -o flag, for the reference and the schema. Only the types of the
// arguments matter. A pointer means that the output can be null.
func DeclareJSON(command *cobra.Command, document any, alternatives ...any) {
	flag := command.Flags().Lookup("output")
	flag.Value = &declaredFormat{flag.Value, append([]any{document}, alternatives...)}
}

// DeclaredJSON returns the documents of DeclareJSON, or nil.
func DeclaredJSON(command *cobra.Command) []any {
	flag := command.Flags().Lookup("output")
	if flag == nil {
		return nil
	}
	if format, isDeclared := flag.Value.(*declaredFormat); isDeclared {
		return format.documents
	}
	return nil
}

// PrintJSON prints document as indented JSON. A nil slice becomes an empty list.
func (a *App) PrintJSON(document any) error { return writeJSON(a.Output, document) }

func writeJSON(w io.Writer, document any) error {
	if value := reflect.ValueOf(document); value.Kind() == reflect.Slice && value.IsNil() {
		document = []any{}
	}

	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	encoder.SetEscapeHTML(false)
	return encoder.Encode(document)
}

// ReadInput reads a file of at most inputSizeMax bytes. The name "-" selects standard input. It follows any link, so it is
// not for the files of a project.
func (a *App) ReadInput(name string) ([]byte, error) { return a.readInput(name, os.Open) }

// ReadProjectInput is like ReadInput for a file that may have come with a project.
func (a *App) ReadProjectInput(project *filetree.Project, name string) ([]byte, error) {
	return a.readInput(name, project.OpenNamed)
}

func (a *App) readInput(name string, open func(string) (*os.File, error)) ([]byte, error) {
	if name == "-" {
		return readBounded(a.Input, "standard input")
	}

	file, err := open(name)
	if err != nil {
		return nil, exit.Errorf(exit.Usage, "%w", err)
	}
	defer file.Close()

	if info, err := file.Stat(); err == nil && info.IsDir() {
		return nil, exit.Errorf(exit.Usage, "%s is a directory, expected a file", output.Printable(name))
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
		return nil, exit.Errorf(exit.Usage, "read %s: %w", name, err)
	}
	if len(text) > inputSizeMax {
		return nil, exit.Errorf(exit.Usage, "%s is larger than %d MiB\n  Split it into several files.", name, inputSizeMax>>20)
	}

	return text, nil
}

// CheckOutput combines the command's error with any output error. A write error fails the command, but a broken pipe prints
// no message.
func CheckOutput(o *output.Writer, err error) error {
	o.Mutex.Lock()
	defer o.Mutex.Unlock()

	o.Flush()
	if o.Err == nil {
		return err
	}

	var f *exit.Error
	lines := []string(nil)
	if errors.As(err, &f) && !errors.Is(err, o.Err) {
		lines = f.Messages()
	}
	if !errors.Is(o.Err, syscall.EPIPE) {
		lines = append(lines, "standard output: "+output.WithoutPath(o.Err))
	}

	return &exit.Error{Code: exit.Failed, Lines: lines, Cause: o.Err}
}
