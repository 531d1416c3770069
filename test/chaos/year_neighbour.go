package chaos

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"colloid.net/test/chaos/judge"
)

// neighbourImageScript writes the source of the neighbour's one image.
const neighbourImageScript = `mkdir -p branch; cp "$(command -v busybox)" branch
printf 'FROM scratch\nCOPY busybox /\nSTOPSIGNAL SIGKILL\nENTRYPOINT ["/busybox", "sh", "-c"]\n' >branch/Dockerfile`

// neighbourProjects are the Compose files of the previews that misbehave while they run. They set no limits.
var neighbourProjects = map[string]string{
	"branch-greedy": `services:
  fill: {build: branch, volumes: ["data:/data"], command: ["cat /dev/urandom >>/data/junk; sync; echo done; sleep 1d"]}
  leak: {build: branch, restart: always, command: ["sleep 20; exec tail /dev/zero"]}
  crash: {build: branch, restart: always, command: ["exit 1"]}
volumes: {data: {}}`,

	"branch-odd": `services:
  fill:
    build: branch
    volumes: ["data:/data"]
    command:
      - >
        cd /data; mkfifo pipe; ln -s /etc/shadow link; ln -s loop loop; touch "$$(printf 'a\n\377,=')"; mkdir -m 0 closed;
        for level in $$(seq 300); do mkdir -p d; cd d; done; sync; echo done; sleep 1d
volumes: {data: {}}`,
}

// copyProject takes the shop's uploads.
const copyProject = `services:
  files: {build: branch, volumes: ["uploads:/uploads"], command: ["sleep 1d"]}
volumes: {uploads: {}}`

// abandonScript kills a copy as soon as it has begun, as CI does when a job is cancelled.
const abandonScript = `set +e; colloid up -d -f copy.yaml -p branch-copy --data-from shop --build & ` +
	`until colloid status -o json | grep -q '"restoring"' || ! kill -0 $!; do sleep 0.1; done; kill -KILL $!`

// badNeighbour lets the holder of a preview key misbehave, and then loses the cluster. The shop must keep its backups all the
// while, and come back from the newest one.
func (y *year) badNeighbour() {
	neighbour := operator(fmt.Sprint("previews-", y.nextSerial()))
	key := y.generateKey(neighbour)
	y.prepare(ownSSHScript, string(neighbour))
	y.operate(fmt.Sprintf("colloid trust add %s %s --prefix branch- --copy shop --max-memory 64mb --max-volume-size 256mb "+
		"--ssh-key %[1]s/id.pub", neighbour, key))
	y.operate(neighbour.runs("colloid context set default"))

	began := time.Now()
	y.misbehave(neighbour)
	err := y.attempt("colloid backups now")
	y.judge.Check(judge.Effective, expect(strings.Contains(fmt.Sprint(err), "branch-copy"), "the backup does not name the abandoned copy: %v", err))

	y.operate(fmt.Sprintf("colloid cluster policy add backup 'every %v'", backupInterval))
	y.awaitDifference()
	newest := y.awaitDifference()
	for _, b := range y.listBackups() {
		y.judge.Check(judge.Protected, expect(b.Time.Before(began) || b.HasIntact("shop"), "backup %s lacks %v", b.ID, b.Missing))
	}

	y.reinstallAll()
	defer y.clients.ignoreStatus.Store(false)

	y.judge.Forgive(newest.Time.Truncate(backupInterval))
	err = y.attempt("colloid cluster rebuild --yes")
	failed, spared, _ := strings.Cut(fmt.Sprint(err), "this does not affect")
	y.must(expect(strings.Contains(failed, "branch-copy") && strings.Contains(spared, "shop"), "the rebuild ends with: %v", err))
	y.useNewCluster()

	for _, project := range slices.Sorted(maps.Keys(neighbourProjects)) {
		y.operate("colloid delete --volumes --yes --force -p " + project)
	}
	y.operate(fmt.Sprint("colloid trust rm ", neighbour))
}

// misbehave returns once the neighbour has done all its harm.
func (y *year) misbehave(neighbour operator) {
	y.prepare(neighbourImageScript)
	for _, project := range slices.Sorted(maps.Keys(neighbourProjects)) {
		y.write(project+".yaml", neighbourProjects[project])
		y.operate(neighbour.runs(fmt.Sprintf("colloid up -d -f %s.yaml -p %[1]s --build", project)))
		y.awaitText("colloid logs "+project+"-fill", "done")
	}

	y.awaitText("colloid logs branch-greedy-fill", "No space left")
	y.awaitText("colloid events branch-greedy-leak", "memory")

	y.write("copy.yaml", copyProject)
	y.operate(neighbour.runs(abandonScript))
}

// awaitText repeats a command until it prints a text.
func (y *year) awaitText(command, text string) {
	y.await(func() error {
		y.sleep(time.Second)
		output := y.prepare(command + " 2>&1 || true")
		return expect(strings.Contains(output, text), "%s prints %.500q, want %q", command, output, text)
	})
}
