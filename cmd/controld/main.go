// Command controld is a member of the optional control plane. The launcher or systemd starts it when its policy changes,
// and it exits with status 0 if the policy has no listen line.
package main

import (
	"context"
	"flag"

	"colloid.net/addons/controld"
	"colloid.net/internal/helper"
	"colloid.net/internal/policyfile"
)

func main() {
	pin := flag.String("trust-policy", "/etc/colloid/trust.policy", "`file` that pins the root key")
	helper.ClientMain("controld", controld.ParsePolicy, func(ctx context.Context, socket string, policy policyfile.Options) error {
		return controld.Run(ctx, socket, *pin, policy)
	})
}
