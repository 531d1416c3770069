// Command gwd is the helper that announces VIPs. The launcher or systemd starts it.
package main

import (
	"context"

	"colloid.net/gwd"
	"colloid.net/gwd/policy"
	"colloid.net/internal/helper"
	"colloid.net/internal/idle"
)

func main() {
	idle.KeepHeapSmall()
	helper.Main("gwd", helper.Commanded, nil, policy.Parse, func(ctx context.Context, p *helper.Process) error {
		d := gwd.New(p)
		p.Release, p.IsIdle = d.Release, d.IsIdle
		return helper.Serve(ctx, p, d)
	})
}
