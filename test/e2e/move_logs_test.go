package e2e

import (
	"testing"

	"colloid.net/internal/testenv"
)

// fail2ban finds a container's lines by these fields.
func TestJournaldDriverReachesTheJournal(t *testing.T) {
	testenv.Full(t)
	needDockerHost(t)
	t.Parallel()
	h := startDockerBoxes(t)
	h.initCluster()

	h.writeFile("shop/compose.yaml", `services:
  web:
    image: "box:1"
    stop_signal: SIGKILL
    command: sh -c "echo login failed; sleep 1d"
    logging: {driver: journald, options: {tag: gate}}
`)
	h.asAdmin("cd shop; sudo docker compose up -d; colloid up --from-docker=shop --yes --wait")

	const lines = "journalctl -o cat CONTAINER_NAME=shop-web-1 CONTAINER_TAG=gate"
	h.asRoot("timeout 60 sh -c 'until " + lines + " SYSLOG_IDENTIFIER=colloid/shop-web | grep failed; do sleep 0.2; done'")
	h.same("the lines of Docker's container and of Colloid's", h.asRoot(lines+" | grep -c 'login failed'"), h.asRoot("echo 2"))
}
