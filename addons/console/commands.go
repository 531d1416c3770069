package console

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/cmdline"
)

const (
	commandTimeout  = 30 * time.Second
	logWriteTimeout = 30 * time.Second
	// backupListTimeout allows for a remote destination.
	backupListTimeout = 2 * time.Minute
	// dataTimeout is for commands whose duration depends on the user's data, such as a restore.
	dataTimeout = 24 * time.Hour
	// outputBytesMax limits the output that the console keeps of one command.
	outputBytesMax = 16 << 20
)

func (s *server) releases(w http.ResponseWriter, r *http.Request) {
	s.relayJSON(w, r, "releases", "--output=json", "--", r.PathValue("key"))
}

func (s *server) audit(w http.ResponseWriter, r *http.Request) {
	s.relayJSON(w, r, "cluster", "audit", "log", "--output=json", "--lines=1000",
		fmt.Sprint("--observations=", r.PathValue("chain") == "observations"))
}

func (s *server) volumeHistory(w http.ResponseWriter, r *http.Request) {
	s.relayJSON(w, r, "volume", "history", "--output=json", "--", r.PathValue("name"))
}

func (s *server) backups(w http.ResponseWriter, r *http.Request) {
	allowSlowReply(w, backupListTimeout)
	s.relayInvocation(w, r, invocation{arguments: []string{"backup", "list", "--output=json"}, timeout: backupListTimeout})
}

// relayJSON answers with the output of a command.
func (s *server) relayJSON(w http.ResponseWriter, r *http.Request, arguments ...string) {
	s.relayInvocation(w, r, invocation{arguments: arguments})
}

func (s *server) relayInvocation(w http.ResponseWriter, r *http.Request, i invocation) {
	output, _, err := s.run(r.Context(), i)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	writeJSON(w, r, json.RawMessage(output))
}

// logs streams the output and the messages of `colloid logs` until the browser disconnects.
func (s *server) logs(w http.ResponseWriter, r *http.Request) {
	mode := []string{"--follow", "--tail=2000"}
	if r.FormValue("previous") == "true" {
		mode = []string{"--previous", "--tail=2000"}
	} else if since := r.FormValue("since"); since != "" {
		mode = []string{"--since=" + since, "--until=" + cmp.Or(r.FormValue("until"), "0s")}
	}

	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	out := flushingWriter{w}
	fmt.Fprintln(out) // Firefox hands a response to the page only once its body has begun

	command := s.command(r.Context(), slices.Concat([]string{"logs"}, mode, []string{"--timestamps", "--", r.PathValue("key")})...)
	command.Stdout, command.Stderr = out, out
	if err := command.Run(); command.ProcessState == nil {
		fmt.Fprintln(out, err)
	}
}

// flushingWriter sends each write at once. Only a stalled write times out, so the stream may be idle indefinitely.
type flushingWriter struct{ http.ResponseWriter }

func (w flushingWriter) Write(p []byte) (int, error) {
	control := http.NewResponseController(w.ResponseWriter)
	_ = control.SetWriteDeadline(time.Now().Add(logWriteTimeout))
	defer func() { _ = control.SetWriteDeadline(time.Time{}) }()
	n, err := w.ResponseWriter.Write(p)
	return n, cmp.Or(err, control.Flush())
}

func (s *server) command(ctx context.Context, arguments ...string) *exec.Cmd {
	cluster := cmp.Or(s.ClusterFlag, "--socket="+s.Socket)
	command := exec.CommandContext(ctx, s.CLI, append([]string{cluster}, arguments...)...)
	command.Env = append(os.Environ(), cmdline.EnvironmentNoProject+"=1")
	// Without a controlling terminal, a command fails instead of prompting.
	command.SysProcAttr = detached()
	return command
}

// invocation is one run of the CLI.
type invocation struct {
	arguments []string
	input     string
	timeout   time.Duration // 0 means commandTimeout
	outputMax int           // how many of the last bytes of each stream to keep; 0 means outputBytesMax
}

// run returns the CLI's standard output and standard error. On failure, the error is the CLI's message. Variables in
// messages are masked.
func (s *server) run(ctx context.Context, i invocation) (output, notes string, err error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(i.timeout, commandTimeout))
	defer cancel()

	stdout := &tailBuffer{size: cmp.Or(i.outputMax, outputBytesMax)}
	stderr := &tailBuffer{size: stdout.size}
	command := s.command(ctx, i.arguments...)
	command.Stdin = strings.NewReader(i.input)
	command.Stdout = stdout
	command.Stderr = stderr
	err = command.Run()
	output = strings.TrimSpace(stdout.String())

	notes = strings.TrimSpace(stderr.String())
	if err != nil && ctx.Err() != nil {
		err = errors.New("the command timed out and may still take effect: check the state before repeating it")
	} else if err != nil && notes != "" {
		err = errors.New(notes)
	}

	return output, notes, err
}

// withOutput adds a failed command's output to its error, because the command may have done part of its work.
func withOutput(err error, output string) error {
	if output == "" {
		return err
	}
	return fmt.Errorf("%s\n%w", output, err)
}

// allowSlowReply extends the server's write timeout by the time that a command may take.
func allowSlowReply(w http.ResponseWriter, timeout time.Duration) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(timeout + time.Minute))
}

// tailBuffer keeps the last size bytes that were written to it.
type tailBuffer struct {
	size    int
	data    []byte
	dropped bool
}

func (b *tailBuffer) Write(p []byte) (int, error) {
	b.data = append(b.data, p...)
	if excess := len(b.data) - b.size; excess > 0 {
		b.data = b.data[excess:]
		b.dropped = true
	}
	return len(p), nil
}

func (b *tailBuffer) String() string {
	if b.dropped {
		return "(earlier output is omitted)\n" + string(b.data)
	}
	return string(b.data)
}
