// Command notifyd sends alarms to webhooks. The launcher or systemd starts it when its policy changes, and it exits with
// status 0 if the policy has no webhook.
package main

import (
	"context"

	"colloid.net/addons/notifyd"
	"colloid.net/internal/helper"
	"colloid.net/internal/policyfile"
)

func main() {
	helper.ClientMain("notifyd", notifyd.ParsePolicy, func(ctx context.Context, socket string, policy policyfile.Options) error {
		notifyd.Run(ctx, socket, policy)
		return nil
	})
}
