package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/diskbudget"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
)

// deployBoxes runs `up -d` for the project shop. In services, BOX stands for the keys of a container that sleeps.
func (n networked) deployBoxes(services string) (file string) {
	n.check(n.WritePolicy(0, n.basicPolicy(n.Cluster)+"exec *\n"))
	n.registry.Push(n.t, "box:1", imagetest.Busybox(n.t, runtime.GOARCH, v1.Config{Cmd: []string{"sleep", "1000"}}))

	file = filepath.Join(n.t.TempDir(), "compose.yaml")
	services = strings.ReplaceAll(services, "BOX", "init: true, image: '"+n.in("box:1")+"'")
	n.check(os.WriteFile(file, []byte("name: shop\nservices:\n"+services), 0o600))
	n.run(n.Cells[0], 0, "-f", file, "up", "-d")
	return file
}

func hasCriticalAlarm(code api.AlarmCode, text string) func(*api.Status) bool {
	return func(s *api.Status) bool {
		return slices.ContainsFunc(s.Alarms, func(a api.Alarm) bool {
			return a.Code == code && a.Severity == api.Critical && strings.Contains(a.Text, text)
		})
	}
}

func TestAContainerThatFillsTheDiskKeepsItsFiles(t *testing.T) {
	n, directory := startSmallDisk(t, 256)
	cell := n.Cells[0]
	file := n.deployBoxes("  web: {BOX, restart: always}")

	const grow = "echo kept >/upload; while head -c 200000 /dev/zero >>/app.log; do sleep 0.002; done"
	_, _ = cell.Run(t.Context(), "exec", "shop-web", "sh", "-c", grow) // it is killed with the container
	n.await(cell, "an alarm that names the log", hasCriticalAlarm(api.AlarmWorkloadFillingDisk, "/app.log"))

	disk, err := diskbudget.Measure(directory)
	if err != nil || disk.Room(diskbudget.History) <= 0 {
		t.Errorf("volumes have no space left: %+v, %v", disk, err)
	}

	n.run(cell, 0, "start", "shop-web")
	n.run(cell, 0, "exec", "shop-web", "sh", "-c", "grep kept /upload && rm /app.log")
	n.await(cell, "the end of the alarm", func(s *api.Status) bool { return !s.HasAlarm(api.AlarmWorkloadFillingDisk) })

	n.run(cell, 0, "-f", file, "up", "-d", "--force-recreate", "web")
	n.run(cell, 1, "exec", "shop-web", "test", "-e", "/upload")
}

func TestComposeLimitsRestartsAndLogs(t *testing.T) {
	n, _ := startSmallDisk(t, 256)
	cell := n.Cells[0]
	n.deployBoxes(`
  db: {BOX}
  task: {BOX, depends_on: [db], restart: "on-failure:2", command: [sh, -c, "echo run; sleep 0.2; exit 1"]}
  loud: {BOX, command: [sh, -c, "seq 500000; exec sleep 1000"]}
  quiet: {BOX, logging: {driver: none}, command: [sh, -c, "echo secret; exec sleep 1000"]}`)

	expectLines := func(service string, want int) {
		n.eventually("the log of "+service, func() error {
			if got := strings.Count(n.run(cell, 0, "logs", "shop-"+service), "\n"); got != want {
				return fmt.Errorf("%d lines, want %d", got, want)
			}
			return nil
		})
	}

	n.await(cell, "an alarm", hasCriticalAlarm(api.AlarmWorkloadFailed, "gave up after 3 runs"))
	expectLines("task", 3)
	expectLines("loud", 500000)
	expectLines("quiet", 0)

	n.run(cell, 0, "restart", "shop-db")
	expectLines("task", 6)
}
