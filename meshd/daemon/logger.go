package daemon

import (
	"context"
	"log/slog"
	"os"

	"colloid.net/internal/service"
	"colloid.net/meshd/cell"
)

func newLogger(quiet bool) *slog.Logger {
	if quiet {
		return slog.New(slog.DiscardHandler)
	}
	return service.NewLogger("meshd", os.Stderr)
}

// cellLogger implements cell.Logger.
type cellLogger struct{ log *slog.Logger }

func (l cellLogger) Log(level cell.Level, text string, fields ...any) {
	levels := [...]slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError}
	l.log.Log(context.Background(), levels[level], text, fields...)
}
