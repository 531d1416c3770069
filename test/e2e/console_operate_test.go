package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/chromedp/chromedp"

	"colloid.net/ipc/api"
)

// shopPassword needs quotes and escapes in a definition.
const shopPassword = `hunter2 "x" ${y}`

// operate takes a project through its life in the browser. The CLI deploys it, and checks each result.
func (c consoleFixture) operate() {
	c.deployProject()
	c.maskValues()
	c.releaseShop("new")
	c.useTerminal()
	c.goBackOnTimeline()
	c.restoreSnapshot()
	c.restoreBackup()
	c.stopAndStart()
	c.runJobs()
	c.deleteProject()
}

// inShop runs a script in the project's database, and returns its output.
func (c consoleFixture) inShop(script string) (output string) {
	c.t.Helper()
	c.eventually(script, func() error {
		result, err := c.local.Run(c.t.Context(), "exec", "shop-db/0", "--", "sh", "-c", script)
		if output = result.Output; err == nil && result.Exit != 0 {
			err = fmt.Errorf("exit %d: %s", result.Exit, result.Errors)
		}
		return err
	})

	return output
}

// checkDefinition fails unless the stored definition of a workload has each text.
func (c consoleFixture) checkDefinition(name string, texts ...string) string {
	c.t.Helper()
	definition := c.run(c.local, 0, "get", name)
	for _, text := range texts {
		if !strings.Contains(definition, text) {
			c.t.Fatalf("%q is not in\n%s", text, definition)
		}
	}
	return definition
}

// releaseShop deploys the project with a value for its variable MODE.
func (c consoleFixture) releaseShop(mode string) {
	text := fmt.Sprintf(`name: shop
services:
  web:
    image: %[1]s
    stop_grace_period: 1s
    ports: ["18080:8080"]
    depends_on: {db: {condition: service_started, required: false}}
    x-colloid: {ingress: store.test port=8080 tls=none hold=1s, health: none}
  db:
    image: %[1]s
    stop_grace_period: 1s
    environment: {PASSWORD: '%[2]s', MODE: %[3]s, db.password: hunter2}
    volumes: ["data:/data"]
    configs: [key]
volumes: {data: }
configs: {key: {content: sealed-key}}
`, c.in("idle:1"), strings.ReplaceAll(shopPassword, "$", "$$"), mode)

	file := filepath.Join(c.t.TempDir(), "compose.yaml")
	c.check(os.WriteFile(file, []byte(text), 0o600))
	c.run(c.local, 0, "up", "-d", "-f", file)
	c.inShop("test $MODE = " + mode)
}

func (c consoleFixture) deployProject() {
	c.releaseShop("old")
	c.tab.visit("workloads")
	c.tab.shows("[data-project=shop]", "2 workloads", "shop-data-0", "http://store.test", ":18080")
	c.tab.until(`$('[data-project=shop] a[href="http://store.test"]')`)
	c.tab.capture("workloads-by-project")
	c.projectPages()
}

// projectPages visits the shop, in which nothing listens on the route's port.
func (c consoleFixture) projectPages() {
	c.eventually("an error from the edge", func() error {
		response, err := c.edgeClient(c.local.Address.String(), nil).Get("http://store.test/")
		if err != nil {
			return err
		}
		defer response.Body.Close()

		if response.StatusCode < 500 {
			return fmt.Errorf("got %s", response.Status)
		}
		return nil
	})

	c.tab.visit("projects", "shop", "http://store.test", "Outside any project")
	c.tab.visit("projects/shop/releases", "Releases and snapshots of shop")
	c.tab.visit("projects/shop/logs", "Following")
	c.tab.visit("projects/shop", "Release 1", "1 of 1 db", "shop-data-0", "Outages")
	c.tab.until(`$('.requests .line') && $('.errors .line') && $('.latency .line')`)
}

