package demo

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"colloid.net/e2e/cluster"
)

const (
	counterPort   = 18090
	counterVolume = "counter-0"
)

// counter is the stateful workload of the demo.
type counter struct {
	*demo
	port, value int
	owner       *cluster.Cell
}

// startCounter applies the counter, increments it and commits a snapshot.
func (d *demo) startCounter(ctx context.Context, from *cluster.Cell) (c *counter, err error) {
	c = &counter{demo: d}
	if c.port, err = d.cluster.FreePort(counterPort); err != nil {
		return nil, err
	}
	settings := []string{"BINARY=" + d.cluster.Program(program), "PORT=" + strconv.Itoa(c.port)}
	err = d.apply(ctx, from, &part{file: "counter.colloid", settings: settings})
	for err == nil && c.value < 3 {
		c.value, err = c.ask(ctx, http.MethodPost, "ok")
	}
	if err != nil {
		return nil, err
	}
	d.say("counter: counted to %d on %s", c.value, c.owner.Name)
	return c, c.command(ctx, "volume", "snapshot", "counter")
}

func (c *counter) ask(ctx context.Context, method, state string) (value int, err error) {
	if c.owner, err = cluster.WaitVolume(ctx, c.cluster.Running(), counterVolume, state); err != nil {
		return 0, err
	}
	err = cluster.WaitFor(ctx, failoverLimit, "the counter to answer", func(ctx context.Context) (err error) {
		value, err = c.owner.Count(ctx, method, c.port)
		return err
	})
	return value, err
}

func (c *counter) command(ctx context.Context, arguments ...string) error {
	c.say("$ colloid %s", strings.Join(arguments, " "))
	output, err := c.owner.Command(ctx, arguments...)
	fmt.Print(indent(output))
	return err
}

// verify checks that the counter has kept its value on another cell.
func (c *counter) verify(ctx context.Context, died time.Time) error {
	value, err := c.ask(ctx, http.MethodGet, "degraded")
	if err != nil {
		return err
	}
	if value != c.value {
		return fmt.Errorf("the counter is %d after the failover, expected %d", value, c.value)
	}
	c.say("counter: still %d, now on %s, %.1fs after the kill", value, c.owner.Name, time.Since(died).Seconds())
	return c.command(ctx, "volumes")
}
