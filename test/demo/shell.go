package demo

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/term"

	"colloid.net/test/cluster"
)

// The layout of the story.
const (
	margin    = "   "
	lineWidth = 110
)

// commandLimit ends a command that hangs. It is far longer than any of them needs on a busy machine.
const commandLimit = 5 * time.Minute

// errorMessages is how many of its last messages a failed command shows: a line of the log, and the error.
const errorMessages = 2

// longDigest matches a SHA-256 digest, and captures the part that Docker would show.
var longDigest = regexp.MustCompile(`\b([0-9a-f]{12})[0-9a-f]{52}\b`)

// shell runs commands as an operator would, in a project's directory.
type shell struct {
	cluster   *cluster.Cluster
	directory string
	isOnHost  bool
}

// onHost returns a shell of root on the first host that runs.
func (s shell) onHost() shell {
	s.isOnHost = true
	return s
}

// colloid prints and runs a command that must exit with the given status. It shows the command's results and errors, but
// not its progress messages.
func (s shell) colloid(ctx context.Context, wantExit int, arguments ...string) error {
	ctx, cancel := context.WithTimeout(ctx, commandLimit)
	defer cancel()

	var output, messages strings.Builder
	cell := s.cluster.Running()[0]
	command := cell.CLI(ctx, arguments...)
	command.Dir = s.directory
	command.Stdout = &output
	command.Stderr = &messages

	run := command.Run
	if s.isOnHost {
		command.Env = append(command.Env, "COLLOID_DIR="+s.cluster.ConfigDirectory(slices.Index(s.cluster.Cells, cell)))
		run = func() error { return cell.Do(command.Run) }
	}

	prompt("colloid", arguments...)
	stopClock := showClock()
	err := run()
	stopClock()
	if command.ProcessState == nil {
		return err
	}

	exit := command.ProcessState.ExitCode()
	shown := slices.Collect(strings.Lines(output.String()))
	if exit != 0 {
		shown = append(shown, lastMessages(messages.String(), errorMessages)...)
	}
	for _, line := range shown {
		quote(line)
	}

	if exit != wantExit {
		return fmt.Errorf("%s ended with %v\n%s", arguments[0], command.ProcessState, messages.String())
	}

	return nil
}

// lastMessages returns the lines of the last messages in a text. An indented line belongs to the message above it.
func lastMessages(text string, count int) []string {
	lines := slices.Collect(strings.Lines(text))
	for i, line := range slices.Backward(lines) {
		if !strings.HasPrefix(line, " ") {
			count--
		}
		if count == 0 {
			return lines[i:]
		}
	}
	return lines
}

// diagnose prints the state of the cluster after a failure, as far as a cell still answers.
func (s shell) diagnose(ctx context.Context) {
	if ctx.Err() != nil {
		return
	}

	heading("The demo has failed")
	for _, command := range []string{"status", "volumes", "events"} {
		_ = s.colloid(ctx, 0, command)
	}
}

func isTerminal() bool { return term.IsTerminal(int(os.Stdout.Fd())) && os.Getenv("TERM") != "dumb" }

// showClock counts seconds on a terminal, so that a wait does not look like a hang. stop erases the count.
func showClock() (stop func()) {
	if !isTerminal() {
		return func() {}
	}

	done := make(chan struct{})
	go func() {
		for seconds := 1; ; seconds++ {
			select {
			case <-done:
				return
			case <-time.After(time.Second):
				fmt.Printf("\r%s  %d s", margin, seconds)
			}
		}
	}()

	return func() {
		done <- struct{}{}
		fmt.Print("\r\x1b[K")
	}
}

func heading(text string) {
	if isTerminal() {
		text = "\x1b[1m" + text + "\x1b[0m" // bold
	}
	fmt.Printf("\n%s\n", text)
}

// narrate prints a line in the demo's own voice.
func narrate(format string, arguments ...any) { fmt.Printf(margin+format+"\n", arguments...) }

func prompt(program string, arguments ...string) {
	narrate("$ %s %s", program, strings.Join(arguments, " "))
}

// quote prints a line of a command's output, wrapped and with short digests.
func quote(line string) {
	const indent, continuation = margin + "  ", margin + "    "
	line = indent + longDigest.ReplaceAllString(strings.TrimSuffix(line, "\n"), "$1")

	for len(line) > lineWidth {
		end := strings.LastIndexByte(line[:lineWidth+1], ' ')
		if end <= len(continuation) {
			break
		}

		fmt.Println(line[:end])
		line = continuation + line[end+1:]
	}

	fmt.Println(line)
}
