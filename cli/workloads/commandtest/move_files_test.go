package commandtest

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"colloid.net/cli/exit"
)

func TestMoveRefusesASingleFileThatAServiceMayWrite(t *testing.T) {
	d := newDockerShop(t)
	containers, err := os.ReadFile(filepath.Join(d.directory, "containers.json"))
	if err != nil {
		t.Fatal(err)
	}

	plan := func(mount string, age time.Duration, flags ...string) (arguments []string) {
		name, _, _ := strings.Cut(mount, ":")
		d.write(name, "text")
		d.write("compose.yaml", "name: shop\nservices: {db: {image: db:1, volumes: ['./"+mount+"']}, web: {image: web:1, ports: [8080:80]}}")

		created := time.Now().Add(-age).Format(time.RFC3339Nano)
		d.write("containers.json", strings.ReplaceAll(string(containers), `"State":`, `"Created": "`+created+`", "State":`))
		return append([]string{"up", "--from-docker=shop", "--dry-run"}, flags...)
	}

	const older, newer = time.Hour, -time.Hour // the container, than the file
	d.run(plan("rows:/rows", newer)...).ExpectError(t, exit.Usage, "db may write to the single file ./rows", ":ro", "--accept read-only-file")
	d.run(plan("my.cnf:/my.cnf", older)...).ExpectError(t, exit.Usage, "single file ./my.cnf")
	d.run(plan("my.cnf:/my.cnf", newer)...).ExpectError(t, exit.OK, "db can no longer write to ./my.cnf")
	d.run(plan("rows:/rows:ro", newer)...).ExpectError(t, exit.OK)
	d.run(plan("rows:/rows", newer, "--accept", "read-only-file")...).ExpectError(t, exit.OK)
	d.expectChanges()
}
