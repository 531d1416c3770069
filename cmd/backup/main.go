// Command backup is the backup unit. The launcher or systemd starts it when its policy changes, and it exits with status
// 0 if the policy has no destination.
package main

import (
	"context"

	"colloid.net/addons/backup"
	"colloid.net/internal/helper"
	"colloid.net/internal/policyfile"
)

func main() {
	helper.ClientMain("backup", backup.CheckPolicy, func(ctx context.Context, socket string, policy policyfile.Options) error {
		backup.Run(ctx, socket, policy)
		return nil
	})
}
