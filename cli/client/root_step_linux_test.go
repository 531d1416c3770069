package client

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"colloid.net/cli/exit"
)

func TestRootStepHasOneOutcomeWithAndWithoutSudo(t *testing.T) {
	step := RootStep[string, int]{Name: "count", Run: func(_ context.Context, _ *App, word string) (int, error) {
		switch word {
		case "conflict":
			return 1, exit.Errorf(exit.Conflict, "it has changed\n  Try again.")
		case "plain":
			return 2, errors.New("it has failed")
		}
		return len(word), nil
	}}

	// This sudo keeps its input, and answers with what root's end has printed for the same request.
	directory := t.TempDir()
	t.Setenv("PATH", directory+":"+os.Getenv("PATH"))
	os.WriteFile(filepath.Join(directory, "sudo"), []byte("#!/bin/sh\ncd "+directory+"; echo \"$*\" >words; cat >request; cat reply\n"), 0o755)

	for word, wantCode := range map[string]int{"seven": exit.OK, "conflict": exit.Conflict, "plain": exit.Failed} {
		var printed bytes.Buffer
		root := &App{Root: true, Input: strings.NewReader(`"` + word + `"`), Output: &printed}
		command := RootCommand(root, step)
		command.SetArgs([]string{"count"})
		if err := command.Execute(); err != nil {
			t.Fatal(err)
		}
		os.WriteFile(filepath.Join(directory, "reply"), printed.Bytes(), 0o600)

		want, wantErr := step.Call(t.Context(), root, word)
		got, err := step.Call(t.Context(), &App{Variable: func(string) string { return "" }}, word)
		if got != want || exit.Report(new(bytes.Buffer), err) != wantCode || (err != nil && err.Error() != wantErr.Error()) {
			t.Errorf("%s: got %d and %v through sudo, but %d and %v as root", word, got, err, want, wantErr)
		}

		words, _ := os.ReadFile(filepath.Join(directory, "words"))
		request, _ := os.ReadFile(filepath.Join(directory, "request"))
		if !strings.HasSuffix(string(words), "colloid as-root count\n") || string(request) != `"`+word+`"` {
			t.Errorf("%s: sudo has got %q and %q", word, words, request)
		}
	}
}
