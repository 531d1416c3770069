package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

const hostileMarkup = "<img/src=x/onerror=alert(1)>"

type consoleFixture struct {
	gateways
	tab     *browser
	local   *cluster.Cell
	backups string // a directory for the repository
}

func startConsoleFixture(t *testing.T) consoleFixture {
	needRestic(t)
	c := consoleFixture{tab: startBrowser(t), backups: backupDirectory(t)}
	c.networked = startNetworked(t, cluster.Options{
		Apart: true, NoToken: true, Named: true, Helpers: []string{"gwd", "edged", "consoled", "backup"},
		PolicyLines: "exec shop-db\n" + operatorKey(t, "anna"),
	}, nil)
	c.local = c.Cells[0]
	return c
}

// The test is not parallel, because Chromium's CPU use would disturb the others.
func TestConsoleInBrowser(t *testing.T) {
	testenv.Gate(t)
	testenv.Admit(t, testenv.Heavy)
	c := startConsoleFixture(t)
	url, metrics := c.serve("console"), c.serve("cluster", "metrics")

	c.tab.do(chromedp.Navigate(strings.Split(url, "#")[0]))
	c.tab.shows("body", "token required")
	c.tab.until(`location.href = %q`, url)
	c.tab.until(`$('main') && !location.href.includes('token')`)
	c.emptyPages()
	c.approveJoin()
	c.fullPages()
	c.checkMetrics(metrics)
	c.workloadActions()
	c.drainAndUncordon()
	c.resolveConflict()
	c.operate()
	c.manyWorkloads()
	c.stalledFeed(metrics)

	c.tab.do(chromedp.Navigate(c.serve("console", "--read-only")))
	c.tab.shows(".top", "Read-only")
	c.tab.visit("workloads/hello")
	c.tab.until(`!$('.stale') && $('[data-action=scale]').disabled`)
	c.tab.visit("workloads/hello/terminal", "No terminal")
}

func (c consoleFixture) serve(arguments ...string) string {
	url, err := c.local.Serve(arguments...)
	c.check(err)
	return url
}

func (c consoleFixture) emptyPages() {
	c.tab.shows("main", "No projects yet")
	c.tab.visit("projects/"+hostileMarkup, "not found")
	c.tab.visit("overview", "No instances")
	c.tab.visit("workloads", "No workloads")
	c.tab.visit("workloads/"+hostileMarkup, "not found")
	c.tab.visit("cells", c.local.Name)
	c.tab.visit("volumes", "No volumes")
	c.tab.visit("backups", "Destinations")
	c.tab.visit("network", "No virtual IPs")
	c.tab.visit("ingress", "No routes")
	c.tab.visit("events", "Events")
	c.tab.visit("audit", "No ledger")
	c.tab.visit("conflicts", "No conflicts")
}

func (c consoleFixture) approveJoin() {
	c.run(c.Cells[1], 0, "connect", c.local.Endpoint())
	c.run(c.local, 0, "cluster", "lock")
	c.restartWith(c.Cells[2], "--hostname", hostileMarkup, "--join", c.local.Endpoint())
	c.tab.command("approve")
	c.tab.submit("--help")
	c.tab.shows("[role=alert]", "code")
	c.tab.capture("refused")
	c.tab.until(`$('form input').select(), true`)
	c.tab.confirm(c.awaitLog(c.Cells[2], `cells approve ([a-z2-7-]+)`)[1])
	c.awaitOneCluster()
}

func (c consoleFixture) fullPages() {
	c.check(c.MakeGateway(0, "", ""))
	c.check(c.WriteHelperPolicy(0, "edged", edgePolicy))
	c.deploy(c.hello(fmt.Sprintf("vip %s:8080; ingress shop.test port=8080 tls=local", c.VIP(0))),
		c.idle("spread noisy", 2, fmt.Sprintf(`command sh -c "echo '%s'; exec sleep 9999"`, hostileMarkup)),
		c.idle("job once", 0, "command true"),
		c.idle("job report", 0, `schedule "* * * * *"; command echo reported`),
		c.idle("stateful db", 0, "volume data /data"),
		fmt.Sprintf("spread forbidden { process %s; env TOKEN swordfish }", c.Program("misbehave")))

	c.tab.visit("workloads/noisy/logs", hostileMarkup)
	c.tab.visit("workloads/noisy/definition", hostileMarkup)
	c.tab.visit("workloads/forbidden", "1 replica", "0 of 1 accepted", "denied by", "0 ready")
	c.tab.visit("workloads/forbidden/placement", "denied", "policy")
	c.tab.visit("workloads/hello/events", "applied")
	c.tab.visit("workloads/once", "completed", "exited")
	c.tab.visit("workloads", "3/3")
	c.tab.visit("cells", hostileMarkup)
	c.tab.visit("cells/"+c.id(c.local), "db/0", "runnerd")
	c.tab.visit("volumes", "db-0", hostileMarkup)
	c.tab.visit("network", c.VIP(0).String()+":8080 announced")
	c.tab.visit("ingress", "shop.test", "3 routing", "valid for")
	c.tab.visit("events", hostileMarkup)
	c.tab.visit("overview", hostileMarkup, "hello/2")
	c.tab.visit("workloads/hello", "3 replicas", "3 of 3 accepted", "3 ready", "Total of 3 instances")
	c.tab.until(`$('.millicores .line') && $('.memory_bytes .line')`)
}

