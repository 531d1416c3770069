// Command notifyd sends alarms to webhooks. The launcher or systemd starts it when its policy changes, and it exits with
// status 0 if the policy has no webhook.
package main

import (
	"context"

	"colloid.net/addons/notifyd"
	"colloid.net/internal/helper"
	"colloid.net/internal/idle"
)

func main() {
	idle.RelaxTimers()
	helper.Main("notifyd", helper.Client, nil, notifyd.ParsePolicy, func(ctx context.Context, p *helper.Process) error {
		notifyd.Run(ctx, p.Socket, p.Policy)
		return nil
	})
}
