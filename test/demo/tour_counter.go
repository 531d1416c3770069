package demo

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"colloid.net/test/cluster"
)

const (
	counterPort   = 18090
	counterVolume = "counter-0"
)

// counter is the stateful workload of the tour.
type counter struct {
	*tour
	port, value int
	owner       *cluster.Cell
	// acknowledged delivers the last value that the owner answered before it died. It is nil for a snapshot volume.
	acknowledged chan int
}

// startCounter applies the counter and increments it. On a synchronous volume it keeps incrementing until the owner dies,
// and otherwise it commits a snapshot.
func (t *tour) startCounter(ctx context.Context, from *cluster.Cell) (c *counter, err error) {
	c = &counter{tour: t}
	c.port, err = t.cluster.FreePort(counterPort)
	if err != nil {
		return nil, err
	}

	file := "counter.colloid"
	changes := "failover_after 5s (default 2m), max_loss 1m and a snapshot every 10s"
	if t.synchronous {
		file = "counter-sync.colloid"
		changes = "failover_after 2s (default 10s) and a volume of 64mb"
		if err := cluster.WaitSyncCells(ctx, t.cluster.Cells); err != nil {
			return nil, err
		}
	}

	t.say("counter: to keep the tour short, it sets %s", changes)
	settings := []string{"BINARY=" + t.cluster.Program(program), "PORT=" + strconv.Itoa(c.port)}
	err = t.apply(ctx, from, &part{file: file, settings: settings})
	for err == nil && c.value < 3 {
		c.value, err = c.ask(ctx, http.MethodPost, "ok")
	}

	if err != nil {
		return nil, err
	}

	t.say("counter: counted to %d on %s", c.value, c.owner.Name)
	if !t.synchronous {
		return c, c.command(ctx, "volumes", "snapshot", "counter")
	}

	t.say("counter: its volume is synchronous, and a client keeps incrementing it")
	c.acknowledged = make(chan int, 1)
	go c.keepCounting(ctx, c.owner, c.value)
	time.Sleep(time.Second)
	return c, nil
}

func (c *counter) keepCounting(ctx context.Context, owner *cluster.Cell, last int) {
	for {
		value, err := owner.Count(ctx, http.MethodPost, c.port)
		if err != nil {
			c.acknowledged <- last
			return
		}
		last = value
		time.Sleep(5 * time.Millisecond)
	}
}

func (c *counter) ask(ctx context.Context, method, state string) (value int, err error) {
	c.owner, err = cluster.WaitVolume(ctx, c.cluster.Running(), counterVolume, state)
	if err != nil {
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

	allowed := []int{c.value}
	if c.acknowledged != nil {
		c.value = <-c.acknowledged
		allowed = []int{c.value, c.value + 1} // the last increment may have been stored without being answered
		c.say("counter: %d of %d acknowledged writes were lost", max(0, c.value-value), c.value)
	}

	if !slices.Contains(allowed, value) {
		return fmt.Errorf("the counter is %d after the failover, expected %d", value, c.value)
	}

	c.say("counter: still %d, now on %s, %.1fs after the kill", value, c.owner.Name, time.Since(died).Seconds())
	return nil
}

// explainFailover says what the failover could have lost. It answers the alarm that a snapshot volume raises for that.
func (c *counter) explainFailover(ctx context.Context) error {
	if c.synchronous {
		return nil
	}

	c.say("counter: its volume continued from the last snapshot, because synchronous volumes cannot run here")
	c.say("counter: newer writes would be lost, so Colloid asks for a check of the data. We have checked it")
	return c.command(ctx, "volumes", "acknowledge", counterVolume)
}
