package e2e

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// The service adds a line to both volumes at each start, so a start on an empty volume would show.
const twoVolumeProject = `name: %s
volumes: {db: {}, logs: {}}
services:
  db:
    image: %s
    command: [sh, -c, "echo | tee -a /db/starts >>/logs/starts; echo lines=$$(cat /db/starts /logs/starts | wc -l); exec sleep 1000"]
    stop_grace_period: 1s
    volumes: ["db:/db", "logs:/logs"]
`

func TestGuideChangesTheKindOfAVolume(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	if !inPrivateMounts(t) {
		return
	}

	f := startThreeHosts(t)
	guide, err := os.ReadFile("../../docs/reference/snapshot-volumes.md")
	f.check(err)
	_, recipe, _ := strings.Cut(string(guide), "## Change the kind")
	recipe, _, _ = strings.Cut(recipe, "\n## ")

	for _, change := range []struct{ project, from, to string }{{"shop", "snapshot", "sync"}, {"blog", "sync", "snapshot"}} {
		project := fmt.Sprintf(twoVolumeProject, change.project, f.n.in("idle:1"))
		f.write("compose.yaml", project+"    x-colloid: {replication: "+change.from+"}\n")
		f.shell("colloid up --wait")
		f.until("colloid logs db", "lines=2")

		steps := strings.NewReplacer("shop", change.project, "replication: sync", "replication: "+change.to).Replace(recipe)
		for _, block := range regexp.MustCompile("(?s)```(sh|yaml)\n(.*?)```").FindAllStringSubmatch(steps, -1) {
			if block[1] == "yaml" {
				f.write("compose.yaml", project+block[2])
			} else {
				t.Log(f.shell(block[2]))
			}
		}

		f.until("colloid logs db", "lines=4")
		f.until(fmt.Sprintf(`echo "[$(colloid volumes | awk '/^%s/ {print $1, $2}')]"`, change.project),
			fmt.Sprintf("[%s-db-new-0 %s]", change.project, change.to))
		f.shell("colloid up -d", "unchanged")
	}
}
