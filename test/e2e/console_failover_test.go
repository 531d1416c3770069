package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

// The names are long, to fill the pages.
const (
	portal         = "customer-portal-production"
	portalDatabase = portal + "-reporting-database"
	portalVolume   = portal + "-data-0"
)

// portalProject needs the number of its release.
const portalProject = `name: ` + portal + `
x-service: &service {image: localhost/postgres, stop_signal: SIGKILL, environment: [RELEASE=%d]}
services:
  migrate: {<<: *service, command: echo migrated}
  background-notifier: {<<: *service, command: sleep 10000}
  reporting-database:
    <<: *service
    command: sh -c 'echo the database is ready to accept connections; exec sleep 10000'
    volumes: ["data:/data"]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes:
  data:
`

// portalFixture has a console on the operator's machine, and a project on three hosts.
type portalFixture struct {
	*smallShop
	tab *browser
}

func TestConsoleOverSSHOutlivesItsHost(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	needProvisioning(t)

	image := debimage.PostgreSQL(t)
	p := portalFixture{smallShop: &smallShop{hostsFixture: startHosts(t, 3)}}
	p.check(tarball.WriteToFile(p.path("image.tar"), name.MustParseReference("localhost/postgres"), image))
	p.show("colloid init --packages v1 root@host1 root@host2 root@host3; colloid images load image.tar")
	for release := 1; release <= 2; release++ {
		p.write("compose.yaml", fmt.Sprintf(portalProject, release))
		p.show("colloid up --wait --timeout 10m")
	}

	p.tab = p.openConsole()
	p.try("the palette", portalFixture.usePalette)
	p.try("long names", portalFixture.readLongNames)
	p.try("the terminal", portalFixture.leaveTerminal)
	p.try("a rollback with data", portalFixture.rollBackAndMigrate)
	p.try("the console's host dies", portalFixture.loseHost)
}

// try runs a step as a subtest, so that the later steps run even if it fails.
func (p portalFixture) try(name string, step func(portalFixture)) {
	p.t.Run(name, func(t *testing.T) {
		own := portalFixture{&smallShop{distantShop: p.distantShop}, &browser{t: t, ctx: p.tab.ctx}}
		own.laptop = new(*p.laptop)
		own.t = t
		own.tab.until(`$('dialog')?.close(), true`)
		step(own)
	})
}

// isInView returns JavaScript that checks whether an element can be seen whole without scrolling.
func isInView(element string) string {
	return `(e => {
		const box = e.getBoundingClientRect();
		return [[box.left + 4, box.top + 4], [box.right - 4, box.bottom - 4]].every(([x, y]) => e.contains(document.elementFromPoint(x, y)));
	})(` + element + `)`
}

func (p portalFixture) usePalette() {
	p.tab.command("snapshot")
	p.tab.shows("dialog", "Snapshot "+portalVolume)
	p.tab.click("dialog [type=button]")

	for _, words := range []string{"roll back", "rollback"} {
		p.tab.visit("projects")
		p.tab.command(words)
		p.tab.shows("main", "Releases and snapshots of "+portal)
	}
}

func (p portalFixture) readLongNames() {
	const message = `[...document.querySelectorAll('.entry span')].find(e => e.innerText.includes('ready to accept'))`
	p.tab.visit("projects/"+portal+"/logs", "ready to accept")
	p.tab.do(chromedp.EmulateViewport(phoneWidth, phoneHeight))
	p.tab.until(`%s.scrollIntoView({block: 'center'}), %s && %[1]s.offsetWidth > innerWidth / 2`, message, isInView(message))

	// The project's state names a service if the others have another state.
	p.show("colloid stop background-notifier")
	p.tab.visit("projects", "(background-notifier)")
	const lastBackup = `$('[data-label="Last backup"] .badge')`
	for _, width := range []int64{phoneWidth, 1024, browserWidth} {
		p.tab.do(chromedp.EmulateViewport(width, browserHeight))
		p.tab.until(`%s.scrollIntoView({block: 'center', inline: 'nearest'}), $('.scroll').scrollLeft === 0 && scrollX === 0 && %s`,
			lastBackup, isInView(lastBackup))
	}
	p.show("colloid start background-notifier")
}

