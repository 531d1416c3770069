package e2e

import (
	"strings"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
)

// The test is not parallel, because Chromium's CPU use would disturb the others.
func TestConsoleIsEasyToRead(t *testing.T) {
	testenv.Full(t)
	testenv.Admit(t, testenv.Heavy)
	c := startConsoleFixture(t)
	if _, err := chromedp.Call(c.tab.ctx, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Asia/Kolkata"}); err != nil {
		t.Fatal(err)
	}

	c.deploy(c.idle("spread chatty", 0, `project shop; command sh -c "echo needle; seq 3000; exec sleep 9999"`),
		c.idle("job migrate", 0, "project shop; command true"),
		c.idle("stateful db", 0, "project shop; volume data /data"))
	url := c.serve("console")
	c.tab.do(chromedp.Navigate(url))
	c.tab.until(`$('main') && !location.href.includes('token')`)

	for _, step := range []struct {
		name string
		run  func(consoleFixture)
	}{
		{"the filter of the logs", consoleFixture.filterLogs},
		{"the focus in a table", consoleFixture.keepFocus},
		{"words, times and buttons", consoleFixture.readPages},
		{"an old bookmark", func(c consoleFixture) { c.openOldBookmark(url) }},
	} {
		t.Run(step.name, func(t *testing.T) {
			own := c
			own.tab = &browser{t: t, ctx: c.tab.ctx}
			step.run(own)
		})
	}
}

// filter sets the page's filter to the value of a JavaScript expression.
func (b *browser) filter(expression string) {
	b.t.Helper()
	b.until(`$('.filter input').value = %s, $('.filter input').dispatchEvent(new Event('input')), true`, expression)
}

func (c consoleFixture) filterLogs() {
	c.tab.visit("workloads/chatty/logs", "3000")
	c.tab.filter(`[...document.querySelectorAll('.entry time')].at(-1).innerText + ' 3000'`)
	c.tab.until(`document.querySelectorAll('.entry').length === 1`)

	c.tab.filter(`'needle'`)
	c.tab.shows(".log", "No match in the last 2000 lines, since 2")
	c.tab.click("[data-mode=all]")
	c.tab.shows(".entry", "needle")
	c.tab.filter(`'haystack'`)
	c.tab.shows(".log", "No matching lines from the first stored line until now")
}

func (c consoleFixture) keepFocus() {
	const focusedRow = `document.activeElement.closest('tr')?.cells[0].innerText`
	c.awaitWorkload(c.local, "stateful.db", func(w api.WorkloadStatus) bool { return w.Serving == 1 })
	c.run(c.local, 0, "volume", "snapshot", "db")
	c.tab.visit("volumes/db-0", "manual")
	c.tab.until(`$('[data-action=restore-snapshot]:enabled').focus(), window.chosen = %s`, focusedRow)

	c.run(c.local, 0, "volume", "snapshot", "db")
	c.tab.until(`$('[aria-label=snapshots] tbody td').innerText !== chosen`)
	c.tab.until(`%s === chosen || problems.push('the focus has left ' + chosen)`, focusedRow)
}

func (c consoleFixture) readPages() {
	for _, page := range []string{"cells", "cells/" + c.id(c.local), "events", "network", "volumes/db-0", "workloads/db", "workloads/db/placement"} {
		c.tab.visit(page)
		c.tab.until(`window.found = $('main').innerHTML.match(/[>" ]Cells?[<" ]|(this|\d|other) cells?\b|\dT\d\d:\d\d/),
			!found || problems.push(location.hash + ' has ' + found[0])`)
	}

	c.tab.until(`window.shown ?? void import('./format.js').then(f => window.shown = f.withLocalTimes('since 2027-01-08T20:00:00Z')),
		window.shown === 'since 2027-01-09 01:30:00'`)

	c.awaitWorkload(c.local, "job.migrate", func(w api.WorkloadStatus) bool { return w.State == api.WorkloadEnded })
	c.run(c.local, 0, "stop", "chatty", "db")
	c.tab.visit("projects/shop")
	c.tab.until(`$('[data-action=start]') && !$('[data-action=stop]')`)
}

// openOldBookmark does so in a second tab, which shares the storage of the first.
func (c consoleFixture) openOldBookmark(url string) {
	ctx, closeTab := chromedp.NewContext(c.tab.ctx)
	defer closeTab()

	address, _, _ := strings.Cut(url, "#")
	second := &browser{t: c.tab.t, ctx: ctx}
	second.do(chromedp.Navigate(address + "#token=OLD"))
	second.until(`window.$ = selector => document.querySelector(selector)`)
	second.shows("body", "token required")
	closeTab()

	c.tab.do(chromedp.Reload())
	c.tab.until(`$('main') || $('.splash')?.innerText.includes('token') && problems.push('the first tab is signed out')`)
}
