// Package service provides logging and the service manager protocol for Colloid's daemons.
package service

import (
	"bytes"
	"io"
	"log/slog"
	"os"

	"github.com/coreos/go-systemd/v22/journal"
)

// DebugVariable is the environment variable that enables debug messages when it is not empty.
const DebugVariable = "COLLOID_DEBUG"

// LogLevel is the lowest level that the loggers of this process write. It may be changed at any time.
var LogLevel slog.LevelVar

// NewLogger returns the logger of the daemon called name. It writes one line of key=value pairs per message.
func NewLogger(name string, out io.Writer) *slog.Logger {
	options := &slog.HandlerOptions{Level: &LogLevel}
	if os.Getenv(DebugVariable) != "" {
		LogLevel.Set(slog.LevelDebug)
	}

	if isJournal(out) {
		options.ReplaceAttr = func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		}
		return slog.New(slog.NewTextHandler(journalWriter{out}, options))
	}

	return slog.New(slog.NewTextHandler(out, options)).With("daemon", name)
}

func isJournal(out io.Writer) bool {
	connected, _ := journal.StderrIsJournalStream()
	return connected && out == os.Stderr
}

// journalWriter prefixes each line with its priority, as described in sd-daemon(3).
type journalWriter struct{ out io.Writer }

var priorities = map[string]string{"level=DEBUG": "<7>", "level=WARN": "<4>", "level=ERROR": "<3>"}

func (w journalWriter) Write(line []byte) (int, error) {
	level, _, _ := bytes.Cut(line, []byte(" "))
	_, err := w.out.Write(append([]byte(priorities[string(level)]), line...))
	return len(line), err
}
