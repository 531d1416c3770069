// Command backup is the backup unit. The launcher or systemd starts it when its policy changes, and it exits with status
// 0 if the policy has no destination.
package main

import (
	"context"

	"colloid.net/addons/backup"
	"colloid.net/internal/helper"
	"colloid.net/internal/idle"
)

func main() {
	idle.RelaxTimers()
	helper.Main("backup", helper.Client, nil, backup.CheckPolicy, func(ctx context.Context, p *helper.Process) error {
		backup.Run(ctx, p.Socket, p.Policy)
		return nil
	})
}