func (c consoleFixture) maskValues() {
	c.tab.visit("workloads/shop-db", "shop-data-0")
	c.tab.visit("workloads/shop-db/definition", "env PASSWORD ••••", "sealed: file /key")
	c.tab.until(`!replies.join().includes('hunter2')`)
	c.tab.click("[data-action=reveal]")
	c.tab.shows("main", "env db.password hunter2")
	c.tab.until(`replies.join().includes('hunter2')`)
}

func (c consoleFixture) useTerminal() {
	connect := func(workload string) {
		c.tab.visit("workloads/" + workload + "/terminal")
		c.tab.until(`$('select').value === %q`, workload+"/0")
		c.tab.click(".controls [type=submit]")
	}

	prints := func(text string) {
		c.t.Helper()
		c.tab.until(`$('iframe').contentDocument.querySelector('.xterm-rows').innerText.includes(%q)`, text)
	}

	connect("shop-web") // host policy allows only shop-db
	prints("policy")
	c.tab.shows("main", "Ended: exit status 1")

	connect("shop-db")
	prints("#")
	c.tab.typeLine(`printf '\033[38;2;90;216;166m%s\033[0m\n' sum-$((40+2)); stty size`)
	prints("sum-42")
	c.tab.capture("terminal")
	c.tab.do(chromedp.EmulateViewport(700, 700))
	c.tab.typeLine(`until [ $(stty size | cut -d' ' -f2) -lt 100 ]; do sleep 0.1; done; echo narrow-$((1+1))`)
	prints("narrow-2")
	c.tab.do(chromedp.EmulateViewport(browserWidth, browserHeight))
	c.tab.typeLine("yes flood | head -c 1000000; echo flood-$((1+2)); exit 7") // more than the window
	prints("flood-3")
	c.tab.shows("main", "Ended: exit status 7")

	c.tab.click(".controls [type=submit]")
	c.tab.until(`!$('iframe').contentDocument.querySelector('.xterm-rows').innerText.includes('flood')`)
	prints("#")
	c.tab.typeLine("trap '' HUP TERM; echo $$ > /data/shell")
	c.inShop("test -s /data/shell")
	c.tab.visit("projects/shop", "shop-data-0")
	c.inShop("! kill -0 $(cat /data/shell)")
}

// goBackOnTimeline returns the project to the end of a release, and undoes that with a snapshot.
func (c consoleFixture) goBackOnTimeline() {
	goBack := func(row, action string, texts ...string) {
		c.tab.visit("workloads/shop-db/releases", "Releases and snapshots of shop", row)
		c.tab.until(`[...$('[aria-label=releases]').rows].find(r => r.innerText.includes(%q))
			.querySelector('[data-action=%s]:enabled').click(), true`, row, action)
		c.tab.shows("dialog", append(texts, "REPLACE the data of volume shop-data-0")...)
		c.tab.capture(action)
		c.tab.confirm("shop")
	}

	c.inShop("echo later > /data/note")
	goBack("Release 1", "rollback-with-data", "returns to release 1")
	c.inShop("test $MODE = old && ! test -e /data/note")

	goBack("before restore", "restore-project", "returns to release 2")
	c.inShop("test $MODE = new && grep later /data/note")
}

func (c consoleFixture) restoreSnapshot() {
	c.inShop("echo saved > /data/row")
	c.tab.visit("volumes", "shop-data-0")
	c.tab.visit("volumes/shop-data-0", "Lost if its host fails", "shop-db", "owner")
	c.tab.click("[data-action=snapshot]")
	c.tab.confirm("")
	c.tab.shows("[aria-label=snapshots]", "manual")
	c.inShop("echo mistake > /data/row")
	c.tab.until(`[...$('[aria-label=snapshots]').rows].find(r => r.innerText.includes('manual')).querySelector('button:enabled').click(), true`)
	c.tab.shows("dialog", "Lost Every write to shop-data-0 since", "shop-db")
	c.tab.until(`$('dialog [type=submit]').disabled`)
	c.tab.capture("restore")
	c.tab.confirm("shop-data-0")
	if got := c.inShop("cat /data/row"); got != "saved\n" {
		c.t.Fatalf("after the restore, the volume holds %q", got)
	}

	c.tab.shows("[aria-label=snapshots]", "before restore")
	c.tab.capture("volume")
}

