package console

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

const (
	commandTimeout  = 30 * time.Second
	logWriteTimeout = 30 * time.Second
	actionBytesMax  = 4 << 10
)

// action is the body of POST /api/actions.
type action struct {
	Name     string  `json:"name"`
	Target   string  `json:"target"`   // a key, a cell ID or an approval code
	Replicas *uint16 `json:"replicas"` // scale
	Take     int     `json:"take"`     // resolve: the value to keep, from 1
	Digest   string  `json:"digest"`   // resolve: the values that were shown; rollback: the version, optional
}

// parseAction returns an action's command line. Text from the browser appears only as a flag's value or after "--".
func parseAction(body io.Reader) ([]string, error) {
	var a action
	if err := json.NewDecoder(body).Decode(&a); err != nil {
		return nil, fmt.Errorf("malformed action: %w", err)
	}
	switch {
	case a.Name == "scale" && a.Replicas != nil:
		return []string{"scale", "--", fmt.Sprintf("%s=%d", a.Target, *a.Replicas)}, nil
	case a.Name == "restart", a.Name == "uncordon":
		return []string{a.Name, "--", a.Target}, nil
	case a.Name == "rollback" && a.Digest != "":
		return []string{"rollout", "undo", "--to=" + a.Digest, "--", a.Target}, nil
	case a.Name == "rollback":
		return []string{"rollout", "undo", "--", a.Target}, nil
	case a.Name == "drain":
		return []string{"drain", "--timeout=0", "--", a.Target}, nil
	case a.Name == "approve":
		return []string{"cells", "approve", "--", a.Target}, nil
	case a.Name == "resolve" && a.Digest != "":
		return []string{"resolve", fmt.Sprint("--take=", a.Take), "--seen=" + a.Digest, "--", a.Target}, nil
	}
	return nil, fmt.Errorf("action %.40q is unknown or incomplete", a.Name)
}

func (s *server) act(w http.ResponseWriter, r *http.Request) {
	if reason := s.readOnly(s.Feed.Latest()); reason != "" {
		http.Error(w, "changes are not allowed: "+reason, http.StatusForbidden)
		return
	}
	arguments, err := parseAction(http.MaxBytesReader(w, r.Body, actionBytesMax))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	// Closing the page must not interrupt a change.
	output, notes, err := s.run(context.WithoutCancel(r.Context()), arguments...)
	slog.Info("action", "command", strings.Join(arguments, " "), "client", r.RemoteAddr, "ok", err == nil)
	if err != nil {
		http.Error(w, err.Error(), http.StatusUnprocessableEntity)
		return
	}
	writeJSON(w, r, map[string]string{"output": output, "notes": notes})
}

func (s *server) versions(w http.ResponseWriter, r *http.Request) {
	s.relayJSON(w, r, "rollout", "history", "--output=json", "--", r.PathValue("key"))
}

func (s *server) audit(w http.ResponseWriter, r *http.Request) {
	s.relayJSON(w, r, "audit", "log", "--output=json", "--lines=1000",
		fmt.Sprint("--observations=", r.PathValue("chain") == "observations"))
}

// relayJSON answers with the output of a command.
func (s *server) relayJSON(w http.ResponseWriter, r *http.Request, arguments ...string) {
	output, _, err := s.run(r.Context(), arguments...)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	writeJSON(w, r, json.RawMessage(output))
}

// logs streams the output and the messages of `colloid logs` until the browser disconnects.
func (s *server) logs(w http.ResponseWriter, r *http.Request) {
	mode := "--follow"
	if r.FormValue("previous") == "true" {
		mode = "--previous"
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	out := flushingWriter{w}
	_, _ = out.Write(nil) // send the header
	command := s.command(r.Context(), "logs", mode, "--timestamps", "--tail=500", "--", r.PathValue("key"))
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
	command := exec.CommandContext(ctx, s.CLI, append([]string{"--socket=" + s.Socket}, arguments...)...)
	// Without a controlling terminal, a command fails instead of prompting.
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGTERM}
	return command
}

// run returns the CLI's standard output and standard error. On failure, the error is the CLI's message.
func (s *server) run(ctx context.Context, arguments ...string) (output, notes string, err error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	var stdout, stderr bytes.Buffer
	command := s.command(ctx, arguments...)
	command.Stdout, command.Stderr = &stdout, &stderr
	err = command.Run()
	output, notes = strings.TrimSpace(stdout.String()), strings.TrimSpace(stderr.String())
	if err != nil && ctx.Err() != nil {
		err = errors.New("the command timed out and may still take effect: check the state before repeating it")
	} else if err != nil && notes != "" {
		err = errors.New(notes)
	}
	return output, notes, err
}
