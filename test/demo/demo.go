// Package demo shows Colloid on one machine. It starts three cells with two replicas each of a process, a Wasm module
// and, as root, a container, plus a counter on a replicated volume. It then kills the counter's cell, waits until
// everything answers again, checks the counter's value and cleans up. As root, the volume is synchronous, and a client
// writes to it up to the moment of the kill.
package demo

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// demo holds the state of one demo run.
type demo struct {
	start   time.Time
	cluster *cluster.Cluster
	port    int // port of the process workload
	ids     map[*cluster.Cell]string

	synchronous bool // the cells allow synchronous volumes
}

// say prints a line with the time since the start.
func (d *demo) say(format string, arguments ...any) {
	fmt.Printf("%6.1fs  %s\n", time.Since(d.start).Seconds(), fmt.Sprintf(format, arguments...))
}

// Run plays the demo on a new cluster, whose options must allow hello and hello.wasm. With keep, a successful demo leaves
// the cluster running. The working directory must be in the source tree, which has the example files.
func Run(ctx context.Context, options cluster.Options, keep bool) (err error) {
	if _, err := testenv.ModuleRoot(); err != nil {
		return fmt.Errorf("find the examples: %w; run the demo in Colloid's source tree", err)
	}

	d := &demo{start: time.Now(), ids: map[*cluster.Cell]string{}}
	options.Log = d.say
	d.synchronous = options.HelperPolicies["mountd"] == cluster.SyncPolicy
	d.cluster, err = cluster.Start(ctx, options)
	if err != nil {
		return err
	}
	defer func() {
		if keep && err == nil {
			d.explainKept()
			return
		}
		err = errors.Join(err, d.cleanUp())
	}()

	return d.story(ctx)
}

// story runs the demo's steps.
func (d *demo) story(ctx context.Context) error {
	first := d.cluster.Cells[0]
	parts, err := d.parts(ctx)
	if err != nil {
		return err
	}

	began := time.Now()
	for _, p := range parts {
		if err := d.apply(ctx, first, p); err != nil {
			return err
		}
	}

	took, err := d.waitAnswers(ctx, first, parts, began)
	if err != nil {
		d.sayStatus(ctx, first)
		return err
	}

	d.say("two replicas of each answer, after apply: %s", took)
	if err := d.show(ctx, first, parts); err != nil {
		return err
	}

	counter, err := d.startCounter(ctx, first)
	if err != nil {
		return err
	}

	victim := counter.owner
	reportVIP, err := d.startVIP(ctx, victim)
	if err != nil {
		return err
	}

	d.say("killing all %d processes of %s with SIGKILL", len(victim.Processes()), victim.Name)
	died := time.Now()
	if err := victim.PowerOff(); err != nil {
		return err
	}

	witness := d.cluster.Running()[0]
	took, err = d.waitAnswers(ctx, witness, parts, died)
	if err != nil {
		d.sayStatus(ctx, witness)
		return err
	}

	d.say("two replicas of each answer again, after the failure: %s", took)
	if err := errors.Join(counter.verify(ctx, died), reportVIP()); err != nil {
		return err
	}

	return d.show(ctx, witness, parts)
}

// show prints the status and sends one request to each replica.
func (d *demo) show(ctx context.Context, cell *cluster.Cell, parts []*part) error {
	d.sayStatus(ctx, cell)
	for _, p := range parts {
		answers, err := p.answers(ctx, cell)
		if err != nil {
			return err
		}
		for _, answer := range answers {
			d.say("%s: %s", p.name, answer)
		}
	}

	return nil
}

// sayStatus prints the output of `colloid status`.
func (d *demo) sayStatus(ctx context.Context, cell *cluster.Cell) {
	d.say("$ colloid status    # on %s", cell.Name)
	result, err := cell.Run(ctx, "status")
	if err != nil {
		result.Output = err.Error() + "\n"
	}
	fmt.Print(indent(result.Output))
}

// cleanUp removes the cluster and checks that nothing has leaked.
func (d *demo) cleanUp() error {
	d.say("cleaning up")
	if err := d.cluster.Close(); err != nil {
		return err
	}
	if left := cluster.Leftovers(d.cluster.Directory); len(left) > 0 {
		return fmt.Errorf("leaked resources: %s", strings.Join(left, "; "))
	}

	d.say("cleanup complete: no processes, namespaces, mounts, cgroups or files remain")
	return nil
}

func (d *demo) explainKept() {
	d.say("the cluster is still running; try:")
	cell := d.cluster.Running()[0]
	fmt.Printf("    bin/colloid-lab colloid %s status\n", cell.Name)
	fmt.Printf("    bin/colloid-lab client curl http://%s:%d/\n", cell.Address, d.port)
	if url, err := cell.Serve("console"); err != nil {
		fmt.Printf("  the web console did not start: %v\n", err)
	} else {
		fmt.Printf("  web console: %s\n", url)
	}

	fmt.Printf("  logs and state: %s\n  stop and remove it: bin/colloid-lab down\n", d.cluster.Directory)
}

func indent(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString("         " + line)
	}
	return b.String()
}
