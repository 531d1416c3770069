// Command backup is the backup unit. The launcher or systemd starts it when its policy changes, and it exits with status
// 0 if the policy has no destination.
//
// With the arguments "try-destination open" or "try-destination create", it tests the policy on its standard input, for
// `colloid backups setup`.
package main

import (
	"context"
	"fmt"
	"os"

	"colloid.net/addons/backup"
	"colloid.net/internal/helper"
	"colloid.net/internal/idle"
)

func main() {
	if len(os.Args) == 3 && os.Args[1] == "try-destination" {
		found, err := backup.Try(context.Background(), os.Stdin, os.Args[2] == "create")
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		fmt.Println(found)
		return
	}

	idle.RelaxTimers()
	helper.Main("backup", helper.Client, nil, backup.CheckPolicy, func(ctx context.Context, p *helper.Process) error {
		backup.Run(ctx, p.Socket, p.Policy)
		return nil
	})
}