func (p portalFixture) leaveTerminal() {
	const hasFocus = `$('iframe').contentDocument.activeElement.matches('textarea') && document.activeElement === $('iframe')`
	p.tab.visit("workloads/" + portalDatabase + "/terminal")
	p.tab.click(".controls [type=submit]")
	p.tab.until(`/[#$]/.test($('iframe').contentDocument.querySelector('.xterm-rows').innerText)`)

	p.tab.do(chromedp.KeyEvent(kb.Tab))
	p.tab.until(hasFocus)
	p.tab.do(chromedp.KeyEvent(kb.Escape), chromedp.KeyEvent(kb.Tab, chromedp.KeyModifiers(kb.ModifierShift)))
	p.tab.until(`document.activeElement.innerText === 'Disconnect'`)
}

func (p portalFixture) rollBackAndMigrate() {
	p.tab.visit("projects/"+portal+"/releases", "Release 1")
	p.tab.do(chromedp.EmulateViewport(1280, 800))
	p.tab.until(`[...$('[aria-label=releases]').rows].find(r => r.innerText.includes('Release 1'))
		.querySelector('[data-action=rollback-with-data]:enabled').click(), true`)
	p.tab.shows("dialog", "Lost Every write to "+portalVolume+" since 2")
	p.tab.until(`%s`, isInView(`$('dialog .consequences.bad')`))
	p.tab.capture("with-data")
	p.tab.confirm(portal)
	p.eventually("colloid exec reporting-database -- sh -c 'echo $RELEASE'", "^1")

	p.show("colloid restart", portalDatabase)
	p.tab.visit("workloads/"+portal+"-migrate", "Run again", "0 replicas")
	p.tab.click(".card [data-action=restart]")
	p.tab.confirm("")
	p.tab.shows("h1", "completed")
	p.tab.shows("[aria-label=instances]", "completed")
}

// loseHost cuts the power of the host that has the database and that the console reads from.
func (p portalFixture) loseHost() {
	volumes := p.eventually("colloid volumes", ` ok +host\d`)
	number := int(regexp.MustCompile(` ok +host(\d)`).FindStringSubmatch(volumes)[1][0] - '0')
	owner := p.host(number)
	others := strings.Replace(",root@host1,root@host2,root@host3", ",root@"+owner.Name, "", 1)
	p.tab = p.openConsole("--ssh root@" + owner.Name + others)

	p.tab.shows(".top", "As seen by "+owner.Name)
	p.tab.visit("volumes/"+portalVolume, "Failover automatic")
	p.tab.visit("workloads/"+portalDatabase+"/logs", "ready to accept")
	p.check(owner.PowerOff())
	p.step("another host answers", func() {
		p.tab.until(`!$('.top').innerText.includes(%q) && !$('.stale')`, owner.Name)
	})
	p.tab.until(`new Set([...document.querySelectorAll('.entry b')].map(host => host.innerText)).size === 2`)
	p.tab.until(`window.notes = [...document.querySelectorAll('.log .message')].map(note => note.innerText),
		notes.length <= 3 && !/[0-9a-f]{16}/.test(notes.join()) || problems.push('the notes of the log: ' + notes)`)
	p.tab.visit("volumes/"+portalVolume, "Serving yes", "Failover manual")
	p.eventually("colloid status", "manual failover")
	p.tab.shows("[aria-label=events]", "failover from "+owner.Name)

	p.tab.visit("projects/"+portal, "1 of 1")
	p.tab.until(`replies.length = 0, true`)
	p.check(owner.PowerOn(p.t.Context()))
	p.eventually("colloid status", "Three copies")
	p.tab.visit("volumes/"+portalVolume, "Failover automatic")
	p.tab.until(`window.served = replies.flatMap(r => JSON.parse(r)?.status?.workloads ?? []).filter(w => w.key.endsWith(%q))
		.map(w => w.serving), Math.max(...served) === 1 || problems.push('ready databases: ' + served)`, portalDatabase)
}