// scrape waits until the metrics contain all the texts, and returns them.
func (c consoleFixture) scrape(url string, texts ...string) (body string) {
	c.eventually("metrics", func() error {
		response, err := http.Get(url)
		if err != nil {
			return err
		}
		defer response.Body.Close()

		raw, err := io.ReadAll(response.Body)
		body = string(raw)
		for _, text := range texts {
			if !strings.Contains(body, "\n"+text) {
				err = errors.Join(err, fmt.Errorf("%s is missing", text))
			}
		}

		return err
	})

	return body
}

func (c consoleFixture) checkMetrics(url string) {
	lint := exec.Command("promtool", "check", "metrics")
	lint.Stdin = strings.NewReader(c.scrape(url, "colloid_up 1", `colloid_workload_ready{workload="spread.hello"} 3`,
		`colloid_workload_missing{workload="spread.forbidden"} 1`, "colloid_cell_up{", "colloid_instance_memory_bytes{",
		"colloid_volume_size_bytes{", "colloid_vip_backends{", "colloid_datagrams_sent_total",
		`colloid_ingress_endpoints{route="shop.test",state="routing"} 3`))
	if output, err := lint.CombinedOutput(); err != nil {
		c.t.Errorf("promtool check metrics: %v\n%s", err, output)
	}
}

// awaitWorkload asks meshd, so that the console does not vouch for its own actions.
func (c consoleFixture) awaitWorkload(cell *cluster.Cell, key string, check func(api.WorkloadStatus) bool) {
	c.t.Helper()
	c.await(cell, key, func(s *api.Status) bool {
		return slices.ContainsFunc(s.Workloads, func(w api.WorkloadStatus) bool { return w.Key == key && check(w) })
	})
}

func (c consoleFixture) workloadActions() {
	var first string
	c.awaitWorkload(c.local, "spread.hello", func(w api.WorkloadStatus) bool { first = w.Digest; return w.Good })
	c.tab.click("[data-action=restart]")
	c.tab.confirm("")
	c.awaitWorkload(c.local, "spread.hello", func(w api.WorkloadStatus) bool { return w.Digest != first })
	c.tab.capture("rollout")

	c.tab.command("scale hello")
	c.tab.confirm("2")
	c.awaitWorkload(c.local, "spread.hello", func(w api.WorkloadStatus) bool { return w.Replicas == 2 })
}

func (c consoleFixture) drainAndUncordon() {
	c.tab.command(c.Cells[1].Name)
	c.tab.click("[data-action=drain]")
	c.tab.confirm("")
	c.tab.shows("main", "drained", "No instances")
	c.tab.click("[data-action=uncordon]")
	c.tab.confirm("")
	c.tab.shows("h1", "alive")
	c.tab.until(`$('.toast:has(pre) button')?.click(), true`) // the advice to rebalance stays until it is dismissed
}

func (c consoleFixture) resolveConflict() {
	remote := c.Cells[2]
	c.check(remote.Cut())
	c.run(c.local, 0, "scale", "forbidden=2")
	c.run(remote, 0, "scale", "forbidden=0")
	c.tab.visit("cells/" + c.id(remote))
	c.tab.until(`$('tbody .unknown') && !$('main .good')`)
	c.check(remote.Heal())
	c.awaitOneCluster()
	c.tab.visit("conflicts", "replicas 2", "replicas 0")
	c.tab.shows("mark", "replicas")
	c.tab.until(`!replies.join().includes('swordfish')`)
	c.tab.click("[data-action=reveal]")
	c.tab.shows("main", "env TOKEN swordfish")
	c.tab.click("[data-action=reveal]")
	c.tab.shows("main", "env TOKEN ••••")
	c.tab.click(fmt.Sprintf(`.inset .card:has([href$=%q]) button`, c.id(remote)))
	c.tab.confirm("")
	c.tab.shows("main", "No conflicts")
	c.tab.shows(".toast pre", "# replaced value")
	c.tab.click(".toast:has(pre) button")
	c.awaitWorkload(remote, "spread.forbidden", func(w api.WorkloadStatus) bool { return w.State == "ok" && w.Replicas == 0 })
}

func (c consoleFixture) manyWorkloads() {
	replicas := "replicas 0" // 200 containers are worth their time only for pictures
	if screenshots != "" {
		replicas = "replicas 1"
	}

	var blocks []string
	for i := range 195 {
		blocks = append(blocks, c.idle(fmt.Sprint("spread worker-", i), i%3, replicas))
	}

	c.deploy(blocks...)
	c.tab.visit("workloads", "of 200", "Changing 0")
	for _, page := range []string{"overview", "cells", "cells/" + c.id(c.local), "network", "events"} {
		c.tab.visit(page)
	}

	c.tab.do(chromedp.KeyEvent("gw"))
	c.tab.shows("h1", "Workloads")
	c.tab.click("main footer button:last-child")
	c.tab.shows("main footer", "51–100")
	c.tab.until(`$('.filter input').focus(), true`)
	c.tab.do(chromedp.KeyEvent("worker-194"))
	c.tab.until(`$('tbody').rows.length === 1`)
	c.tab.do(chromedp.KeyEvent(kb.ArrowDown + kb.Enter))
	c.tab.shows("h1", "worker-194")
}

func (c consoleFixture) stalledFeed(metrics string) {
	_, err := c.local.SignalProgram("meshd", unix.SIGSTOP)
	c.check(err)
	c.tab.until(`$('main.stale') && $('[data-action=scale]').disabled`)
	c.tab.capture("stale")
	c.scrape(metrics, "colloid_up 0")
	_, err = c.local.KillProgram("meshd")
	c.check(err)
	c.tab.shows(".top", "Live")
	c.scrape(metrics, "colloid_up 1")
}
