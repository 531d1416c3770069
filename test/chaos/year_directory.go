package chaos

import (
	"time"

	"colloid.net/test/chaos/judge"
)

// notesProject has a directory that a host's own jobs use.
const notesProject = `name: notes
services:
  files: {image: "localhost/tools:1", command: /shop files, volumes: ["./data:/uploads"]}
`

// liveDirectory attaches the directory of a second project, on which a host's jobs then work through a restore, a stop and a fault.
func (y *year) liveDirectory() {
	h, _ := y.victim()
	y.prepare(`mkdir -p notes/data; echo ' -1;' >notes/data/records; printf %s "$1" >notes/compose.yaml
		tar -cf - notes | ssh "root@$2" 'rm -rf /srv/notes; tar -C /srv -xf -; sync'`, y.withDigests(notesProject), h.Name)
	y.operate("cd notes; colloid up --wait")
	y.operate("ssh root@" + h.Name + " 'cd /srv/notes; colloid volumes attach'")

	jobs, err := StartArchives(y.ctx, h, "/srv/notes/data")
	y.must(err)
	defer jobs.Stop()

	awaitJobs := func() {
		since := time.Now()
		y.await(func() error {
			err := jobs.WorkedSince(since)
			if err != nil {
				y.followAdvice(y.currentStatus(), map[string]bool{})
			}
			return err
		})
	}
	awaitJobs()

	since := time.Now()
	y.operate("colloid volumes snapshot notes-data-0")
	at := time.Now()
	awaitJobs()

	began := time.Now()
	y.operate("colloid restore notes --yes --at " + at.Format(time.RFC3339Nano))
	jobs.Restored(since, began, y.prepare(UndoRecordsScript("notes-data")))
	awaitJobs()

	y.operate("colloid -p notes stop")
	awaitJobs()
	y.operate("colloid -p notes start")

	strike := faultKinds[y.random.IntN(len(faultKinds))](y, h)
	y.must(strike())
	awaitJobs()

	jobs.Stop()
	y.note("the jobs have made %v", jobs)
	y.judge.Check(judge.Durable, jobs.Check(y.prepare("colloid volumes export notes-data-0 - | tar -xO notes-data/records")))

	y.operate("ssh root@" + h.Name + " 'colloid volumes detach --no-data /srv/notes/data'")
	y.operate("colloid delete -p notes --volumes")
}
