// Package link is the CLI under the names docker and docker-compose. It sends the commands for the projects in the host's
// list of moved projects to the host's cluster, and all others to Docker's own program.
package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/docker/units"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
)

// exitNotFound is a shell's exit status for a program that does not exist.
const exitNotFound = 127

// Programs are what a command line can be passed to.
type Programs struct {
	// Colloid runs a command of the CLI, and returns its exit status.
	Colloid func(ctx context.Context, arguments []string, environment client.Environment) int
	// Exec, if set, replaces this process with a program, and returns only if that fails. arguments begins with the program's name.
	Exec func(path string, arguments []string) error
}

// runner carries out the steps of one command line.
type runner struct {
	client.Environment
	Programs
	ctx     context.Context
	program string // docker or docker-compose
	isAlone bool   // the command line has only one step

	added    *additions
	occasion func() units.Occasion // asks systemd once
	deadline time.Time             // for an automatic call
}

// Main answers a command line of docker or docker-compose, and returns its exit status.
func Main(ctx context.Context, program string, arguments []string, environment client.Environment, programs Programs) int {
	r := &runner{Environment: environment, Programs: programs, ctx: ctx, program: program, deadline: time.Now().Add(automaticTimeout)}
	r.occasion = sync.OnceValue(func() units.Occasion { return units.Now(ctx, r.Variable) })

	list, err := movedlist.Read(r.Variable)
	if err != nil {
		err = exit.Errorf(exit.Failed, "%w", err)
		return exit.Report(r.Errors, exit.WithLine(err, "  Until then, reach Docker's own projects with "+r.dockerName()+"."))
	}

	_, missing := engine.Program(program, r.Variable)
	routes := &router{list: list, live: r.liveDirectories(), environment: environment, docker: r.dockerName(), hasCompose: missing == nil}
	r.added = r.newAdditions(arguments, &routes.target)
	routes.added = r.added

	steps := routes.route(program, arguments)
	r.Listed = func(specs map[string]*workload.Spec) movedlist.List { return r.added.complete(routes.list, specs) }

	// Like Docker, go on with the other targets after a failure.
	status := exit.OK
	r.isAlone = len(steps) == 1
	for _, s := range steps {
		if ctx.Err() != nil {
			return exit.Interrupted
		}
		status = cmp.Or(status, exit.Report(r.Errors, s.run(r)))
	}
	return status
}

func (s refusal) run(*runner) error { return s.err }

func (s needsTerminal) run(r *runner) error {
	if !r.app().IsInteractive() {
		return exit.Errorf(exit.Failed, "the input device is not a TTY\n  Leave out -t.")
	}
	return s.step.run(r)
}

func (s toDocker) run(r *runner) error {
	if s.warning != "" {
		r.warn("%s", s.warning)
	}

	// Under its own path, the program tells its plugins to call it directly.
	if path, err := engine.Program(r.program, r.Variable); err == nil && r.isAlone && r.Exec != nil {
		return exit.Errorf(exit.Failed, "run %s: %w", path, r.Exec(path, append([]string{path}, s.arguments...)))
	}
	return r.runDocker(s.arguments, r.Input, r.Output)
}

func (s toColloid) run(r *runner) error {
	if s.warning != "" {
		r.warn("%s", s.warning)
	}
	if err := r.awaitColloid(); err != nil {
		return exit.Errorf(exit.Interrupted, "wait for Colloid: %w", err)
	}

	arguments := s.arguments
	if name := r.app().HostContext(); name != "" {
		arguments = slices.Insert(slices.Clone(arguments), 1, "--context="+name)
	}

	environment := r.Environment
	environment.Dialect = s.dialect
	if s.arguments[0] == "up" && r.occasion() != units.Deliberate {
		environment.AutomaticUntil = r.deadline
	}
	if s.echo != nil {
		environment.Output = io.Discard
	}
	if status := r.Colloid(r.ctx, arguments, environment); status != exit.OK {
		return exit.Silent(status)
	}

	for _, name := range s.echo {
		fmt.Fprintln(r.Output, name)
	}
	return nil
}

func (r *runner) app() *client.App {
	return &client.App{Environment: r.Environment, Out: output.NewWriter(r.Output)}
}

func (r *runner) warn(format string, arguments ...any) {
	r.app().Talk("colloid: warning: "+format, arguments...)
}

// hostApp is like app, with this host's cluster selected.
func (r *runner) hostApp() *client.App {
	a := r.app()
	a.Context = r.app().HostContext()
	return a
}

// with calls f with a session of this host's cluster.
func (r *runner) with(f func(*client.Session) error) error {
	a := r.hostApp()
	return a.Complete(r.ctx, func(context.Context) error { return a.With(f) })
}

func (r *runner) hasDocker() bool {
	_, err := engine.Program("docker", r.Variable)
	return err == nil
}

// dockerName returns the path of Docker's own docker for a message.
func (r *runner) dockerName() string {
	path, _ := engine.Program("docker", r.Variable)
	return cmp.Or(path, "Docker's own program")
}

// runDocker runs Docker's own program for the command line.
func (r *runner) runDocker(arguments []string, input io.Reader, output io.Writer) error {
	return r.runProgram(r.program, arguments, input, output)
}

// askDocker returns the output of Docker's own docker.
func (r *runner) askDocker(arguments ...string) (string, error) {
	var text strings.Builder
	err := r.runProgram("docker", arguments, nil, &text)
	return text.String(), err
}

// runProgram runs one of Docker's programs, which prints its own errors.
func (r *runner) runProgram(name string, arguments []string, input io.Reader, output io.Writer) error {
	path, err := engine.Program(name, r.Variable)
	if err != nil {
		return exit.Errorf(exitNotFound, "%s is not installed, and this command is not for a project in `colloid moved`", name)
	}

	command := exec.CommandContext(r.ctx, path, arguments...)
	command.Stdin, command.Stdout, command.Stderr = input, output, r.Errors
	command.Cancel = func() error { return command.Process.Signal(os.Interrupt) }

	err = command.Run()
	failure, hasExited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil:
		return nil
	case !hasExited:
		return exit.Errorf(exit.Failed, "run %s: %w", path, err)
	}

	if status, ok := failure.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return exit.Silent(128 + int(status.Signal()))
	}
	return exit.Silent(failure.ExitCode())
}
