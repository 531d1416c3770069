// Package service provides logging and the service manager protocol for Colloid's daemons.
package service

import (
	"io"
	"log/slog"
	"os"
)

// DebugVariable is the environment variable that enables debug messages when it is not empty.
const DebugVariable = "COLLOID_DEBUG"

// NewLogger returns the logger of the daemon called name. It writes one line of key=value pairs per message.
func NewLogger(name string, out io.Writer) *slog.Logger {
	options := &slog.HandlerOptions{}
	if os.Getenv(DebugVariable) != "" {
		options.Level = slog.LevelDebug
	}
	return slog.New(slog.NewTextHandler(out, options)).With("daemon", name)
}
