package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// startVIP makes the victim the owner of a VIP and sends requests to it. Call report after the failure.
func (t *tour) startVIP(ctx context.Context, victim *cluster.Cell) (report func() error, err error) {
	c := t.cluster
	if t.basic || !c.Namespaced() || !testenv.Has(testenv.BPF) {
		t.say("skipping the VIP, which needs network namespaces, nftables and BPF")
		return func() error { return nil }, nil
	}

	vip := c.VIP(0)
	if err := c.MakeGateway(slices.Index(c.Cells, victim), "", ""); err != nil {
		return nil, err
	}

	err = cluster.WaitFor(ctx, failoverLimit, "the pool", func(ctx context.Context) error {
		time.Sleep(1500 * time.Millisecond) // policy files are read every second
		return t.apply(ctx, victim, &part{file: "vip.colloid", settings: []string{"BINARY=" + c.Program(program), "VIP=" + vip.String()}})
	})
	if err == nil {
		_, err = c.WaitVIP(ctx, vip, 1)
	}

	for i := range c.Cells {
		err = errors.Join(err, c.MakeGateway(i, "", ""))
	}

	if err != nil {
		return nil, err
	}

	owner, err := c.WaitVIP(ctx, vip, len(c.Cells))
	if err != nil {
		return nil, err
	}

	time.Sleep(time.Second) // a new gateway listens before it may take over
	t.say("vip: %s owns %s; sending it 100 requests per second", owner.Name, vip)
	stop := c.MeasureGap(ctx, "http://"+vip.String())

	return func() error {
		gap, err := stop()
		if err == nil {
			owner, err = c.WaitVIP(ctx, vip, len(c.Running()))
		}
		if err != nil {
			return err
		}

		t.say("vip: now on %s; the longest gap between answers was %.2fs", owner.Name, gap.Seconds())
		t.say("$ colloid network vips")
		output, err := owner.Command(ctx, "network", "vips")
		fmt.Print(indent(output))
		return err
	}, nil
}
