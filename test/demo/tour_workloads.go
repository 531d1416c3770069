package demo

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// part is one of the tour's workloads. There is one per runtime, and all return the same greeting.
type part struct {
	key  string // workload key, such as spread.hello
	name string // without its kind
	file string // relative to the examples directory
	// settings holds the --set variables for the file.
	settings []string
	// ready counts the responding replicas, and answers returns their responses.
	ready   func(ctx context.Context, from *cluster.Cell) (int, error)
	answers func(ctx context.Context, from *cluster.Cell) ([]string, error)
}

// replicas is the replica count in the example files.
const replicas = 2

// Preferred ports of the workloads.
const (
	processPort   = 18080
	containerPort = 18081
)

// program and module are the files that the hosts' policy allows.
const (
	program = "hello"
	module  = "hello.wasm"
)

// parts returns the workloads that this user can run on this machine.
func (t *tour) parts(ctx context.Context) ([]*part, error) {
	port, err := t.cluster.FreePort(processPort)
	if err != nil {
		return nil, err
	}

	t.port = port
	process := &part{
		key: "spread.hello", name: "hello", file: "hello.colloid",
		settings: []string{"BINARY=" + t.cluster.Program(program), "PORT=" + strconv.Itoa(port)},
	}

	binary, err := os.ReadFile(t.cluster.Program(module))
	if err != nil {
		return nil, err
	}

	wasm := &part{
		key: "wasm.hello-wasm", name: "hello-wasm", file: "hello-wasm.colloid",
		settings: []string{"FILE=" + t.cluster.Program(module), fmt.Sprintf("SHA256=%x", sha256.Sum256(binary))},
	}

	t.overHTTP(process)
	if t.basic {
		t.say("skipping the module and the container")
		return []*part{process}, nil
	}
	if !testenv.Has(testenv.Modules) {
		t.say("skipping the module and the container: their sandbox needs CAP_SYS_ADMIN")
		return []*part{process}, nil
	}

	t.overInvocations(wasm)
	if !t.cluster.Namespaced() {
		t.say("skipping the container: it needs root and network namespaces")
		return []*part{process, wasm}, nil
	}

	reference, err := t.loadImage(ctx)
	if err != nil {
		return nil, err
	}

	container := &part{
		key: "spread.hello-container", name: "hello-container", file: "hello-container.colloid",
		settings: []string{"IMAGE=" + reference, "PORT=" + strconv.Itoa(containerPort)},
	}

	t.overHTTP(container)
	return []*part{process, wasm, container}, nil
}

// loadImage builds the image and loads it on every cell, since no registry has it.
func (t *tour) loadImage(ctx context.Context) (reference string, err error) {
	archive := filepath.Join(t.cluster.Directory, "hello.tar")
	if err := writeHelloImage(t.cluster.Program(program), archive); err != nil {
		return "", err
	}

	t.say("$ colloid images load %s    # on each cell", archive)
	outputs, problems := make([]string, len(t.cluster.Cells)), make([]error, len(t.cluster.Cells))
	var group sync.WaitGroup
	for n, cell := range t.cluster.Cells {
		group.Go(func() { outputs[n], problems[n] = cell.Command(ctx, "images", "load", archive) })
	}

	group.Wait()
	if err := errors.Join(problems...); err != nil {
		return "", err
	}

	fmt.Print(indent(outputs[0]))
	return strings.TrimSpace(outputs[0]), nil
}

func (t *tour) apply(ctx context.Context, cell *cluster.Cell, p *part) error {
	root, err := testenv.ModuleRoot()
	if err != nil {
		return err
	}

	arguments := []string{"apply", "-f", filepath.Join(root, "examples", p.file)}
	for _, setting := range p.settings {
		arguments = append(arguments, "--set", setting)
	}

	t.say("$ colloid %s", strings.Join(arguments, " "))
	result, err := cell.Run(ctx, arguments...)
	if err != nil {
		return err
	}

	fmt.Print(indent(result.Output + result.Errors))
	if result.Exit != 0 {
		return fmt.Errorf("apply exited with status %d", result.Exit)
	}

	return nil
}

