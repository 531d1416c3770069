package client

import (
	"context"
	"errors"
	"io"
	"os"
	"testing"
	"time"
)

func TestCommandsTakeTurns(t *testing.T) {
	home := t.TempDir()
	a := &App{Errors: io.Discard, Variable: func(name string) string { return map[string]string{"XDG_CONFIG_HOME": home}[name] }}
	os.Mkdir(a.configDirectory(), 0o700)

	// Another open file stands for another process.
	other, _ := os.Open(a.configDirectory())
	isLockedByOther(other)

	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := a.TakeTurn(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("a command has not waited: %v", err)
	}

	other.Close()
	outer, _ := a.TakeTurn(t.Context())
	inner, _ := a.TakeTurn(t.Context())
	inner()

	other, _ = os.Open(a.configDirectory())
	defer other.Close()
	if !isLockedByOther(other) {
		t.Error("a nested command has ended its caller's turn")
	}

	outer()
	if isLockedByOther(other) {
		t.Error("the turn has not ended")
	}
}
