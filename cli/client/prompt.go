package client

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/term"

	"colloid.net/cli/exit"
)

// Answer is the operator's reply to a question.
type Answer int

// The end of the input, and any word other than yes or no, is NoAnswer.
const (
	NoAnswer Answer = iota
	Yes
	No
)

// answerLengthMax is the number of bytes after which a line cannot be an answer.
const answerLengthMax = 80

// IsInteractive reports whether standard input is a terminal.
func (a *App) IsInteractive() bool {
	file, isFile := a.Input.(*os.File)
	return isFile && term.IsTerminal(int(file.Fd()))
}

// Ask prints a question and reads one line. It reads no further, because another question may follow.
func (a *App) Ask(format string, arguments ...any) Answer {
	if a.Input == nil {
		return NoAnswer
	}
	a.Talk(format, arguments...)

	var line []byte
	next := make([]byte, 1)
	for len(line) < answerLengthMax {
		_, err := io.ReadFull(a.Input, next)
		if err != nil || next[0] == '\n' {
			break
		}
		line = append(line, next[0])
	}

	switch strings.ToLower(strings.TrimSpace(string(line))) {
	case "y", "yes":
		return Yes
	case "n", "no":
		return No
	}
	return NoAnswer
}

// Confirm asks the operator whether to continue, and returns an error unless the answer is yes.
func (a *App) Confirm() error {
	if a.Ask("Continue? [y/N]") != Yes {
		return exit.Errorf(exit.Failed, "nothing was changed\n  To confirm in a script, use --yes.")
	}
	return nil
}

// askOnce asks a question, unless an earlier one was declined.
func (a *App) askOnce(format string, arguments ...any) (isYes bool) {
	if !a.hasDeclined {
		a.hasDeclined = a.Ask(format, arguments...) != Yes
	}
	return !a.hasDeclined
}

// AskSecret reads a secret from the terminal without an echo, or else from standard input. name is capitalized.
func (a *App) AskSecret(ctx context.Context, name string) (string, error) {
	if !a.IsInteractive() {
		return a.InputSecret(name)
	}

	text, err := a.AskOptionalSecret(ctx, name)
	return secretIn(name, []byte(text), err)
}

// AskOptionalSecret reads a line from the terminal without an echo. Without a terminal, it returns "".
func (a *App) AskOptionalSecret(ctx context.Context, question string) (string, error) {
	if !a.IsInteractive() {
		return "", nil
	}

	terminal := int(a.Input.(*os.File).Fd())
	if state, err := term.GetState(terminal); err == nil { // Ctrl-C must not leave the echo off
		defer context.AfterFunc(ctx, func() { _ = term.Restore(terminal, state) })()
	}

	fmt.Fprint(a.Errors, question+": ")
	text, err := term.ReadPassword(terminal)
	fmt.Fprintln(a.Errors)
	return string(text), err
}

// InputSecret is like AskSecret, but never asks. The secret is all of standard input.
func (a *App) InputSecret(name string) (string, error) {
	text, err := a.ReadInput("-")
	return secretIn(name, text, err)
}

func secretIn(name string, text []byte, err error) (string, error) {
	if err != nil {
		return "", exit.Errorf(exit.Usage, "read the %s: %w", strings.ToLower(name), err)
	}

	secret := strings.TrimRight(string(text), "\r\n")
	if secret == "" || !utf8.ValidString(secret) {
		return "", exit.Errorf(exit.Usage, "the %s is empty or is not UTF-8 text", strings.ToLower(name))
	}

	return secret, nil
}
