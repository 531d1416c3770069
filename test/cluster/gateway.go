package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"colloid.net/ipc/api"
)

// VIP returns one of 16 unused addresses on the cells' segment.
func (c *Cluster) VIP(i byte) netip.Addr {
	raw := c.Operator().AsSlice()
	raw[len(raw)-1] = 224 + i
	address, _ := netip.AddrFromSlice(raw)
	return address
}

// MakeGateway lets a cell serve the addresses that VIP returns. shared is appended to both gwd.policy and bpfd.policy,
// and gwd only to gwd.policy.
func (c *Cluster) MakeGateway(cell int, shared, gwd string) error {
	return errors.Join(c.ForwardVIPs(cell, shared), c.WriteHelperPolicy(cell, "gwd", c.vipPolicy(shared)+gwd))
}

// ForwardVIPs is like MakeGateway, but leaves gwd's policy alone.
func (c *Cluster) ForwardVIPs(cell int, lines string) error {
	return c.WriteHelperPolicy(cell, "bpfd", c.vipPolicy(lines))
}

func (c *Cluster) vipPolicy(lines string) string {
	return fmt.Sprintf("interface %s\npool %s/%d\n%s\n", cellLink, c.VIP(0), c.VIP(0).BitLen()-4, lines)
}

// WaitVIP waits until a VIP has an owner, backends and this many usable gateways, and returns the owner.
func (c *Cluster) WaitVIP(ctx context.Context, vip netip.Addr, gateways int) (owner *Cell, err error) {
	err = WaitFor(ctx, time.Minute, "an owner of "+vip.String(), func(ctx context.Context) error {
		time.Sleep(200 * time.Millisecond)
		var status *api.Status
		for _, owner = range c.Running() {
			status, err = owner.Status(ctx)
			if err != nil {
				return err
			}
			if slices.ContainsFunc(status.VIPs, func(v api.VIPInfo) bool {
				return v.Address == vip.String() && v.Owner == status.Cell.ID && len(v.Gateways) == gateways && v.Ports[0].Backends > 0
			}) {
				return nil
			}
		}

		return fmt.Errorf("got %+v", status.VIPs)
	})

	return owner, err
}

// MeasureGap starts a request every 10 ms, without waiting for earlier ones. stop waits for one more answer, and returns
// the longest time between two answers.
func (c *Cluster) MeasureGap(ctx context.Context, url string) (stop func() (time.Duration, error)) {
	ctx, cancel := context.WithCancel(ctx)
	var mutex sync.Mutex
	var requests sync.WaitGroup
	last, gap := time.Now(), time.Duration(0)

	request := func(ctx context.Context) error {
		_, err := c.Get(ctx, url)
		mutex.Lock()
		defer mutex.Unlock()
		if err == nil {
			last, gap = time.Now(), max(gap, time.Since(last))
		}
		return err
	}

	requests.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			requests.Go(func() { _ = request(ctx) })
		}
	})

	return func() (time.Duration, error) {
		err := WaitFor(ctx, time.Minute, "an answer from "+url, request)
		cancel()
		requests.Wait()
		return gap, err
	}
}
