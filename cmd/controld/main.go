// Command controld is a member of the optional control plane. The launcher or systemd starts it when its policy changes,
// and it exits with status 0 if the policy has no listen line.
package main

import (
	"context"
	"flag"

	"colloid.net/addons/controld"
	"colloid.net/internal/helper"
)

func main() {
	var pin string
	flags := func(flags *flag.FlagSet) {
		flags.StringVar(&pin, "trust-policy", "/etc/colloid/trust.policy", "`file` that pins the root key")
	}

	helper.Main("controld", helper.Client, flags, controld.ParsePolicy, func(ctx context.Context, p *helper.Process) error {
		return controld.Run(ctx, p.Socket, pin, p.Policy)
	})
}