// overHTTP asks each replica at the address that the cell reports.
func (t *tour) overHTTP(p *part) {
	p.answers = func(ctx context.Context, from *cluster.Cell) ([]string, error) {
		return t.cluster.Ask(ctx, from, p.key)
	}
	p.ready = func(ctx context.Context, from *cluster.Cell) (int, error) {
		answers, err := p.answers(ctx, from)
		return len(answers), err
	}
}

// overInvocations probes a module by invoking it on each cell with a replica. The readiness probe calls a nonexistent
// function, so that it does not count as a greeting.
func (t *tour) overInvocations(p *part) {
	p.answers = func(ctx context.Context, from *cluster.Cell) (answers []string, err error) {
		err = t.eachHolder(ctx, from, p, func(cell *cluster.Cell) error {
			answer, err := cell.Command(ctx, "wasm", "invoke", p.name, "demo")
			answers = append(answers, strings.TrimSpace(answer))
			return err
		})
		return answers, err
	}

	p.ready = func(ctx context.Context, from *cluster.Cell) (count int, err error) {
		err = t.eachHolder(ctx, from, p, func(cell *cluster.Cell) error {
			result, err := cell.Run(ctx, "wasm", "invoke", "--function", "none", p.name)
			if strings.Contains(result.Errors, "has no function") {
				count++
			}
			return err
		})
		return count, err
	}
}

// eachHolder calls a function for each cell that has a ready replica of a workload.
func (t *tour) eachHolder(ctx context.Context, from *cluster.Cell, p *part, do func(*cluster.Cell) error) error {
	status, err := from.Status(ctx)
	if err != nil {
		return err
	}

	holders := holdersOf(status, p.key)
	for _, cell := range t.cluster.Running() {
		id, err := t.idOf(ctx, cell)
		if err == nil && holders[id] {
			err = do(cell)
		}
		if err != nil {
			return err
		}
	}

	return nil
}

// idOf returns a cell's ID.
func (t *tour) idOf(ctx context.Context, cell *cluster.Cell) (string, error) {
	if id, known := t.ids[cell]; known {
		return id, nil
	}

	status, err := cell.Status(ctx)
	if err != nil {
		return "", err
	}

	t.ids[cell] = status.Cell.ID
	return status.Cell.ID, nil
}

// holdersOf returns the live cells that have a ready replica.
func holdersOf(status *api.Status, key string) map[string]bool {
	alive, holders := map[string]bool{}, map[string]bool{}
	for _, c := range status.Cells {
		alive[c.ID] = c.State == "alive"
	}

	for _, w := range status.Workloads {
		for _, i := range w.Instances {
			if w.Key == key && i.State == "ready" && alive[i.Cell] {
				holders[i.Cell] = true
			}
		}
	}

	return holders
}

// failoverLimit is generous, because the tour only reports the time.
const failoverLimit = 2 * time.Minute

// waitAnswers waits until two replicas of each workload respond, and reports how long each took.
func (t *tour) waitAnswers(ctx context.Context, from *cluster.Cell, parts []*part, since time.Time) (string, error) {
	took := make([]string, len(parts))
	err := cluster.WaitFor(ctx, failoverLimit, "two replicas of each workload to respond", func(ctx context.Context) error {
		var first error
		for n, p := range parts {
			if took[n] != "" {
				continue
			}

			count, err := p.ready(ctx, from)
			switch {
			case err == nil && count >= replicas:
				took[n] = fmt.Sprintf("%s %.1fs", p.name, time.Since(since).Seconds())
			case err == nil:
				err = fmt.Errorf("%d replicas respond", count)
			}

			if err != nil && first == nil {
				first = fmt.Errorf("%s: %w", p.name, err)
			}
		}

		return first
	})

	return strings.Join(took, ", "), err
}