func (c consoleFixture) restoreBackup() {
	c.tab.shows("[data-stage*=destroyed]", "everything")
	c.inShop("echo backed-up > /data/row")
	c.check(c.WriteHelperPolicy(1, "backup", fmt.Sprintf("destination %s\npassword %q\n", c.backups, backupPassword)))
	c.tab.click("[data-action=backup]")
	c.tab.confirm("")
	c.tab.shows("[data-stage*=destroyed]", "of writes")
	c.inShop("echo mistake > /data/row")
	c.tab.click("tr:last-child [data-action=restore-backup]") // the schedule may have made another
	c.tab.shows("dialog", "with backup", "Lost Every write to shop-data-0 since")
	c.tab.capture("restore-backup")
	c.tab.confirm("shop-data-0")
	if got := c.inShop("cat /data/row"); got != "backed-up\n" {
		c.t.Fatalf("after the restore, the volume holds %q", got)
	}

	c.tab.capture("backups")
}

func (c consoleFixture) stopAndStart() {
	c.tab.visit("workloads")
	c.tab.click("[data-project=shop] [data-action=stop]")
	c.tab.shows("dialog", "Lost Service at http://store.test", "Volume shop-data-0")
	c.tab.capture("stop")
	c.tab.confirm("")

	for _, key := range []string{"spread.shop-web", "stateful.shop-db"} {
		c.awaitWorkload(c.local, key, func(w api.WorkloadStatus) bool { return w.Stopped && w.Serving == 0 })
	}

	c.tab.shows("[data-project=shop]", "stopped 0/0 – shop-data-0")
	c.tab.visit("volumes/shop-data-0", "Used by shop-db")
	c.tab.visit("workloads/shop-db", "Desired")
	c.tab.click("[data-action=start]")
	c.tab.confirm("")
	c.checkDefinition("shop-db", "replicas 1")
	c.checkDefinition("shop-web", "replicas 0")
	c.tab.visit("workloads")
	c.tab.click("[data-project=shop] [data-action=start]")
	c.tab.confirm("")
	c.inShop("grep backed-up /data/row")
}

// runJobs needs the jobs "once" and "report", which runs every minute.
func (c consoleFixture) runJobs() {
	var first string
	c.awaitWorkload(c.local, "job.once", func(w api.WorkloadStatus) bool { first = w.Digest; return true })
	c.tab.visit("workloads/once", "Run again")
	c.tab.click(".card [data-action=restart]")
	c.tab.confirm("")
	c.awaitWorkload(c.local, "job.once", func(w api.WorkloadStatus) bool { return w.Digest != first && w.State == "ended" })

	c.tab.visit("workloads/report", "* * * * *", "Next run")
	c.tab.shows("[aria-label=runs]", "ended (exit 0)")
	c.tab.click("[data-action=run]")
	c.tab.submit("")
	c.tab.shows("dialog [role=status]", "reported", "succeeded")
	c.tab.capture("job-output")
	c.tab.click("dialog [type=button]")
	c.tab.click("[data-action=delete]")
	c.tab.confirm("report")
	c.tab.shows("main", "not found")
}

func (c consoleFixture) deleteProject() {
	c.tab.visit("workloads")
	c.tab.click("[data-project=shop] [data-action=delete]")
	c.tab.shows("dialog", "The definition of shop-db, with file /key", "http://store.test", "Kept Volume shop-data-0")
	c.tab.capture("delete")
	c.tab.confirm("shop")
	c.await(c.local, "the deletion", func(s *api.Status) bool {
		return !slices.ContainsFunc(s.Workloads, func(w api.WorkloadStatus) bool { return w.Project == "shop" })
	})
	c.tab.visit("volumes/shop-data-0", "No workload uses it")
}
