package demo

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// tour needs no privileges or packages. It starts two replicas each of a process, a Wasm module and, if it can, a container,
// plus a counter on a replicated volume. It then kills the counter's cell, waits until everything answers again, and checks
// the counter's value. If the volume is synchronous, a client writes to it up to the moment of the kill.
type tour struct {
	start   time.Time
	cluster *cluster.Cluster
	port    int // port of the process workload
	ids     map[*cluster.Cell]string

	synchronous bool // the cells allow synchronous volumes
	// basic limits the tour to processes and snapshot volumes, because the bakery has failed for a cause that no probe found.
	basic bool
}

// say prints a line with the time since the start.
func (t *tour) say(format string, arguments ...any) {
	fmt.Printf("%6.1fs  %s\n", time.Since(t.start).Seconds(), fmt.Sprintf(format, arguments...))
}

// Values for the basic argument of runTour.
const (
	fullTour  = false
	basicTour = true
)

// runTour plays the tour on a new cluster.
func runTour(ctx context.Context, options Options, basic bool) error {
	if err := buildTour(options.Cluster); err != nil {
		return err
	}

	t := &tour{start: time.Now(), ids: map[*cluster.Cell]string{}, basic: basic}
	t.synchronous = !basic && options.Cluster.HelperPolicies["mountd"] == cluster.SyncPolicy
	options.Cluster.Log = t.say

	var err error
	t.cluster, err = cluster.Start(ctx, options.Cluster)
	if err != nil {
		return err
	}

	err = t.play(ctx)
	if err != nil || !options.Keep {
		return errors.Join(err, remove(t.cluster))
	}

	explainKept(ctx, t.cluster, fmt.Sprintf("bin/colloid-lab client curl http://%s:%d/", t.cluster.Running()[0].Address, t.port))
	return nil
}

func (t *tour) play(ctx context.Context) error {
	t.say("the tour's workloads have a health check every 500ms, which is not a default")
	first := t.cluster.Cells[0]
	parts, err := t.parts(ctx)
	if err != nil {
		return err
	}

	began := time.Now()
	for _, p := range parts {
		if err := t.apply(ctx, first, p); err != nil {
			return err
		}
	}

	took, err := t.waitAnswers(ctx, first, parts, began)
	if err != nil {
		t.sayStatus(ctx, first)
		return err
	}

	t.say("two replicas of each answer, after apply: %s", took)
	if err := t.show(ctx, first, parts); err != nil {
		return err
	}

	counter, err := t.startCounter(ctx, first)
	if err != nil {
		return err
	}

	victim := counter.owner
	reportVIP, err := t.startVIP(ctx, victim)
	if err != nil {
		return err
	}

	t.say("killing all %d processes of %s with SIGKILL", len(victim.Processes()), victim.Name)
	died := time.Now()
	if err := victim.PowerOff(); err != nil {
		return err
	}

	witness := t.cluster.Running()[0]
	took, err = t.waitAnswers(ctx, witness, parts, died)
	if err != nil {
		t.sayStatus(ctx, witness)
		return err
	}

	t.say("two replicas of each answer again, after the failure: %s", took)
	if err := errors.Join(counter.verify(ctx, died), reportVIP()); err != nil {
		return err
	}

	if err := counter.explainFailover(ctx); err != nil {
		return err
	}

	t.say("starting %s again", victim.Name)
	if err := victim.PowerOn(ctx); err != nil {
		return err
	}
	if err := awaitHealth(ctx, t.cluster); err != nil {
		t.sayStatus(ctx, witness)
		return err
	}
	if err := t.show(ctx, witness, parts); err != nil {
		return err
	}

	return conclude(ctx, t.cluster, "the other hosts took over when "+victim.Name+" died, and the counter kept its value.")
}

// show prints the status and sends one request to each replica.
func (t *tour) show(ctx context.Context, cell *cluster.Cell, parts []*part) error {
	t.sayStatus(ctx, cell)
	for _, p := range parts {
		answers, err := p.answers(ctx, cell)
		if err != nil {
			return err
		}
		for _, answer := range answers {
			t.say("%s: %s", p.name, answer)
		}
	}

	return nil
}

// sayStatus prints the output of `colloid status`.
func (t *tour) sayStatus(ctx context.Context, cell *cluster.Cell) {
	t.say("$ colloid status    # on %s", cell.Name)
	result, err := cell.Run(ctx, "status")
	if err != nil {
		result.Output = err.Error() + "\n"
	}
	fmt.Print(indent(result.Output))
}

func indent(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString("         " + line)
	}
	return b.String()
}

// buildTour builds the programs that only the tour needs, if they are missing.
func buildTour(options cluster.Options) error {
	directory, err := filepath.Abs(options.Binaries)
	if err != nil {
		return err
	}
	isMissing := func(name string) bool {
		_, err := os.Stat(filepath.Join(directory, name))
		return err != nil
	}
	if !slices.ContainsFunc(slices.Concat(options.Helpers, options.Programs, options.Modules), isMissing) {
		return nil
	}

	fmt.Println("Compiling the tour's programs.")
	packages := []string{"./examples/hello"}
	if slices.Contains(options.Helpers, "gwd") {
		packages = append(packages, "./cmd/gwd")
	}
	if err := testenv.Build(directory, packages...); err != nil {
		return err
	}
	return testenv.BuildModule(filepath.Join(directory, module), "./examples/hello-wasm")
}
