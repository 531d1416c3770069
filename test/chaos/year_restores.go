package chaos

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/chaos/judge"
)

// badMigration destroys a table in PostgreSQL and one in SQLite, and fails twice to mend them. One command then brings the
// site back with its rows, a second undoes that, and a third returns to what the first has led to.
func (y *year) badMigration() {
	// Nothing tells a cluster that a table is missing.
	y.clients.ignoreStatus.Store(true)
	defer y.clients.ignoreStatus.Store(false)

	good, began := y.deployed, time.Now()
	var bad []shopVersion
	for _, flaw := range []string{"drops-tables", "cannot-migrate", "cannot-migrate"} {
		bad = append(bad, y.nextRelease(flaw))
		err := y.deployVersion(bad[len(bad)-1], "--timeout 2m")
		namesWayBack := err != nil && regexp.MustCompile("`colloid rollback shop [0-9]+ --with-data`").MatchString(err.Error())
		y.judge.Check(judge.Effective, expect(namesWayBack, "the failed release does not end with the way back: %v", err))
	}

	broken, marker := y.currentRelease(), y.uploadMarker()
	y.goBack(good, began, "colloid rollback shop --with-data --keep-secrets --yes")
	y.expectMarker(marker, false)
	y.awaitRecovery()

	mended := y.currentRelease()
	y.judge.Requested(bad[len(bad)-1].String())
	y.operate(y.anyOperator().runs(fmt.Sprint("colloid rollback shop ", broken, " --with-data --keep-secrets --yes")))
	undone := time.Now() // all earlier writes are in the saved data
	y.expectMarker(marker, true)
	y.judge.Check(judge.Effective, y.poll(func() error {
		_, err := y.clients.request(y.ctx, http.MethodGet, storeURLs[orders], "")
		return expect(err != nil && strings.Contains(err.Error(), "does not exist"), "after the undo, the orders give %v", err)
	}))

	y.goBack(good, undone, fmt.Sprint("colloid rollback shop ", mended, " --with-data --keep-secrets --yes"))
	y.expectMarker(marker, false)

	// The judge dates an outage from its first failed request, so it must not see a status before this one has ended.
	y.awaitRecovery()
}

// goBack runs a command that returns to a version and to the data of a time, and ends before the shop has started again.
func (y *year) goBack(v shopVersion, since time.Time, command string) {
	y.must(y.changeVersion(v, command))
	y.judge.Discard(since, time.Now())
}

func (y *year) currentRelease() uint32 {
	var releases []struct {
		Number  uint32
		Current bool
	}
	y.must(json.Unmarshal([]byte(y.prepare("colloid releases shop -o json")), &releases))
	y.must(expect(len(releases) > 0 && releases[0].Current, "the newest release is not the current one: %+v", releases))
	return releases[0].Number
}

// uploadMarker stores a file of which the judge does not know, and returns its ID.
func (y *year) uploadMarker() string {
	content := fmt.Sprint("marker ", y.nextSerial())
	id := fmt.Sprintf("%x", sha256.Sum256([]byte(content)))
	y.await(func() error {
		_, err := y.clients.request(y.ctx, http.MethodPut, storeURLs[uploads]+"/"+id, content)
		return err
	})
	return id
}

func (y *year) expectMarker(id string, isWanted bool) {
	exists := slices.Contains(y.list(storeURLs[uploads]), id)
	y.judge.Check(judge.Effective, expect(exists == isWanted, "the upload that marks the later data exists: %v, want %v", exists, isWanted))
}

// killScript kills a rollback some seconds after it has stopped the shop.
const killScript = `colloid rollback shop --with-data --keep-secrets --yes & ` +
	`until colloid status -o json | grep -q '"restoring"' || ! kill -0 $!; ` +
	`do sleep 0.1; done; sleep %.1f; kill -KILL $!; wait $!`

// interruptRestore kills a rollback with data, and perhaps a host. Another operator then finishes it or goes back.
func (y *year) interruptRestore() {
	previous, began := y.deployed, time.Now()
	y.goodRelease()
	latest, marker := y.deployed, y.uploadMarker()

	h, _ := y.victim()
	losesHost, goesBack := y.random.IntN(2) == 0, y.random.IntN(2) == 0
	y.judge.Requested(previous.String())
	_ = y.attempt(y.anyOperator().runs("set +e; " + fmt.Sprintf(killScript, 6*y.random.Float64())))
	if losesHost {
		y.must(y.powerOff(h))
	}

	// The restore can be finished without the host only if the cluster has another.
	staysOff := losesHost && len(y.hosts) > 1
	if losesHost && !staysOff {
		y.must(y.powerOn(h))
	}

	isHeld := func(w api.WorkloadStatus) bool { return w.Restoring }
	hasGoneBack := false
	y.await(func() error {
		if !slices.ContainsFunc(y.currentStatus().Workloads, isHeld) {
			return nil
		}

		// Going back is refused once a workload has been released.
		if goesBack && y.attempt(colleague.runs("colloid restore shop --abort --wait=false")) == nil {
			hasGoneBack = true
			return nil
		}
		return y.attempt(colleague.runs("colloid restore shop --finish --wait=false"))
	})

	y.deployed = latest
	if !hasGoneBack {
		y.deployed = previous
		y.judge.Discard(began, time.Now())
	}

	y.judge.Deployed(y.deployed.String(), time.Now())
	y.expectMarker(marker, hasGoneBack)
	if staysOff {
		y.must(y.powerOn(h))
	}
}

// restoreToTime returns the shop, and then its uploads alone, to a time just after a backup.
func (y *year) restoreToTime() {
	for _, command := range []string{"colloid restore shop --keep-secrets --wait=false", "colloid volumes restore shop-uploads"} {
		began := time.Now()
		y.backUp()
		at := time.Now().Format(time.RFC3339Nano)
		marker := y.uploadMarker()

		y.operate(command + " --yes --at " + at)
		y.judge.Discard(began, time.Now())
		y.expectMarker(marker, false)
		y.awaitRecovery()
	}
}

// preview lets the pipeline start a copy of the shop, which must have all its data, and delete that again.
func (y *year) preview() {
	moved := strings.NewReplacer(".example.com", ".preview.test")
	y.writeSources(y.deployed)

	y.write("preview.yaml", y.withDigests(moved.Replace(shopProject)))

	began := time.Now()
	y.operate(pipeline.runs("colloid up -f preview.yaml -p preview-1 --data-from shop --build --wait"))
	for service, url := range storeURLs {
		y.judge.Listed(service, y.list(moved.Replace(url)), began)
	}

	y.operate(pipeline.runs("colloid delete -p preview-1 --volumes"))
}
