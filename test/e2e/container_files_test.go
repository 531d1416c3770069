package e2e

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
)

func TestAlarmNamesTheContainerThatTakesTheDisk(t *testing.T) {
	n, directory := startSmallDisk(t, 128)
	cell := n.Cells[0]
	n.check(n.WritePolicy(0, n.basicPolicy(n.Cluster)+"exec *\n"))
	config := v1.Config{Cmd: []string{"sleep", "1000"}, Volumes: map[string]struct{}{"/data": {}}}
	n.registry.Push(t, "db:1", imagetest.Busybox(t, runtime.GOARCH, config))

	file := filepath.Join(t.TempDir(), "compose.yaml")
	n.check(os.WriteFile(file, []byte("{name: shop, services: {db: {init: true, image: '"+n.in("db:1")+"'}}}"), 0o600))
	n.run(cell, 0, "-f", file, "up", "--no-start", "--scale", "db=2") // the image's VOLUME stays on the host
	n.run(cell, 0, "-f", file, "up", "-d")

	hasAlarm := func(text string) func(*api.Status) bool {
		return func(s *api.Status) bool {
			return slices.ContainsFunc(s.Alarms, func(a api.Alarm) bool {
				return a.Code == api.AlarmWorkloadFillingDisk && strings.Contains(a.Text, text)
			})
		}
	}
	awaitRecovery := func() {
		n.await(cell, "the end of the alarm", func(s *api.Status) bool { return !s.HasAlarm(api.AlarmWorkloadFillingDisk) })
	}

	// 14 % stay free, so nothing is stopped.
	const leave14 = "head -c $(df -k /data | awk 'END { print int($(NF-2) - $(NF-4) * 0.14) * 1024 }') /dev/zero"
	n.run(cell, 0, "exec", "shop-db", "sh", "-c", leave14+" >/log")
	n.await(cell, "an alarm about the layer", hasAlarm("shop-db has"))
	n.run(cell, 0, "exec", "shop-db", "rm", "/log")
	awaitRecovery()

	// The image's VOLUME may have a database, so its files stay until the operator decides.
	const grow = "while head -c 200000 /dev/zero >>/data/rows; do sleep 0.002; done"
	_, _ = cell.Run(t.Context(), "exec", "shop-db", "sh", "-c", grow) // it is killed with the container
	n.await(cell, "a stop that names the file", hasCriticalAlarm(api.AlarmWorkloadFillingDisk, "/data/rows"))
	n.run(cell, 0, "start", "shop-db")
	n.await(cell, "an alarm about the volume", hasAlarm("mostly in /data"))
	n.run(cell, 0, "exec", "shop-db", "test", "-s", "/data/rows")

	// Deleting them needs no space, not even the little that runnerd has freed meanwhile.
	_ = os.WriteFile(filepath.Join(directory, "rest"), make([]byte, 32<<20), 0o600)
	n.run(cell, 0, "delete", "shop-db")
	n.eventually("free space", func() error { return os.WriteFile(filepath.Join(directory, "filler"), make([]byte, 32<<20), 0o600) })
	n.run(cell, 0, "-f", file, "up", "-d")
	awaitRecovery()

	// A deleted file keeps its space while it is open.
	n.deploy(n.scripted("job greedy", "exec 3>/log; rm /log; cat /dev/zero >&3; exec sleep 1000", "restart never"))
	n.await(cell, "a kill", hasAlarm("greedy was killed"))
}
